//! [`Parts`] for PostgreSQL: `pg_dump` and `psql`.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::{Job, Tool};

use super::{Parts, job};
use crate::error::EngineError;
use crate::partial_restore::{Part, already_exists, not_found};
use crate::postgres::Postgres;
use crate::postgres::partial_restore::tool_login;
use crate::postgres::session::{Call, identifier, literal};
use crate::traits::*;
use crate::types::SyncRule;

#[async_trait]
impl Parts for Postgres {
    async fn take_out(&self, part: &Part, into: &str, to: &Path, deadline: Duration) -> Result<Job, EngineError> {
        self.promote(&SyncRule::none(), deadline).await?;
        let call = Call::new("extract it from the backup", deadline);
        let mut args = ["--no-password", "--no-publications", "--no-subscriptions"].map(str::to_owned).to_vec();
        let databases = self.names("SELECT datname::text AS name FROM pg_database WHERE datallowconn", None, call).await?;
        if !databases.contains(&part.database) {
            return Err(not_found(call.action, &Part { table: None, schema: String::new(), ..part.clone() }, &databases));
        }
        let database = match &part.table {
            None => {
                args.push("--create".to_owned());
                if into != part.database {
                    let rename = format!("ALTER DATABASE {} RENAME TO {}", identifier(&part.database), identifier(into));
                    // Connect to `template1`, because a database cannot be renamed while it has sessions.
                    self.control.target().clone().in_database("template1").connect(call).await?.run(&rename).await?;
                }
                into
            }
            Some(table) => {
                args.extend(self.isolate_table(part, table, into, call).await?);
                &part.database
            }
        };
        let (env, secret) = tool_login(&self.config, "part-out.pgpass", database);
        Ok(job(Tool::PgDump, args, env, secret, (None, Some(to))))
    }

    async fn put_in(&self, part: &Part, into: &str, from: &Path, deadline: Duration) -> Result<Job, EngineError> {
        let call = Call::new("load it into the cluster", deadline);
        let mut args = ["--no-password", "--no-psqlrc", "--quiet", "--output=/dev/null", "--set=ON_ERROR_STOP=1"]
            .map(str::to_owned)
            .to_vec();
        let databases = self.names("SELECT datname::text AS name FROM pg_database", None, call).await?;
        let database = match &part.table {
            None if databases.iter().any(|name| name == into) => {
                return Err(already_exists(call.action, &format!("a database {into}")));
            }
            None => "postgres",
            Some(table) => {
                if !databases.contains(&part.database) {
                    let reason =
                        format!("there is no database {} here: restore the whole database with --only {0}", part.database);
                    return Err(call.error(crate::Fault::Refused, reason));
                }
                let (query, object) = if into == part.schema {
                    let name = literal(&format!("{}.{}", identifier(into), identifier(table)));
                    (format!("SELECT 'there' AS name WHERE to_regclass({name}) IS NOT NULL"), format!("a table {part}"))
                } else {
                    let name = literal(into);
                    (format!("SELECT nspname::text AS name FROM pg_namespace WHERE nspname = {name}"), format!("a schema {into}"))
                };
                if !self.names(&query, Some(&part.database), call).await?.is_empty() {
                    return Err(already_exists(call.action, &object));
                }
                args.push("--single-transaction".to_owned());
                &part.database
            }
        };
        let (env, secret) = tool_login(&self.config, "part-in.pgpass", database);
        Ok(job(Tool::Psql, args, env, secret, (Some(from), None)))
    }

    async fn size(&self, part: &Part, deadline: Duration) -> Result<u64, EngineError> {
        let call = Call::new("measure it", deadline);
        let size = match &part.table {
            None => format!("SELECT pg_database_size({})::text AS name", literal(&part.database)),
            Some(table) => {
                let name = literal(&format!("{}.{}", identifier(&part.schema), identifier(table)));
                format!(
                    "SELECT sum(pg_total_relation_size(relid))::text AS name \
                     FROM (SELECT {name}::regclass AS relid UNION SELECT relid FROM pg_partition_tree({name})) all_of_it"
                )
            }
        };
        let database = part.table.as_ref().map(|_| part.database.as_str());
        Ok(self.names(&size, database, call).await?.first().and_then(|size| size.parse().ok()).unwrap_or(0))
    }

