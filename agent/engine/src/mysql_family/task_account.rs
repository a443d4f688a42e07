//! Accounts that exist for one task, with a random password and only the privileges of that task.
//!
//! MariaDB calls the deterministic functions of a view whenever it prepares the view. That includes `CREATE VIEW`, `SHOW CREATE
//! VIEW` and `information_schema.COLUMNS`. The agent's account must not run these statements or read that table, or users' code
//! would get its privileges.

use regent_core::EngineKind;

use super::copy::statement_call;
use super::session::{Target, literal};
use crate::error::EngineError;
use crate::user_accounts::random_password;
use crate::{mariadb, mysql};

/// Privileges to read rows and definitions, deliberately without `EXECUTE`. `TRIGGER` and `EVENT` are needed even to see those
/// objects.
pub(crate) const READ_GRANTS: &str = "SELECT, SHOW VIEW, TRIGGER, EVENT, CREATE TEMPORARY TABLES /*M! , BINLOG MONITOR */ \
    /*!80020 , SERVICE_CONNECTION_ADMIN, SESSION_VARIABLES_ADMIN */ ON *.*";

/// Privileges to create views on MariaDB.
pub(crate) const VIEW_GRANTS: &str = "SELECT, EXECUTE, CREATE VIEW, SHOW VIEW, SET USER ON *.*";
pub(crate) const VIEW_CREATOR: TaskAccount<'static> = TaskAccount("regent_views", "127.0.0.1");

/// A user name and a host.
#[derive(Clone, Copy)]
pub(crate) struct TaskAccount<'a>(pub(crate) &'a str, pub(crate) &'a str);

impl TaskAccount<'_> {
    /// Creates the account on `admin`'s server, without binary logging, and returns its login.
    pub(crate) async fn create(self, kind: EngineKind, admin: &Target, grants: &[&str]) -> Result<Target, EngineError> {
        let (name, password) = (self.name(), random_password());
        let grants: String = grants.iter().map(|grant| format!("; GRANT {grant} TO {name}")).collect();
        let login = if kind == EngineKind::Mariadb { mariadb::accounts::auth_clause } else { mysql::accounts::auth_clause };
        let create = format!("DROP USER IF EXISTS {name}; CREATE USER {name} {}{grants}", login(&password));
        match run_unlogged(admin, &create).await {
            // The login of a migration may not write the grant table, so that is only the second choice.
            Err(error) if kind == EngineKind::Mariadb && error.detail.contains("strict-password-validation") => {
                run_unlogged(admin, &(mariadb::accounts::replace_account_sql(self.0, self.1, &password) + &grants)).await?;
            }
            result => result?,
        }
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
    Ok(target.connect(&statement_call()).await?.run(&statement_call(), sql).await?)
}
