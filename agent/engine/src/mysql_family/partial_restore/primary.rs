//! What a partial restore checks, prepares and removes on the primary.

use regent_core::EngineKind;

use super::cleanup_list::CreatedObjects;
use super::plan::Plan;
use super::unfinished::Unfinished;
use super::{ACTION, admin_target};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::copy::{Program, ProgramKind, Sink, Storage, Table, qualified_name, query_first_column, statement_call};
use crate::mysql_family::session::{Session, Target, escape_wildcards, identifier, literal};
use crate::mysql_family::task_account::{READ_GRANTS, VIEW_CREATOR, VIEW_GRANTS};
use crate::partial_restore::{Part, STAGING, already_exists};

/// The account that loads a copy into MariaDB. The agent's account is unsafe for this: it bypasses `read_only`, and its sessions
/// survive a demotion.
pub(crate) const LOADER: &str = "restore_part";

/// A session on the primary, with the agent's account.
pub(super) struct Primary {
    kind: EngineKind,
    session: Session,
    target: Target,
}

impl Primary {
    pub(super) async fn connect(kind: EngineKind, target: &Target) -> Result<Self, EngineError> {
        let target = target.clone().with_setup("SET lock_wait_timeout = 30, foreign_key_checks = 0, wait_timeout = 604800");
        Ok(Self { kind, session: target.connect(&statement_call()).await?, target })
    }

    async fn catalog_has_row(&mut self, catalog: &str, condition: String) -> Result<bool, EngineError> {
        Ok(!query_first_column(&mut self.session, &format!("SELECT 1 FROM information_schema.{catalog} WHERE {condition}"))
            .await?
            .is_empty())
    }

    async fn has_table(&mut self, database: &str, table: &str) -> Result<bool, EngineError> {
        self.catalog_has_row("TABLES", format!("TABLE_SCHEMA = {} AND TABLE_NAME = {}", literal(database), literal(table))).await
    }

    async fn has_target(&mut self, table: Option<&str>, into: &str) -> Result<bool, EngineError> {
        match table {
            Some(table) => self.has_table(into, table).await,
            None => self.catalog_has_row("SCHEMATA", format!("SCHEMA_NAME = {}", literal(into))).await,
        }
    }

    /// The interrupted restore, unless its tables were dropped since.
    async fn unfinished(&mut self) -> Result<Option<Unfinished>, EngineError> {
        let Some(found) = Unfinished::find(&mut self.session).await? else { return Ok(None) };
        Ok(self.has_target(found.table.as_deref(), &found.into).await?.then_some(found))
    }

    /// Fails if the name is in use. Returns `true` instead if this same restore was interrupted after it had taken the name.
    pub(super) async fn check_name(&mut self, part: &Part, into: &str) -> Result<bool, EngineError> {
        match (self.unfinished().await?, &part.table) {
            (Some(found), _) if found == Unfinished::of(part, into) => Ok(true),
            (Some(other), _) => Err(EngineError::new(ACTION, Fault::Refused, other.advice())),
            (None, table) if !self.has_target(table.as_deref(), into).await? => Ok(false),
            (None, Some(table)) => Err(already_exists(ACTION, &format!("a table {into}.{table}"))),
            (None, None) => Err(already_exists(ACTION, &format!("a database {into}"))),
        }
    }

    /// Fails if a trigger or foreign key name is in use on the primary, for example because the original table was renamed and
    /// still has it. Also updates the report: a sequence that still exists is not listed as restored, and a dependent view that
    /// no longer exists is listed as left out.
    pub(super) async fn check_dependents(&mut self, plan: &mut Plan) -> Result<(), EngineError> {
        self.check_functions(&plan.programs).await?;
        let into = literal(&plan.target_database);
        for trigger in plan.programs.iter().filter(|program| program.kind == ProgramKind::Trigger) {
            if self
                .catalog_has_row("TRIGGERS", format!("TRIGGER_SCHEMA = {into} AND TRIGGER_NAME = {}", literal(&trigger.name)))
                .await?
            {
                return Err(name_conflict(&trigger.to_string()));
            }
        }
        for table in plan.tables.iter().filter(|_| plan.part.table.is_some()) {
            for key in table.create.constraints().collect::<Vec<_>>() {
                if self
                    .catalog_has_row(
                        "REFERENTIAL_CONSTRAINTS",
                        format!("CONSTRAINT_SCHEMA = {into} AND CONSTRAINT_NAME = {}", literal(&key)),
                    )
                    .await?
                {
                    return Err(name_conflict(&format!("foreign key {key}")));
                }
            }
            if self.has_table(&plan.target_database, &table.name).await? {
                plan.report.also_restored.retain(|object| *object != format!("sequence {}", table.name));
            }
        }
        for view in &plan.dependent_views {
            if !self.has_table(&plan.target_database, &view.name).await? {
                plan.report.left_out.push(view.to_string());
            }
        }
        Ok(())
    }

