//! Resets lost passwords. A standby cannot change them, so the first promotion does, and the change replicates.

use regent_supervisor::protocol::Start;

use super::passwords::verifier;
use super::session::{SessionGuard, identifier, literal};
use super::{Postgres, check_account, hba};
use crate::config::Secret;
use crate::error::EngineError;
use crate::password_recovery::PasswordReset;

/// The rule that lets the agent log in without a password. It goes first in `pg_hba.conf`, where the first matching rule wins.
/// Trust is safe, because the socket's directory is private.
const TRUST_RULE: &str = "local all regent trust\n";

pub(super) const MEMBER_ROLES: &str = "SELECT rolname::text AS name FROM pg_roles WHERE rolname ~ '^regent_m[0-9]+$'";

/// Lists the alternate roles that password rotation creates (see `user_accounts`): `app_2` acts as `app`.
const ALTERNATE_ROLES: &str = "SELECT rolname::text AS name FROM pg_roles r WHERE rolname ~ '_2$' AND EXISTS (SELECT FROM pg_db_role_setting \
     WHERE setrole = r.oid AND setdatabase = 0 AND 'role=' || left(rolname, -2) = ANY(setconfig))";

impl Postgres {
    /// Changes `start` so that the agent can log in without a password.
    pub(super) fn with_trust_auth(&self, generated: &Secret, mut start: Start) -> PasswordReset {
        if let Some(file) = start.files.iter_mut().find(|file| file.path.as_os_str() == hba::HBA_FILE) {
            file.text.insert_str(0, TRUST_RULE);
        }
        self.state().pending_reset = Some(generated.clone());
        PasswordReset { start, after: Vec::new() }
    }

    /// After a promotion: resets the passwords to the configured ones, if a reset is pending. A failure does not block writes,
    /// and the next promotion retries.
    pub(super) async fn reset_passwords(&self, session: &mut SessionGuard<'_>) {
        let Some(generated) = self.state().pending_reset.clone() else { return };
        match self.write_passwords(session, &generated).await {
            Ok(()) => {
                self.state().pending_reset = None;
                tracing::info!("the accounts now have the configured passwords");
            }
            Err(error) => tracing::error!(%error, "the accounts keep their lost passwords: replicas cannot attach"),
        }
    }

    /// A note for each second role that has no password after a reset, because an application may still log in as that role.
    pub(super) async fn review_second_roles(&self, session: &mut SessionGuard<'_>) -> Result<Vec<String>, EngineError> {
        let sql = format!("{ALTERNATE_ROLES} AND (SELECT rolpassword IS NULL FROM pg_authid WHERE oid = r.oid)");
        let note = |second: &str| format!("role {second} has no password: log in as {}", second.trim_end_matches("_2"));
        Ok(session.rows(&sql).await?.iter().map(|row| note(row.text("name"))).collect())
    }

    async fn write_passwords(&self, session: &mut SessionGuard<'_>, generated: &Secret) -> Result<(), EngineError> {
        let config = &self.config;
        let mut accounts = vec![("regent".to_owned(), &config.admin_password)];
        let members = session.rows(MEMBER_ROLES).await?;
        accounts.extend(members.iter().map(|row| (row.text("name").to_owned(), &config.replication_password)));
        let application = config.application.iter().map(|application| (application.user.clone(), &application.password));
        let users = application.chain(config.root_password.iter().map(|password| ("postgres".to_owned(), password)));
        for (role, password) in users.filter(|(_, password)| *password == generated) {
            // The role may have been dropped.
            let exists = format!("SELECT 1 FROM pg_roles WHERE rolname = {}", literal(&role));
            if !session.rows(&exists).await?.is_empty() {
                accounts.push((role, password));
            }
        }
        // For each reset role such as `app`, clear the password of `app_2`, which the data's previous owner would still know.
        let expired = session.rows(ALTERNATE_ROLES).await?;
        let expired = expired.iter().map(|row| row.text("name"));
        let is_reset = |second: &&str| accounts.iter().any(|(role, _)| second.strip_suffix("_2") == Some(role.as_str()));
        let expired = expired.filter(is_reset).map(|second| format!("ALTER ROLE {} PASSWORD NULL;", identifier(second)));
        let alter = |(role, password): &(String, &Secret)| {
            format!("ALTER ROLE {} LOGIN PASSWORD {} VALID UNTIL 'infinity';", identifier(role), verifier(password.reveal()))
        };
        let check = check_account::set_password_sql(config.admin_password.reveal());
        session.run(&expired.chain(accounts.iter().map(alter)).chain([check]).collect::<String>()).await
    }
}
