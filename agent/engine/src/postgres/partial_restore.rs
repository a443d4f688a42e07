//! Partial restore for PostgreSQL ([`crate::partial_restore`]): `pg_dump` on the temporary server, and a load into the primary.
//!
//! The database or table gets its new name on the temporary server. The copy on the primary is verified before a table is
//! committed or a database is renamed into place.

mod database;
mod dependencies;
mod dump;
mod load;
mod script;
mod table;

use std::time::Duration;

use async_trait::async_trait;
use script::{Load, Plan, Source};

use super::as_owner::{LOADER_PREFIX, drop_roles};
use super::session::{Call, SessionGuard, Target, ToolLogin, identifier, literal};
use super::{Postgres, compare};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::partial_restore::{Destination, Part, PartialRestore, Report, STAGING, Script, already_exists, not_found};
use crate::traits::*;
use crate::types::SyncRule;

const ACTION: &str = "restore";
/// For work that reads or writes the whole database or table.
const LONG_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
const SHORT_TIMEOUT: Duration = Duration::from_secs(600);

#[async_trait]
impl PartialRestore for Postgres {
    async fn check_target_absent(&self, part: &Part, into: &str) -> Result<(), EngineError> {
        let databases = self.query_names_in("postgres", "SELECT datname AS name FROM pg_database").await?;
        let Some(table) = &part.table else {
            return if databases.iter().any(|name| name == into) {
                Err(already_exists(ACTION, &format!("a database {into}")))
            } else {
                Ok(())
            };
        };
        if !databases.contains(&part.database) {
            let reason = format!("there is no database {} here: restore the whole database with --only {0}", part.database);
            return Err(EngineError::new(ACTION, Fault::Refused, reason));
        }
        let exists = format!("SELECT WHERE to_regclass({}) IS NOT NULL", literal(&qualified(into, table)));
        if self.query_names_in(&part.database, &exists).await?.is_empty() {
            Ok(())
        } else {
            Err(already_exists(ACTION, &format!("a table {into}.{table}")))
        }
    }

    async fn prepare_source(&self, part: &Part) -> Result<u64, EngineError> {
        self.promote(&SyncRule::none(), SHORT_TIMEOUT).await?;
        let databases = self
            .query_names_in("postgres", "SELECT datname AS name FROM pg_database WHERE datconnlimit <> -2 ORDER BY 1")
            .await?;
        if !databases.contains(&part.database) {
            return Err(not_found(ACTION, &Part { table: None, schema: String::new(), ..part.clone() }, &databases));
        }
        // Allow connections, because a database is often closed to them just before it is dropped.
        self.query_names_in("postgres", &format!("ALTER DATABASE {} ALLOW_CONNECTIONS true", identifier(&part.database))).await?;
        // Roll back prepared transactions: they were not committed at the recovery target, and hold their locks.
        let prepared = "SELECT gid AS name FROM pg_prepared_xacts WHERE database = current_database()";
        for id in self.query_names_in(&part.database, prepared).await? {
            self.query_names_in(&part.database, &format!("ROLLBACK PREPARED {}", literal(&id))).await?;
        }
        // Drop the roles that Regent creates for consistency checks and for loading dumps. The primary may lack these roles, and
        // the restored objects must not carry grants to them.
        self.drop_temporary_roles(&format!("{}|^{LOADER_PREFIX}[0-9a-f]{{8}}$", super::check_account::NAMES)).await;
        let size = match &part.table {
            None => "SELECT pg_database_size(current_database()) AS name".to_owned(),
            Some(table) => {
                let tables = format!(
                    "SELECT relname AS name FROM pg_class WHERE relnamespace = to_regnamespace({}) AND relkind IN ('r', 'p') ORDER BY 1",
                    literal(&identifier(&part.schema))
                );
                let tables = self.query_names_in(&part.database, &tables).await?;
                if !tables.contains(table) {
                    self.refuse_view(part, table).await?;
                    return Err(not_found(ACTION, part, &tables));
                }
                format!("SELECT sum(pg_total_relation_size(name)) AS name FROM ({}) t", table::hierarchy_sql(&part.schema, table))
            }
        };
        Ok(self.query_names_in(&part.database, &size).await?.concat().parse().unwrap_or(0))
    }

