//! What a partial restore checks, prepares and removes on the primary.

use regent_core::EngineKind;

use super::plan::Plan;
use super::{ACTION, admin_target};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::copy::{ProgramKind, Sink, Table, names, step};
use crate::mysql_family::session::{Session, Target, identifier, literal};
use crate::partial_restore::{Part, STAGING, already_exists};

/// The account that loads a copy into MariaDB. The agent's own bypasses `read_only`, and its sessions survive a demotion.
pub(crate) const LOADER: &str = "restore_part";
/// "Can't create database; database exists".
const DB_EXISTS: u16 = 1007;

/// A session of the agent's account.
pub(super) struct Primary {
    kind: EngineKind,
    session: Session,
}

/// What a restore has created outside the staging database, and must remove if it fails.
#[derive(Default)]
pub(super) struct CreatedObjects {
    pub(super) database: Option<String>,
    pub(super) tables: Vec<String>,
}

impl CreatedObjects {
    /// Makes the target the sink's database, and creates it if needed.
    pub(super) async fn enter_target(&mut self, sink: &mut Sink<'_>, plan: &Plan) -> Result<(), EngineError> {
        // Checks first, because even a failing CREATE DATABASE waits for every transaction in that database.
        let is_shared = plan.part.table.is_some() && names(&mut sink.session, "SHOW DATABASES").await?.contains(&plan.into);
        if self.database.is_none() && !is_shared {
            let created = sink.session.run(&step(), &format!("CREATE DATABASE {}{}", identifier(&plan.into), plan.options)).await;
            created.map_err(|failed| {
                if failed.number == DB_EXISTS {
                    already_exists(ACTION, &format!("a database {}", plan.into))
                } else {
                    failed.error
                }
            })?;
            self.database = Some(plan.into.clone());
        }
        sink.use_database(&plan.into).await
    }
}

impl Primary {
    pub(super) async fn connect(kind: EngineKind, target: &Target) -> Result<Self, EngineError> {
        let target = target.clone().with_setup("SET lock_wait_timeout = 30, foreign_key_checks = 0, wait_timeout = 604800");
        Ok(Self { kind, session: target.connect(&step()).await? })
    }

    async fn has(&mut self, catalog: &str, condition: String) -> Result<bool, EngineError> {
        Ok(!names(&mut self.session, &format!("SELECT 1 FROM information_schema.{catalog} WHERE {condition}")).await?.is_empty())
    }

    async fn has_table(&mut self, database: &str, table: &str) -> Result<bool, EngineError> {
        self.has("TABLES", format!("TABLE_SCHEMA = {} AND TABLE_NAME = {}", literal(database), literal(table))).await
    }

    pub(super) async fn check_free(&mut self, part: &Part, into: &str) -> Result<(), EngineError> {
        match &part.table {
            Some(table) if self.has_table(into, table).await? => Err(already_exists(ACTION, &format!("a table {into}.{table}"))),
            None if self.has("SCHEMATA", format!("SCHEMA_NAME = {}", literal(into))).await? => {
                Err(already_exists(ACTION, &format!("a database {into}")))
            }
            _ => Ok(()),
        }
    }

    /// Refuses names that a renamed original still uses, and updates the report from the primary's catalog.
    pub(super) async fn check_dependents(&mut self, plan: &mut Plan) -> Result<(), EngineError> {
        let into = literal(&plan.into);
        for trigger in plan.programs.iter().filter(|program| program.kind == ProgramKind::Trigger) {
            if self.has("TRIGGERS", format!("TRIGGER_SCHEMA = {into} AND TRIGGER_NAME = {}", literal(&trigger.name))).await? {
                return Err(name_conflict(&trigger.to_string()));
            }
        }
        for table in plan.tables.iter().filter(|_| plan.part.table.is_some()) {
            for key in table.create.constraints().collect::<Vec<_>>() {
                if self
                    .has("REFERENTIAL_CONSTRAINTS", format!("CONSTRAINT_SCHEMA = {into} AND CONSTRAINT_NAME = {}", literal(&key)))
                    .await?
                {
                    return Err(name_conflict(&format!("foreign key {key}")));
                }
            }
            if self.has_table(&plan.into, &table.name).await? {
                plan.report.also_restored.retain(|object| *object != format!("sequence {}", table.name));
            }
        }
        for view in &plan.dependent_views {
            if !self.has_table(&plan.into, &view.name).await? {
                plan.report.left_out.push(view.to_string());
            }
        }
        Ok(())
    }

    /// The account that loads the copy.
    pub(super) async fn loader(&mut self, config: &Config, into: &str) -> Result<Target, EngineError> {
        if self.kind != EngineKind::Mariadb {
            return Ok(admin_target(self.kind, config));
        }
        let (account, password) = (format!("{LOADER}@localhost"), literal(config.admin_password.reveal()));
        let grants = [STAGING, into].map(|database| format!("GRANT ALL ON {}.* TO {account}", identifier(&pattern(database))));
        // Definitions may use tables, sequences and functions of other databases.
        let others = format!("GRANT SET USER, SELECT, INSERT, EXECUTE ON *.* TO {account}");
        self.write(&format!("CREATE OR REPLACE USER {account} IDENTIFIED BY {password}; {}; {others}", grants.join("; ")))
            .await?;
        Ok(Target::new("localhost", config.port, LOADER, &config.admin_password)
            .without_tls()
            .with_socket(&config.run_dir.join("mariadb.sock")))
    }

