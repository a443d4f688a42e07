//! Password rotation for Regent's accounts. An account has only one password, so a replica that disconnects during a rotation
//! cannot reconnect until it learns the new password, a moment later.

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
        let [agent, member] = new_passwords.map(|password| hash(&Secret::new(password)));
        // Update the grant table directly, so that no password policy here or on a replica refuses the change. Use
        // statement-based logging, so that a missing row does not stop a replica.
        let set = |hash: &str| format!("UPDATE mysql.global_priv SET Priv = JSON_SET(Priv, '$.authentication_string', '{hash}')");
        let sql = format!(
            "SET SESSION binlog_format = STATEMENT; {} WHERE User REGEXP '^regent_m[0-9]+(_async)?$'; \
             {} WHERE User IN ('{ADMIN}', 'regent_check'); FLUSH PRIVILEGES",
            set(&member),
            set(&agent),
        );
        Ok(session.run(&call, &sql).await?)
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
