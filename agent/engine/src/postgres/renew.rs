//! Resets lost passwords. A standby cannot change them, so the first promotion does, and the change replicates.

use regent_supervisor::protocol::Start;

use super::session::{Lease, identifier, literal};
use super::{Postgres, check_account, hba};
use crate::config::Secret;
use crate::error::EngineError;
use crate::password_recovery::Renewal;

/// The first line that fits counts. The socket's directory is private to the member.
const WITHOUT: &str = "local all regent trust\n";

/// The members' accounts.
pub(super) const MEMBERS: &str = "SELECT rolname::text AS name FROM pg_roles WHERE rolname ~ '^regent_m[0-9]+$'";

/// Second logins, see `people`: each acts as the one whose name it has, but for the end.
const SECONDS: &str = "SELECT rolname::text AS name FROM pg_roles r WHERE rolname ~ '_2$' AND EXISTS (SELECT FROM pg_db_role_setting \
     WHERE setrole = r.oid AND setdatabase = 0 AND 'role=' || left(rolname, -2) = ANY(setconfig))";

// === impl Postgres ===

impl Postgres {
    /// `start`, with the agent let in without a password.
    pub(super) fn without_password(&self, made: &Secret, mut start: Start) -> Renewal {
        if let Some(file) = start.files.iter_mut().find(|file| file.path.as_os_str() == hba::HBA_FILE) {
            file.text.insert_str(0, WITHOUT);
        }
        self.memory().renews = Some(made.clone());
        Renewal { start, after: Vec::new() }
    }

    /// On a server that was just promoted: gives the accounts the passwords of the configuration, where the start asked for it. That it
    /// fails keeps nobody from writing: the next promotion tries again.
    pub(super) async fn renew_passwords(&self, session: &mut Lease<'_>) {
        let Some(made) = self.memory().renews.clone() else { return };
        match self.write_passwords(session, &made).await {
            Ok(()) => {
                self.memory().renews = None;
                tracing::info!("the accounts now have the configured passwords");
            }
            Err(error) => tracing::error!(%error, "the accounts keep their lost passwords: replicas cannot attach"),
        }
    }

    async fn write_passwords(&self, session: &mut Lease<'_>, made: &Secret) -> Result<(), EngineError> {
        let config = &self.config;
        let mut all = vec![("regent".to_owned(), &config.admin_password)];
        let members = session.rows(MEMBERS).await?;
        all.extend(members.iter().map(|row| (row.text("name").to_owned(), &config.replication_password)));
        let application = config.application.iter().map(|application| (application.user.clone(), &application.password));
        let people = application.chain(config.root_password.iter().map(|password| ("postgres".to_owned(), password)));
        for (role, password) in people.filter(|(_, password)| *password == made) {
            // Somebody may have dropped it.
            let exists = format!("SELECT 1 FROM pg_roles WHERE rolname = {}", literal(&role));
            if !session.rows(&exists).await?.is_empty() {
                all.push((role, password));
            }
        }
        // Their second logins have passwords of whoever had the data before.
        let ended = session.rows(SECONDS).await?;
        let ended = ended.iter().map(|row| row.text("name"));
        let is_renewed = |second: &&str| all.iter().any(|(role, _)| second.strip_suffix("_2") == Some(role.as_str()));
        let ended = ended.filter(is_renewed).map(|second| format!("ALTER ROLE {} PASSWORD NULL;", identifier(second)));
        let alter = |(role, password): &(String, &Secret)| {
            format!("ALTER ROLE {} LOGIN PASSWORD {} VALID UNTIL 'infinity';", identifier(role), literal(password.reveal()))
        };
        let check = check_account::set_password(config.admin_password.reveal());
        session.run(&ended.chain(all.iter().map(alter)).chain([check]).collect::<String>()).await
    }
}