    async fn restricts_functions(&mut self) -> Result<bool, EngineError> {
        let restricts = "SELECT 1 FROM DUAL WHERE NOT @@log_bin_trust_function_creators";
        Ok(!query_first_column(&mut self.session, restricts).await?.is_empty())
    }

    /// Turning the parameter on for a moment would not do, because the replicas would refuse the function.
    async fn check_functions(&mut self, programs: &[Program]) -> Result<(), EngineError> {
        let Some(function) = programs.iter().find(|program| program.needs_trust) else { return Ok(()) };
        let reason = format!(
            "{function} is not DETERMINISTIC, NO SQL or READS SQL DATA, so the server would refuse it: restore single tables, or run \
             `regentctl config set parameters.log_bin_trust_function_creators=ON` for this restore"
        );
        if self.restricts_functions().await? { Err(EngineError::new(ACTION, Fault::Refused, reason)) } else { Ok(()) }
    }

    /// Returns the login that loads the copy. On MariaDB, creates its account first.
    pub(super) async fn prepare_loader(&mut self, config: &Config, into: &str) -> Result<Target, EngineError> {
        if self.kind != EngineKind::Mariadb {
            return Ok(admin_target(self.kind, config));
        }
        let account = format!("{LOADER}@localhost");
        let create = crate::mariadb::accounts::replace_account_sql(LOADER, "localhost", &config.admin_password);
        let grants =
            [STAGING, into].map(|database| format!("GRANT ALL ON {}.* TO {account}", identifier(&escape_wildcards(database))));
        // Also grant global privileges, because definitions may use tables and sequences of other databases.
        let others = format!("GRANT SET USER, SELECT, INSERT ON *.* TO {account}");
        self.run_if_primary(&format!("{create}; {}; {others}", grants.join("; "))).await?;
        Ok(Target::new("localhost", config.port, LOADER, &config.admin_password)
            .without_tls()
            .with_socket(&config.run_dir.join("mariadb.sock")))
    }

