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
        passwords::own(&self.config)
    }

    async fn change(&self, to: [&str; 2], deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("change the passwords", deadline);
        let late = || call.error(Fault::Refused, "another agent write is in progress");
        // `read_only` does not bind the agent: no write of its own may come after a demotion.
        let _turn = tokio::time::timeout_at(call.until, self.logged_write.lock()).await.map_err(|_| late())?;
        let mut session = self.logged.connect(&call).await?;
        let writable = session.is_writable(&call).await?;
        if !writable {
            return Err(call.error(Fault::ReadOnly, "the server is no longer the primary"));
        }
        let [agent, member] = to.map(|password| hash(&Secret::new(password)));
        // As rows, for no policy for passwords, here or on a replica, may refuse them; as statements, for a replica that lacks a row.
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
