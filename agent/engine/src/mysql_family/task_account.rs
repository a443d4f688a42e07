//! Accounts that exist for one task, with a random password and only the privileges of that task.
//!
//! MariaDB calls the deterministic functions of a view whenever it prepares the view. That includes `CREATE VIEW`,
//! `SHOW CREATE VIEW` and `information_schema.COLUMNS`, so the agent's own account must run none of these.

use super::copy::step;
use super::session::{Target, literal};
use crate::error::EngineError;
use crate::user_accounts::random_password;

/// Reads rows and definitions. It lacks `EXECUTE`. The server shows a trigger or an event only to an account that could change it.
pub(crate) const READ_GRANTS: &str = "SELECT, SHOW VIEW, TRIGGER, EVENT, CREATE TEMPORARY TABLES /*M! , BINLOG MONITOR */ \
    /*!80020 , SERVICE_CONNECTION_ADMIN, SESSION_VARIABLES_ADMIN */ ON *.*";

/// Creates views on MariaDB.
pub(crate) const VIEW_GRANTS: &str = "SELECT, EXECUTE, CREATE VIEW, SHOW VIEW, SET USER ON *.*";

/// A user name and a host.
#[derive(Clone, Copy)]
pub(crate) struct TaskAccount<'a>(pub(crate) &'a str, pub(crate) &'a str);

impl TaskAccount<'_> {
    /// Creates the account outside the binlog, and returns its login to `admin`'s server.
    pub(crate) async fn create(self, admin: &Target, grants: &[&str]) -> Result<Target, EngineError> {
        let (name, password) = (self.name(), random_password());
        let grants: String = grants.iter().map(|grant| format!("; GRANT {grant} TO {name}")).collect();
        let create =
            format!("DROP USER IF EXISTS {name}; CREATE USER {name} IDENTIFIED BY {}{grants}", literal(password.reveal()));
        run_unlogged(admin, &create).await?;
        Ok(admin.for_user(self.0, &password))
    }

    pub(crate) async fn remove(self, admin: &Target) -> Result<(), EngineError> {
        run_unlogged(admin, &format!("DROP USER IF EXISTS {}", self.name())).await
    }

    fn name(self) -> String {
        format!("{}@{}", literal(self.0), literal(self.1))
    }
}

async fn run_unlogged(admin: &Target, sql: &str) -> Result<(), EngineError> {
    let target = admin.clone().unlogged().with_setup("SET SESSION lock_wait_timeout = 30");
    Ok(target.connect(&step()).await?.run(&step(), sql).await?)
}