    pub(super) async fn remove(&mut self, created: &CreatedObjects) -> Result<(), EngineError> {
        if self.has("SCHEMATA", format!("SCHEMA_NAME = '{STAGING}'")).await? {
            self.write(&format!("DROP DATABASE {STAGING}")).await?;
        }
        for table in &created.tables {
            self.write(&format!("DROP TABLE IF EXISTS {table}")).await?;
        }
        if let Some(database) = &created.database
            && !self.has("TABLES", format!("TABLE_SCHEMA = {}", literal(database))).await?
        {
            self.write(&format!("DROP DATABASE IF EXISTS {}", identifier(database))).await?;
        }
        if self.kind == EngineKind::Mariadb {
            self.write(&format!("DROP USER IF EXISTS {LOADER}@localhost")).await?;
        }
        Ok(())
    }

    /// Grants the original's database-level privileges on the copy.
    pub(super) async fn copy_grants(&mut self, from: &str, to: &str) -> Result<(), EngineError> {
        let grants = format!(
            "SELECT GRANTEE AS who, GROUP_CONCAT(PRIVILEGE_TYPE SEPARATOR ', ') AS what FROM information_schema.SCHEMA_PRIVILEGES \
             WHERE TABLE_SCHEMA IN ({}, {}) GROUP BY GRANTEE",
            literal(from),
            literal(&pattern(from))
        );
        for row in self.session.rows(&step(), &grants).await? {
            let Some(grantee) = quote_grantee(row.text("who")) else { continue };
            self.write(&format!("GRANT {} ON {}.* TO {grantee}", row.text("what"), identifier(&pattern(to)))).await?;
        }
        Ok(())
    }

    /// Lets each account that may read `table` or some of its columns read the same of the copy in `to`.
    pub(super) async fn copy_read_grants(&mut self, table: &Table, to: &str) -> Result<(), EngineError> {
        let (database, name) = (literal(&table.database), literal(&table.name));
        let filter = format!("WHERE PRIVILEGE_TYPE = 'SELECT' AND TABLE_SCHEMA = {database} AND TABLE_NAME = {name}");
        let grants = format!(
            "SELECT * FROM information_schema.TABLE_PRIVILEGES {filter}; SELECT * FROM information_schema.COLUMN_PRIVILEGES {filter}"
        );
        for row in self.session.rows(&step(), &grants).await? {
            // The catalog compares names without case.
            let is_match = row.text("TABLE_SCHEMA") == table.database && row.text("TABLE_NAME") == table.name;
            let Some(grantee) = quote_grantee(row.text("GRANTEE")).filter(|_| is_match) else { continue };
            let column = match row.text("COLUMN_NAME") {
                "" => String::new(),
                name if table.columns.all.iter().any(|column| column.name.eq_ignore_ascii_case(name)) => {
                    format!("({})", identifier(name))
                }
                _ => continue,
            };
            self.write(&format!("GRANT SELECT{column} ON {}.{} TO {grantee}", identifier(to), identifier(&table.name))).await?;
        }
        Ok(())
    }

    /// The agent's account could write to a demoted MariaDB primary, which would then diverge from the next one.
    async fn write(&mut self, sql: &str) -> Result<(), EngineError> {
        if !self.session.is_writable(&step()).await? {
            return Err(EngineError::new(ACTION, Fault::ReadOnly, "this server is no longer the primary"));
        }
        Ok(self.session.run(&step(), sql).await?)
    }
}

fn name_conflict(object: &str) -> EngineError {
    let reason =
        format!("another table already has the {object}, perhaps the renamed original: drop it there, or choose another --as");
    EngineError::new(ACTION, Fault::Refused, reason)
}

/// A database name as `GRANT` takes it, without wildcards.
fn pattern(database: &str) -> String {
    database.replace('\\', "\\\\").replace('_', "\\_").replace('%', "\\%")
}

/// Quotes an account that the server has listed without escaping, such as `'o'brien'@'%'`.
pub(crate) fn quote_grantee(listed: &str) -> Option<String> {
    let (user, host) = listed.strip_prefix('\'')?.strip_suffix('\'')?.rsplit_once("'@'")?;
    // A MariaDB role has no host.
    Some(if host.is_empty() { literal(user) } else { format!("{}@{}", literal(user), literal(host)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_account_names_are_escaped() {
        assert_eq!(quote_grantee("'app'@'%'").as_deref(), Some("'app'@'%'"));
        let obrien = quote_grantee("'o'brien'@'10.0.0.%'").expect("an account");
        assert_eq!(obrien, format!("{}@'10.0.0.%'", literal("o'brien")));
    }
}
