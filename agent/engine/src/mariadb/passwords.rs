//! Password rotation for Regent's accounts. An account has one password, so a replica that disconnects before it learns the new
//! one reconnects a moment later.

use std::time::Duration;

use async_trait::async_trait;

use super::Mariadb;
use super::accounts::{ADMIN, hash};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Target};
use crate::passwords::{self, Passwords};

#[async_trait]
impl Passwords for Mariadb {
    fn own(&self) -> [&Secret; 2] {
        passwords::current(&self.config)
    }

    async fn change(&self, to: [&str; 2], deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("change the passwords", deadline);
        let busy = || call.error(Fault::Refused, "another agent write is in progress");
        // The agent bypasses `read_only`, so this lock keeps its write from following a demotion.
        let _guard = tokio::time::timeout_at(call.deadline, self.logged_write.lock()).await.map_err(|_| busy())?;
        let mut session = self.logged.connect(&call).await?;
        let writable = session.is_writable(&call).await?;
        if !writable {
            return Err(call.error(Fault::ReadOnly, "the server is no longer the primary"));
        }
        let [agent, member] = to.map(|password| hash(&Secret::new(password)));
        // Updates the grant table directly, so that no password policy here or on a replica refuses it. Logs statements, in case
        // a replica lacks a row.
        let set = |hash: &str| format!("UPDATE mysql.global_priv SET Priv = JSON_SET(Priv, '$.authentication_string', '{hash}')");
        let sql = format!(
            "SET SESSION binlog_format = STATEMENT; {} WHERE User REGEXP '^regent_m[0-9]+(_async)?$'; \
             {} WHERE User IN ('{ADMIN}', 'regent_check'); FLUSH PRIVILEGES",
            set(&member),
            set(&agent),
        );
        Ok(session.run(&call, &sql).await?)
    }

    async fn takes(&self, admin: &str, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("test the new password", deadline);
        match Target::new("127.0.0.1", self.config.admin_port, ADMIN, &Secret::new(admin)).without_tls().connect(&call).await {
            Ok(_) => Ok(true),
            Err(refused) if refused.error.fault == Fault::Denied => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }
}
