//! Starts the copy of a database. Each attempt first cleans up after the previous one.
//!
//! ```text
//!   source: publication, fingerprint ─► local: an empty database, roles ─► pg_dump ─► schema restored as its owners, writes blocked
//!           ─► source: slots ─► local: subscription, which copies the rows
//! ```

use regent_core::logical::MigrationRecord;
use regent_supervisor::protocol::Tool;

use super::super::as_owner::{Archive, LOADER_PREFIX, RestoreTarget, drop_roles};
use super::super::directory::run_tool;
use super::super::session::{Call, identifier};
use super::definitions::{self, HAS_REPLICA_IDENTITY, IS_LOGGED_TABLE};
use super::examine::DATABASES;
use super::{
    CONTROL_DB, DEFAULT_DB, LONG_TIMEOUT, LogicalMigration, SHORT_TIMEOUT, query_names, query_once, with_timeout, write_guard,
};
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// The schema dump, in the run directory.
const DUMP_FILE: &str = "move-in.dump";

/// Resets the `postgres` database to its state after `initdb`. It cannot be dropped, because Regent's sessions use it.
const RESET_DEFAULT_DB: &str = "DO $$ DECLARE step text; BEGIN FOR step IN \
     SELECT format('DROP EVENT TRIGGER IF EXISTS %I', evtname) FROM pg_event_trigger \
     UNION ALL SELECT format('DROP EXTENSION IF EXISTS %I CASCADE', extname) FROM pg_extension WHERE extname <> 'plpgsql' \
     UNION ALL SELECT format('DROP SCHEMA IF EXISTS %I CASCADE', nspname) FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)' \
     LOOP EXECUTE step; END LOOP; END $$; \
     CREATE SCHEMA public AUTHORIZATION pg_database_owner; GRANT USAGE ON SCHEMA public TO PUBLIC; \
     COMMENT ON SCHEMA public IS 'standard public schema'";

impl LogicalMigration {
    /// Drops and recreates a migrated database, and subscribes it. Any earlier copy must be abandoned first. Returns the schema
    /// fingerprint of the source database.
    ///
    /// # Errors
    /// A server or tool failed. Partial results may remain on both servers.
    pub async fn copy(&self, host: &dyn Host, state: &MigrationRecord, database: &str) -> Result<String, EngineError> {
        self.remove(database).await?;
        let fingerprint = self.publish(database).await?;
        self.create_database(database).await?;
        self.mirror_accounts(state, Some(database), Call::new("copy the roles", SHORT_TIMEOUT)).await?;
        Box::pin(self.copy_schema(host, database)).await?;
        self.subscribe(database).await?;
        Ok(fingerprint)
    }

    /// Drops a migrated database that has no subscription.
    pub async fn remove(&self, database: &str) -> Result<(), EngineError> {
        let drop = format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", identifier(database));
        let sql = if database == DEFAULT_DB { RESET_DEFAULT_DB } else { &drop };
        query_once(with_timeout(self.local(DEFAULT_DB), LONG_TIMEOUT), Call::new("remove a copy", LONG_TIMEOUT), sql).await?;
        drop_roles(&self.local(DEFAULT_DB), Call::new("remove a copy", SHORT_TIMEOUT), &format!("^{LOADER_PREFIX}[0-9a-f]{{8}}$"))
            .await
    }

    /// SQL that creates the table of marker rows, which the agent inserts on the source to track replication progress.
    fn create_marker_table_sql(&self) -> String {
        format!("CREATE SCHEMA {0}; CREATE TABLE {0}.marks (number bigint PRIMARY KEY)", self.name)
    }

    async fn publish(&self, database: &str) -> Result<String, EngineError> {
        let (target, call) = (self.source(database), Call::new("publish the source server's tables", SHORT_TIMEOUT));
        let mut session = target.connect(call).await?;
        let mut tables =
            query_names(&mut session, &definitions::names_sql(&format!("{IS_LOGGED_TABLE} AND {HAS_REPLICA_IDENTITY}"))).await?;
        tables.push(format!("{}.marks", self.name));
        session
            .run(&format!(
                "{}; CREATE PUBLICATION {} FOR TABLE ONLY {}",
                self.create_marker_table_sql(),
                self.name,
                tables.join(", ONLY ")
            ))
            .await?;
        let row = session.row(&definitions::fingerprint_sql(&self.name)).await?;
        match row.optional("left_out") {
            Some(table) => Err(call.error(Fault::Refused, format!("the table {table} was created or altered concurrently"))),
            None => Ok(row.text("print").to_owned()),
        }
    }

    async fn create_database(&self, database: &str) -> Result<(), EngineError> {
        let call = Call::new("create the database", SHORT_TIMEOUT);
        let databases = query_once(self.source(CONTROL_DB), call, DATABASES).await?;
        let Some(row) = databases.iter().find(|row| row.text("name") == database && database != DEFAULT_DB) else {
            return Ok(());
        };
        let create = format!("CREATE DATABASE {} TEMPLATE template0 {}", identifier(database), row.text("locale"));
        query_once(self.local(DEFAULT_DB), call, &create).await.map(|_| ())
    }

    async fn copy_schema(&self, host: &dyn Host, database: &str) -> Result<(), EngineError> {
        let (remote, call) = (self.source(database), Call::new("copy the schema", LONG_TIMEOUT * 3));
        let to = RestoreTarget { admin: with_timeout(self.local(database), LONG_TIMEOUT), is_live: false };
        let (mut source, mut admin) = (remote.connect(call).await?, to.admin.connect(call).await?);
        let file = self.config.run_dir.join(DUMP_FILE).display().to_string();
        let from = format!("--dbname={}", self.conninfo(database, &self.config.data_dir, &source.default_options().await?));
        let dump = ["--no-password", "--schema-only", "--format=custom", "--lock-wait-timeout=10000", "--file", &file, &from];
        let exclusions = ["--no-publications", "--no-subscriptions", "--exclude-schema=regent_move_in*"];
        let args = dump.into_iter().chain(exclusions).map(str::to_owned).collect();
        run_tool(host, "dump the schema", Tool::PgDump, args, Vec::new(), Vec::new(), LONG_TIMEOUT).await?;

        let mut archive = Archive::open((host, &self.config.run_dir), &mut admin, file, LONG_TIMEOUT).await?;
        archive.options.push("--no-tablespaces".to_owned());
        admin.run(&format!("{}; {}", self.create_marker_table_sql(), write_guard::block_ddl_sql(&self.name))).await?;
        archive.restore(&mut source, &to, &archive.toc.all()).await?;
        admin.run(&write_guard::block_writes_sql(&self.name)).await
    }
}