    /// A session that reads programs and creates views. MariaDB may call a view's functions then, so it can change no rows.
    pub(super) async fn connect_for_views(&self, plan: &Plan) -> Result<Sink<'static>, EngineError> {
        if self.kind != EngineKind::Mariadb {
            return Sink::connect(&self.target, None).await;
        }
        let sequences = plan.tables.iter().filter(|table| table.storage == Storage::Sequence);
        let next_values: Vec<String> =
            sequences.map(|sequence| format!("INSERT ON {}", qualified_name(&plan.target_database, &sequence.name))).collect();
        let grants: Vec<&str> = [READ_GRANTS, VIEW_GRANTS].into_iter().chain(next_values.iter().map(String::as_str)).collect();
        Sink::connect(&VIEW_CREATOR.create(self.kind, &self.target, &grants).await?, None).await
    }

    pub(super) async fn clean_up(&mut self, created: &CreatedObjects) -> Result<(), EngineError> {
        if self.unfinished().await?.is_none() && self.has_target(None, STAGING).await? {
            self.run_if_primary(&format!("DROP DATABASE {STAGING}")).await?;
        }
        for table in &created.tables {
            self.run_if_primary(&format!("DROP TABLE IF EXISTS {table}")).await?;
        }
        if let Some(database) = &created.database
            && !self.catalog_has_row("TABLES", format!("TABLE_SCHEMA = {}", literal(database))).await?
        {
            self.run_if_primary(&format!("DROP DATABASE IF EXISTS {}", identifier(database))).await?;
        }
        if self.kind == EngineKind::Mariadb {
            self.run_if_primary(&format!("DROP USER IF EXISTS {LOADER}@localhost")).await?;
        }
        Ok(())
    }

    /// Gives accounts the same database-level privileges on `to` as they have on `from`.
    pub(super) async fn copy_grants(&mut self, from: &str, to: &str) -> Result<(), EngineError> {
        let grants = format!(
            "SELECT GRANTEE AS who, GROUP_CONCAT(PRIVILEGE_TYPE SEPARATOR ', ') AS what FROM information_schema.SCHEMA_PRIVILEGES \
             WHERE TABLE_SCHEMA IN ({}, {}) GROUP BY GRANTEE",
            literal(from),
            literal(&escape_wildcards(from))
        );
        for row in self.session.rows(&statement_call(), &grants).await? {
            let Some(grantee) = quote_grantee(row.text("who")) else { continue };
            self.run_if_primary(&format!("GRANT {} ON {}.* TO {grantee}", row.text("what"), identifier(&escape_wildcards(to))))
                .await?;
        }
        Ok(())
    }

    /// Copies the table-level and column-level `SELECT` grants of `table` to its copy in database `to`.
    pub(super) async fn copy_read_grants(&mut self, table: &Table, to: &str) -> Result<(), EngineError> {
        let (database, name) = (literal(&table.database), literal(&table.name));
        let filter = format!("WHERE PRIVILEGE_TYPE = 'SELECT' AND TABLE_SCHEMA = {database} AND TABLE_NAME = {name}");
        let grants = format!(
            "SELECT * FROM information_schema.TABLE_PRIVILEGES {filter}; SELECT * FROM information_schema.COLUMN_PRIVILEGES {filter}"
        );
        for row in self.session.rows(&statement_call(), &grants).await? {
            // Compare again, because the catalog compares names case-insensitively.
            let is_match = row.text("TABLE_SCHEMA") == table.database && row.text("TABLE_NAME") == table.name;
            let Some(grantee) = quote_grantee(row.text("GRANTEE")).filter(|_| is_match) else { continue };
            let column = match row.text("COLUMN_NAME") {
                "" => String::new(),
                name if table.columns.all.iter().any(|column| column.name.eq_ignore_ascii_case(name)) => {
                    format!("({})", identifier(name))
                }
                _ => continue,
            };
            self.run_if_primary(&format!("GRANT SELECT{column} ON {}.{} TO {grantee}", identifier(to), identifier(&table.name)))
                .await?;
        }
        Ok(())
    }

    /// Creates and takes out the programs that need `SUPER` here, which the loader must not have. Creating them runs no user's
    /// code. Returns those that the server refused.
    pub(super) async fn create_privileged(&mut self, all: &mut Vec<Program>) -> Result<Vec<(Program, EngineError)>, EngineError> {
        if self.kind != EngineKind::Mariadb || !self.restricts_functions().await? {
            return Ok(Vec::new());
        }
        let (mut sink, mut refused) = (Sink::connect(&self.target, None).await?, Vec::new());
        let programs: Vec<_> =
            all.extract_if(.., |each| matches!(each.kind, ProgramKind::Routine | ProgramKind::Trigger)).collect();
        for program in programs {
            self.require_primary().await?;
            refused.extend(Program::create_all(vec![program], &mut sink).await?);
        }
        Ok(refused)
    }

    /// Runs `sql`, or fails if the server is read-only. Without this check, the agent's account could write to a demoted MariaDB
    /// primary and make it diverge.
    pub(super) async fn run_if_primary(&mut self, sql: &str) -> Result<(), EngineError> {
        self.require_primary().await?;
        Ok(self.session.run(&statement_call(), sql).await?)
    }

    async fn require_primary(&mut self) -> Result<(), EngineError> {
        let is_writable = self.session.is_writable(&statement_call()).await?;
        is_writable.then_some(()).ok_or_else(|| EngineError::new(ACTION, Fault::ReadOnly, "this server is no longer the primary"))
    }
}

fn name_conflict(object: &str) -> EngineError {
    let reason =
        format!("another table already has the {object}, perhaps the renamed original: drop it there, or choose another --as");
    EngineError::new(ACTION, Fault::Refused, reason)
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
