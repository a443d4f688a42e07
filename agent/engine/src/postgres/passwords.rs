//! Password rotation for Regent's roles. A role has one password, so a replica that disconnects before it learns the new one
//! reconnects a moment later.

use std::time::Duration;

use async_trait::async_trait;

use super::password_recovery::MEMBER_ROLES;
use super::session::{Call, SessionGuard, Target, identifier, literal};
use super::{Postgres, check_account, settings};
use crate::config::{Secret, replication_account};
use crate::error::{EngineError, Fault};
use crate::passwords::{self, Passwords};
use crate::{Host, replication_tls};

/// The literal for `PASSWORD`: a SCRAM verifier, because the server may log any statement. It has the default of 4096 iterations.
pub(super) fn verifier(password: &str) -> String {
    literal(&postgres_protocol::password::scram_sha_256(password.as_bytes()))
}

#[async_trait]
impl Passwords for Postgres {
    fn current_passwords(&self) -> [&Secret; 2] {
        passwords::current(&self.config)
    }

    async fn change_passwords(&self, to: [&str; 2], deadline: Duration) -> Result<(), EngineError> {
        let mut session = self.control.lock(Call::new("change the passwords", deadline)).await?;
        let members = session.rows(MEMBER_ROLES).await?;
        let alter = |role: &str, password: &str| format!("ALTER ROLE {} PASSWORD {};", identifier(role), verifier(password));
        // Send one batch, so that all passwords change in one transaction.
        let sql: String = members.iter().map(|row| alter(row.text("name"), to[1])).collect();
        session.run(&(sql + &alter("regent", to[0]) + &check_account::set_password_sql(to[0]))).await
    }

    async fn accepts_admin_password(&self, admin: &str, deadline: Duration) -> Result<bool, EngineError> {
        let target = Target::new("127.0.0.1", self.config.port, "regent", &Secret::new(admin));
        match target.connect(Call::new("test the new password", deadline)).await {
            Ok(_) => Ok(true),
            Err(refused) if refused.fault == Fault::Denied => Ok(false),
            Err(failed) => Err(failed),
        }
    }
}

impl Postgres {
    /// Updates the replication password file, which the WAL receiver reads whenever it connects.
    pub(super) async fn store_pass_file(&self, host: &dyn Host) -> Result<(), EngineError> {
        let password = &self.config.replication_password;
        if !password.is_on_receiver() {
            replication_tls::write(host, vec![settings::pass_file_content(&self.config)]).await?;
            password.mark_on_receiver();
        }
        Ok(())
    }

    /// Like [`Self::store_pass_file`], for a caller of the library that has not called that. The agent always has.
    pub(super) async fn write_pass_file(&self, session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
        let password = &self.config.replication_password;
        if password.is_on_receiver() {
            return Ok(());
        }
        let line = settings::pgpass_line(&replication_account(self.config.member), password);
        let (line, file) = (literal(line.trim_end()), literal(&settings::pass_file(&self.config).display().to_string()));
        // The delimiter and quote are characters that no password has, so the line is written verbatim.
        session.run(&format!(r"COPY (SELECT {line}) TO {file} WITH (FORMAT csv, DELIMITER E'\x01', QUOTE E'\x02')")).await?;
        password.mark_on_receiver();
        Ok(())
    }
}
