//! Password rotation for Regent's accounts. An account has only one password, so a replica that disconnects during a rotation
//! cannot reconnect until it learns the new password, a moment later.

use std::time::Duration;

use async_trait::async_trait;

use super::Mariadb;
use super::accounts::{ADMIN, PASSWORD_RESET_DIALECT, auth_clause, hash};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Target, literal};
use crate::password_recovery::MEMBER_ACCOUNTS;
use crate::passwords::{self, Passwords};

#[async_trait]
impl Passwords for Mariadb {
    fn current_passwords(&self) -> [&Secret; 2] {
        passwords::current(&self.config)
    }

    async fn change_passwords(&self, new_passwords: [&str; 2], deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("change the passwords", deadline);
        let busy = || call.error(Fault::Refused, "another agent write is in progress");
        // The agent bypasses `read_only`, so hold this lock to keep the write from happening after a demotion.
        let _guard = tokio::time::timeout_at(call.deadline, self.binlog_write_mutex.lock()).await.map_err(|_| busy())?;
        let mut session = self.binlog_target.connect(&call).await?;
        let writable = session.is_writable(&call).await?;
        if !writable {
            return Err(call.error(Fault::ReadOnly, "the server is no longer the primary"));
        }
        let sql = format!("SELECT User AS name, Host AS host FROM mysql.global_priv WHERE User REGEXP '{MEMBER_ACCOUNTS}'");
        let accounts = session.rows(&call, &sql).await?;
        let accounts = accounts.iter().map(|row| format!("{}@{}", literal(row.text("name")), literal(row.text("host"))));
        let [agent, member] = new_passwords.map(Secret::new);
        let [suspend_policy, restore_policy] = PASSWORD_RESET_DIALECT.policy_bypass_sql;
        let alter = format!("{suspend_policy}; {}; {restore_policy}", alter_sql(accounts, &agent, &member));
        if let Err(error) = session.run(&call, &alter).await {
            let _best_effort = session.run(&call, restore_policy).await;
            return Err(error.into());
        }
        Ok(session.run(&call, &update_rest_sql(&agent, &member)).await?)
    }

    async fn accepts_admin_password(&self, admin_password: &str, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("test the new password", deadline);
        match Target::new("127.0.0.1", self.config.admin_port, ADMIN, &Secret::new(admin_password))
            .without_tls()
            .connect(&call)
            .await
        {
            Ok(_) => Ok(true),
            Err(refused) if refused.error.fault == Fault::Denied => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }
}

/// Changes the accounts that servers create outside the binlog, so that a backup or a replica may lack them. An `UPDATE` would not
/// do: a replica logs it as rows, and whoever replays that binlog stops at a missing one.
fn alter_sql(member_accounts: impl Iterator<Item = String>, agent: &Secret, member: &Secret) -> String {
    let members: String = member_accounts.map(|account| format!(", {account} {}", auth_clause(member))).collect();
    format!("ALTER USER IF EXISTS 'regent_check'@'127.0.0.1' {}{members}", auth_clause(agent))
}

/// Changes the agent's account, and the accounts that only a standby cluster has. The time makes sure that a row changes, because
/// a replica would otherwise leave the transaction out of its binlog.
fn update_rest_sql(agent: &Secret, member: &Secret) -> String {
    let (agent, member) = (hash(agent), hash(member));
    format!(
        "SET SESSION binlog_format = STATEMENT; UPDATE mysql.global_priv SET Priv = JSON_SET(Priv, '$.authentication_string', \
         IF(User = '{ADMIN}', '{agent}', '{member}'), '$.password_last_changed', UNIX_TIMESTAMP()) WHERE User = '{ADMIN}' \
         OR User REGEXP '{MEMBER_ACCOUNTS}' AND JSON_VALUE(Priv, '$.authentication_string') <> '{member}'; FLUSH PRIVILEGES"
    )
}
