//! Password rotation for Regent's accounts. The old passwords stay valid too, so replicas neither disconnect nor fail to connect.

use std::time::Duration;

use async_trait::async_trait;

use super::accounts::auth_clause;
use super::{AGENT, Mysql};
use crate::config::{Secret, replication_account};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Target, literal};
use crate::passwords::{self, Passwords};

/// The agent, replication and clone accounts.
const REGENT_ACCOUNTS: &str = "SELECT user AS name, host, user IN ('regent', 'regent_check') AS agent \
    FROM mysql.user WHERE user REGEXP '^regent(_check|_clone|_m[0-9]+)?$'";
/// Narrows the query above to accounts with a retained old password.
const HAS_OLD_PASSWORD: &str = " AND JSON_CONTAINS_PATH(COALESCE(user_attributes, '{}'), 'one', '$.additional_password')";

#[async_trait]
impl Passwords for Mysql {
    fn current_passwords(&self) -> [&Secret; 2] {
        passwords::current(&self.config)
    }

    async fn change_passwords(&self, to: [&str; 2], deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("change the passwords", deadline);
        // Skip a change that was already made: repeating it would replace the retained old password with the new one.
        if self.accepts_admin_password(to[0], deadline).await? && self.accepts_replication_password(to[1], &call).await? {
            return Ok(());
        }
        let [agent, member] = to.map(|password| auth_clause(&Secret::new(password)));
        self.alter_accounts(REGENT_ACCOUNTS, &call, |is_agent| {
            format!("{} RETAIN CURRENT PASSWORD", if is_agent { &agent } else { &member })
        })
        .await
    }

    async fn accepts_admin_password(&self, admin: &str, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("test the new password", deadline);
        match Target::new("127.0.0.1", self.config.admin_port, AGENT, &Secret::new(admin)).connect(&call).await {
            Ok(_) => Ok(true),
            Err(refused) if refused.error.fault == Fault::Denied => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }

    fn keeps_old(&self) -> bool {
        true
    }

    async fn forget(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("discard the old passwords", deadline);
        self.alter_accounts(&format!("{REGENT_ACCOUNTS}{HAS_OLD_PASSWORD}"), &call, |_| "DISCARD OLD PASSWORD".to_owned()).await
    }
}

/// The login error for a locked account. It implies that the password was right.
pub(super) const ACCOUNT_LOCKED: u16 = 3118;

impl Mysql {
    async fn accepts_replication_password(&self, password: &str, call: &Call) -> Result<bool, EngineError> {
        let account = replication_account(self.config.member);
        match Target::new("127.0.0.1", self.config.port, &account, &Secret::new(password)).connect(call).await {
            Ok(_) => Ok(true),
            Err(refused) if refused.number == ACCOUNT_LOCKED => Ok(true),
            Err(refused) if refused.error.fault == Fault::Denied => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }

    /// Alters all accounts that `query` selects, in one atomic statement. It is binlogged and so reaches the replicas, where a
    /// missing account is no error.
    async fn alter_accounts(
        &self,
        query: &str,
        call: &Call,
        clause: impl Fn(bool) -> String + Send + Sync,
    ) -> Result<(), EngineError> {
        let accounts = self.unlogged.lock(call).await?.rows(call, query).await?;
        if accounts.is_empty() {
            return Ok(());
        }
        let changes = accounts
            .iter()
            .map(|row| format!("{}@{} {}", literal(row.text("name")), literal(row.text("host")), clause(row.flag("agent"))));
        let sql = format!("ALTER USER IF EXISTS {}", changes.collect::<Vec<_>>().join(", "));
        Ok(self.marker.lock(call).await?.run(call, &sql).await?)
    }
}
