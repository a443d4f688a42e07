//! Partial restore for PostgreSQL ([`crate::partial_restore`]): `pg_dump` on the temporary server, `psql` on the primary.
//!
//! The part gets its new name on the temporary server. The script itself compares the copy, so a difference stops it before a table
//! is committed or a database is renamed.

mod database;
mod dependencies;
mod script;
mod table;

use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::FileContent;
use script::Plan;

use super::session::{Call, Lease, Target, identifier, literal};
use super::{Postgres, compare, settings};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::partial_restore::{Destination, Part, PartialRestore, Report, STAGING, missing, taken};
use crate::traits::*;
use crate::types::SyncRule;

const DOING: &str = "restore";
/// For work that reads or writes the whole part.
const LONG: Duration = Duration::from_secs(7 * 24 * 3600);
const SHORT: Duration = Duration::from_secs(600);

#[async_trait]
impl PartialRestore for Postgres {
    async fn check_free(&self, part: &Part, into: &str) -> Result<(), EngineError> {
        let databases = self.ask_in("postgres", "SELECT datname AS name FROM pg_database").await?;
        let Some(table) = &part.table else {
            return if databases.iter().any(|name| name == into) {
                Err(taken(DOING, &format!("a database {into}")))
            } else {
                Ok(())
            };
        };
        if !databases.contains(&part.database) {
            let why = format!("there is no database {} here: restore the whole database with --only {0}", part.database);
            return Err(EngineError::new(DOING, Fault::Refused, why));
        }
        let found = format!("SELECT WHERE to_regclass({}) IS NOT NULL", literal(&qualified(into, table)));
        if self.ask_in(&part.database, &found).await?.is_empty() {
            Ok(())
        } else {
            Err(taken(DOING, &format!("a table {into}.{table}")))
        }
    }

    async fn find(&self, part: &Part) -> Result<u64, EngineError> {
        self.promote(&SyncRule::none(), SHORT).await?;
        let databases =
            self.ask_in("postgres", "SELECT datname AS name FROM pg_database WHERE datconnlimit <> -2 ORDER BY 1").await?;
        if !databases.contains(&part.database) {
            return Err(missing(DOING, &Part { table: None, schema: String::new(), ..part.clone() }, &databases));
        }
        // A database is often closed to connections just before it is dropped.
        self.ask_in("postgres", &format!("ALTER DATABASE {} ALLOW_CONNECTIONS true", identifier(&part.database))).await?;
        // They were not committed at the recovery target, and hold their locks.
        let prepared = "SELECT gid AS name FROM pg_prepared_xacts WHERE database = current_database()";
        for id in self.ask_in(&part.database, prepared).await? {
            self.ask_in(&part.database, &format!("ROLLBACK PREPARED {}", literal(&id))).await?;
        }
        let size = match &part.table {
            None => "SELECT pg_database_size(current_database()) AS name".to_owned(),
            Some(table) => {
                let tables = format!(
                    "SELECT relname AS name FROM pg_class WHERE relnamespace = to_regnamespace({}) AND relkind IN ('r', 'p') ORDER BY 1",
                    literal(&identifier(&part.schema))
                );
                let tables = self.ask_in(&part.database, &tables).await?;
                if !tables.contains(table) {
                    return Err(missing(DOING, part, &tables));
                }
                format!("SELECT sum(pg_total_relation_size(name)) AS name FROM ({}) t", table::family(&part.schema, table))
            }
        };
        Ok(self.ask_in(&part.database, &size).await?.concat().parse().unwrap_or(0))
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
            self.fit_tablespaces(live, &mut plan).await?;
        }
        match to {
            Destination::File(mut script) => plan.write(host, &self.config, &mut script).await?,
            Destination::Primary(primary) if primary.dry_run => {}
            Destination::Primary(primary) => {
                self.clean_up(primary.config).await?;
                let database = if part.table.is_some() { &part.database } else { "postgres" };
                plan.load(host, &self.config, &primary, database).await?;
            }
        }
        Ok(plan.report)
    }

    /// A table needs nothing, because it is loaded in one transaction.
    async fn clean_up(&self, primary: &Config) -> Result<(), EngineError> {
        Self::new(primary.clone())?.ask_in("postgres", &format!("DROP DATABASE IF EXISTS {STAGING} WITH (FORCE)")).await.map(drop)
    }
}

/// How a tool gets in.
pub(crate) fn way(config: &Config, name: &str, database: &str) -> (Vec<(String, String)>, FileContent) {
    let path = config.run_dir.join(name);
    let env = [
        ("PGHOST", "127.0.0.1".to_owned()),
        ("PGPORT", config.port.to_string()),
        ("PGUSER", "regent".to_owned()),
        ("PGDATABASE", database.to_owned()),
        ("PGPASSFILE", path.display().to_string()),
        ("PGOPTIONS", "-c statement_timeout=0 -c idle_session_timeout=0 -c default_transaction_read_only=off".to_owned()),
    ];
    let env = env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    (env, FileContent { path, text: settings::pass_line("regent", &config.admin_password) })
}

fn qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", identifier(schema), identifier(name))
}

/// The column `name` of each row.
async fn names(session: &mut Lease<'_>, sql: &str) -> Result<Vec<String>, EngineError> {
    Ok(session.rows(sql).await?.iter().map(|row| row.text("name").to_owned()).collect())
}

/// Refuses if the primary lacks one of `roles`.
async fn check_roles(live: Option<&Postgres>, mut roles: Vec<String>) -> Result<(), EngineError> {
    let Some(live) = live else { return Ok(()) };
    let known = live.ask_in("postgres", "SELECT rolname AS name FROM pg_roles").await?;
    roles.retain(|role| !known.contains(role));
    if roles.is_empty() {
        return Ok(());
    }
    Err(EngineError::new(
        DOING,
        Fault::Refused,
        format!("the cluster lacks these owners and grantees: {}; create them first", roles.join(", ")),
    ))
}

impl Postgres {
    /// Sessions in which no event trigger of the user's fires.
    fn quietly_in(&self, database: &str) -> Target {
        let target = compare::exact(self.control.target().clone()).in_database(database);
        target.with("statement_timeout", "0").with("lock_timeout", "30s").with("session_replication_role", "replica")
    }

    async fn ask_in(&self, database: &str, sql: &str) -> Result<Vec<String>, EngineError> {
        names(&mut self.quietly_in(database).connect(Call::new(DOING, SHORT)).await?, sql).await
    }

    async fn fit_tablespaces(&self, live: &Self, plan: &mut Plan) -> Result<(), EngineError> {
        let all = "SELECT spcname AS name FROM pg_tablespace";
        let known = live.ask_in("postgres", all).await?;
        for gone in self.ask_in(&plan.database, all).await?.iter().filter(|name| !known.contains(name)) {
            plan.options.push("--no-tablespaces".to_owned());
            plan.report
                .left_out
                .push(format!("tablespace {gone}: the cluster lacks it, so the copy lies in the default tablespace"));
        }
        Ok(())
    }
}