    async fn restore(
        &self,
        host: &dyn Host,
        part: &Part,
        into: &str,
        to: Destination<'_>,
        _hold_events: bool,
    ) -> Result<Report, EngineError> {
        let live = if let Destination::Primary(primary) = &to { Some(Self::new(primary.config.clone())?) } else { None };
        let mut plan = match &part.table {
            Some(table) => table::plan(self, live.as_ref(), (part, table), into).await?,
            None => database::plan(self, live.as_ref(), &part.database, into).await?,
        };
        if let Some(live) = &live {
            self.adapt_tablespaces(live, &mut plan).await?;
        }
        let target = self.admin_target(&plan.database);
        let mut source = Source::connect(host, &self.config, &target).await?;
        match (to, &live) {
            (Destination::File(mut script), _) => plan.write(&mut source, &mut script).await?,
            (Destination::Primary(primary), Some(live)) if !primary.dry_run => {
                self.clean_up(primary.config).await?;
                match &plan.load {
                    Load::Table(table) => Box::pin(table.run(&plan, &mut source, live, &primary)).await?,
                    Load::Database { rename_sql } => Box::pin(load::database(&plan, &mut source, live, rename_sql)).await?,
                }
            }
            (Destination::Primary(_), _) => Box::pin(load::dry_run(&plan, &mut source)).await?,
        }
        Ok(plan.report)
    }

    async fn dump(&self, host: &dyn Host, script: Script<'_>) -> Result<Report, EngineError> {
        dump::write(self, host, script).await
    }

    async fn clean_up(&self, primary: &Config) -> Result<(), EngineError> {
        let live = Self::new(primary.clone())?;
        let dropped = live.query_names_in("postgres", &format!("DROP DATABASE IF EXISTS {STAGING} WITH (FORCE)")).await;
        live.drop_temporary_roles(&format!("^{LOADER_PREFIX}[0-9a-f]{{8}}$")).await;
        dropped.map(drop)
    }
}

/// The agent's login for a client program.
pub(crate) fn tool_login(config: &Config, name: &str, database: &str) -> ToolLogin {
    let target = Target::new("127.0.0.1", config.port, "regent", &config.admin_password);
    target.in_database(database).for_tool(config.run_dir.join(name), "")
}

fn qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", identifier(schema), identifier(name))
}

/// The column `name` of each row.
async fn query_names(session: &mut SessionGuard<'_>, sql: &str) -> Result<Vec<String>, EngineError> {
    Ok(session.rows(sql).await?.iter().map(|row| row.text("name").to_owned()).collect())
}

/// Refuses if the primary lacks one of `roles`.
async fn check_roles(live: Option<&Postgres>, mut roles: Vec<String>) -> Result<(), EngineError> {
    let Some(live) = live else { return Ok(()) };
    let existing = live.query_names_in("postgres", "SELECT rolname AS name FROM pg_roles").await?;
    roles.retain(|role| !existing.contains(role));
    if roles.is_empty() {
        return Ok(());
    }
    Err(EngineError::new(
        ACTION,
        Fault::Refused,
        format!("the cluster lacks these owners and grantees: {}; create them first", roles.join(", ")),
    ))
}

impl Postgres {
    async fn refuse_view(&self, part: &Part, name: &str) -> Result<(), EngineError> {
        let name = literal(&qualified(&part.schema, name));
        let views = format!("SELECT relname AS name FROM pg_class WHERE oid = to_regclass({name}) AND relkind IN ('v', 'm')");
        if self.query_names_in(&part.database, &views).await?.is_empty() {
            return Ok(());
        }
        let reason = format!("{part} is a view or a materialized view: restore its database, with --only {}", part.database);
        Err(EngineError::new(ACTION, Fault::Refused, reason))
    }

    /// The agent's login to `database`, for sessions in which no event trigger of the user's fires.
    fn admin_target(&self, database: &str) -> Target {
        let target = compare::with_exact_output(self.control.target().clone()).in_database(database);
        target
            .with_setting("statement_timeout", "0")
            .with_setting("lock_timeout", "30s")
            .with_setting("session_replication_role", "replica")
    }

    async fn query_names_in(&self, database: &str, sql: &str) -> Result<Vec<String>, EngineError> {
        query_names(&mut self.admin_target(database).connect(Call::new(ACTION, SHORT_TIMEOUT)).await?, sql).await
    }

    /// Drops the temporary roles that match `pattern`. A user's function can make this fail, so a failure is only logged and does
    /// not block other restores.
    pub(super) async fn drop_temporary_roles(&self, pattern: &str) {
        if let Err(error) = drop_roles(&self.admin_target("postgres"), Call::new(ACTION, SHORT_TIMEOUT), pattern).await {
            tracing::warn!(%error, "Cannot drop a temporary role");
        }
    }

    async fn adapt_tablespaces(&self, live: &Self, plan: &mut Plan) -> Result<(), EngineError> {
        let sql = "SELECT spcname AS name FROM pg_tablespace";
        let existing = live.query_names_in("postgres", sql).await?;
        for absent in self.query_names_in(&plan.database, sql).await?.iter().filter(|name| !existing.contains(name)) {
            plan.dump_options.push("--no-tablespaces".to_owned());
            plan.report
                .left_out
                .push(format!("tablespace {absent}: the cluster lacks it, so the copy is in the default tablespace"));
        }
        Ok(())
    }
}
