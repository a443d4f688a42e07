//! Password rotation for Regent's accounts. An account has only one password, so a replica that disconnects during a rotation
//! cannot reconnect until it learns the new password, a moment later.

use std::time::Duration;

use async_trait::async_trait;

use super::Mariadb;
use super::accounts::{ADMIN, auth_clause, hash};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session, SqlError, Target, literal};
use crate::password_recovery::MEMBER_ACCOUNTS;
use crate::passwords::{self, Passwords};

const REFUSES_HASHES_SQL: &str = "SELECT @@GLOBAL.strict_password_validation AS refuses FROM information_schema.PLUGINS \
    WHERE PLUGIN_TYPE = 'PASSWORD VALIDATION' LIMIT 1";
const VALIDATION_OFF_SQL: &str = "SET GLOBAL strict_password_validation = OFF";
const VALIDATION_ON_SQL: &str = "SET GLOBAL strict_password_validation = ON";
const RESTORE_TIMEOUT: Duration = Duration::from_secs(10);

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
        self.run_with_hashes(&mut session, &call, &alter_sql(accounts, &agent, &member)).await?;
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

impl Mariadb {
    /// Runs `sql`, which sets password hashes. A password validation plugin refuses those while strict validation is on.
    async fn run_with_hashes(&self, session: &mut Session, call: &Call, sql: &str) -> Result<(), SqlError> {
        if !session.row(call, REFUSES_HASHES_SQL).await?.is_some_and(|row| row.flag("refuses")) {
            return session.run(call, sql).await;
        }
        // The server runs a batch to its end even if the agent dies.
        let result = session.run(call, &format!("{VALIDATION_OFF_SQL}; {sql}; {VALIDATION_ON_SQL}")).await;
        if result.is_err() {
            // The session may have been killed, or may still wait for a replica.
            let call = Call::new("turn strict_password_validation on again", RESTORE_TIMEOUT);
            self.binlog_target.connect(&call).await?.run(&call, VALIDATION_ON_SQL).await?;
        }
        result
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