    /// Drops the database after a failed load. A table loads in one transaction, so it needs no cleanup. No grants are needed,
    /// because the dump includes the privileges.
    async fn settle(&self, part: &Part, into: &str, succeeded: bool, deadline: Duration) -> Result<(), EngineError> {
        if succeeded || part.table.is_some() {
            return Ok(());
        }
        let call = Call::new("remove the incomplete restore", deadline);
        let target = self.control.target().clone().with_setting("statement_timeout", "0");
        target.connect(call).await?.run(&format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", identifier(into))).await
    }
}

impl Postgres {
    async fn names(&self, sql: &str, database: Option<&str>, call: Call) -> Result<Vec<String>, EngineError> {
        let target = self.control.target().clone();
        let target = if let Some(database) = database { target.in_database(database) } else { target };
        let rows = target.connect(call).await?.rows(sql).await?;
        Ok(rows.iter().map(|row| row.text("name").to_owned()).collect())
    }

    /// Moves a table with its indexes, sequences and partitions to its own schema, and drops its foreign keys and triggers.
    /// Returns the `pg_dump` arguments that select it.
    async fn isolate_table(&self, part: &Part, table: &str, into: &str, call: Call) -> Result<Vec<String>, EngineError> {
        let name = format!("{}.{}", identifier(&part.schema), identifier(table));
        let tables = format!(
            "SELECT relname::text AS name FROM pg_class WHERE relnamespace = to_regnamespace({}) AND relkind IN ('r', 'p') ORDER BY 1",
            literal(&identifier(&part.schema))
        );
        let existing = self.names(&tables, Some(&part.database), call).await?;
        if !existing.iter().any(|other| other == table) {
            return Err(not_found(call.action, part, &existing));
        }
        let (parent, schema) = (literal(&name), identifier(into));
        let tree = format!("(SELECT {parent}::regclass AS relid UNION SELECT relid FROM pg_partition_tree({parent}))");
        if into == part.schema {
            // The whole table, and each of its partitions.
            let tables = format!(
                "SELECT format('--table=%I.%I', n.nspname, c.relname) AS name FROM pg_class c \
                 JOIN pg_namespace n ON n.oid = c.relnamespace JOIN {tree} t ON t.relid = c.oid"
            );
            return self.names(&tables, Some(&part.database), call).await;
        }
        // Each result row is a statement.
        let steps = format!(
            "SELECT name FROM (SELECT 1 AS step, format('ALTER TABLE %s DROP CONSTRAINT %I', c.conrelid::regclass, c.conname) AS name FROM pg_constraint c \
             JOIN {tree} t ON t.relid = c.conrelid WHERE c.contype = 'f' AND c.conparentid = 0 \
             UNION ALL SELECT 2, format('DROP TRIGGER %I ON %s', g.tgname, g.tgrelid::regclass) FROM pg_trigger g \
             JOIN {tree} t ON t.relid = g.tgrelid WHERE NOT g.tgisinternal AND g.tgparentid = 0 \
             UNION ALL SELECT 3, format('ALTER TABLE %s SET SCHEMA {}', relid) FROM {tree} t) steps ORDER BY step",
            schema.replace('%', "%%").replace('\'', "''")
        );
        let steps = self.names(&steps, Some(&part.database), call).await?;
        let owner = format!("SELECT relowner::regrole::text AS name FROM pg_class WHERE oid = {parent}::regclass");
        let owner = self.names(&owner, Some(&part.database), call).await?.pop().unwrap_or_else(|| "regent".to_owned());
        let batch = format!(
            "BEGIN; CREATE SCHEMA {schema} AUTHORIZATION {owner}; GRANT USAGE ON SCHEMA {schema} TO PUBLIC; {}; COMMIT",
            steps.join("; ")
        );
        let target = self.control.target().clone().in_database(&part.database);
        target.connect(call).await?.run(&batch).await?;
        Ok(vec![format!("--schema={schema}")])
    }
}
