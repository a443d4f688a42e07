//! Starts the copy of a database. Each attempt first cleans up after the previous one.
//!
//! ```text
//!   there: publication, fingerprint ─► here: an empty database, roles ─► pg_dump ─► definitions and guards, in one transaction
//!          ─► there: slots ─► here: subscription, which copies the rows
//! ```

use std::path::Path;

use regent_core::logical::Note;
use regent_supervisor::protocol::{Job, Tool};

use super::super::directory::run_job;
use super::super::session::{Call, identifier, literal};
use super::definitions::{self, IDENTIFIED, LOGGED};
use super::examine::DATABASES;
use super::{CONTROL, HOME, LONG, Logical, SHORT, guard, names, once, patient};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::postgres::partial_restore::way;

/// The definitions on their way, in the run directory.
const DUMP_FILE: &str = "move-in.sql";

/// The database in which Regent's own sessions are cannot be dropped: it is made as `initdb` has left it.
const EMPTY_HOME: &str = "DO $$ DECLARE step text; BEGIN FOR step IN \
     SELECT format('DROP EVENT TRIGGER IF EXISTS %I', evtname) FROM pg_event_trigger \
     UNION ALL SELECT format('DROP EXTENSION IF EXISTS %I CASCADE', extname) FROM pg_extension WHERE extname <> 'plpgsql' \
     UNION ALL SELECT format('DROP SCHEMA IF EXISTS %I CASCADE', nspname) FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)' \
     LOOP EXECUTE step; END LOOP; END $$; \
     CREATE SCHEMA public AUTHORIZATION pg_database_owner; GRANT USAGE ON SCHEMA public TO PUBLIC; \
     COMMENT ON SCHEMA public IS 'standard public schema'";

// === impl Logical ===

impl Logical {
    /// Replaces a database that the `note` names as the move's, and whose last copy was given up. Returns the print of the definitions that it has then.
    ///
    /// # Errors
    /// What either server or a tool has said. A part may be left, here and there.
    pub async fn copy(&self, host: &dyn Host, note: &Note, database: &str) -> Result<String, EngineError> {
        self.remove(database).await?;
        let print = self.publish(database).await?;
        self.create(database).await?;
        self.mirror_accounts(note, Some(database), Call::new("copy the roles", SHORT)).await?;
        self.define(host, database).await?;
        self.subscribe(database).await?;
        Ok(print)
    }

    /// Removes a database that is the move's, and has no subscription.
    ///
    /// # Errors
    /// It is still there.
    pub async fn remove(&self, database: &str) -> Result<(), EngineError> {
        let drop = format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", identifier(database));
        let sql = if database == HOME { EMPTY_HOME } else { &drop };
        once(patient(self.here(HOME), LONG), Call::new("remove a copy", LONG), sql).await.map(|_| ())
    }

    fn marks(&self) -> String {
        format!("CREATE SCHEMA {0}; CREATE TABLE {0}.marks (number bigint PRIMARY KEY)", self.name)
    }

    async fn publish(&self, database: &str) -> Result<String, EngineError> {
        let (target, call) = (self.there(database), Call::new("publish the source server's tables", SHORT));
        let mut session = target.connect(call).await?;
        let mut tables = names(&mut session, &definitions::named(&format!("{LOGGED} AND {IDENTIFIED}"))).await?;
        tables.push(format!("{}.marks", self.name));
        session
            .run(&format!("{}; CREATE PUBLICATION {} FOR TABLE ONLY {}", self.marks(), self.name, tables.join(", ONLY ")))
            .await?;
        let row = session.row(&definitions::print(&self.name)).await?;
        match row.optional("left_out") {
            Some(table) => Err(call.error(Fault::Refused, format!("the table {table} was created or altered concurrently"))),
            None => Ok(row.text("print").to_owned()),
        }
    }

    async fn create(&self, database: &str) -> Result<(), EngineError> {
        let call = Call::new("create the database", SHORT);
        let theirs = once(self.there(CONTROL), call, DATABASES).await?;
        let Some(row) = theirs.iter().find(|row| row.text("name") == database && database != HOME) else { return Ok(()) };
        let create = format!("CREATE DATABASE {} TEMPLATE template0 {}", identifier(database), row.text("locale"));
        once(self.here(HOME), call, &create).await.map(|_| ())
    }

    async fn define(&self, host: &dyn Host, database: &str) -> Result<(), EngineError> {
        let file = self.config.run_dir.join(DUMP_FILE);
        let job = |tool, args: &[&str], (env, secrets), stdin: Option<&Path>| Job::Tool {
            tool,
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            env,
            secrets,
            stdin: stdin.map(Path::to_owned),
            stdout: stdin.is_none().then(|| file.clone()),
            timeout_ms: LONG.as_secs() * 1000,
        };
        let source = format!("--dbname={}", self.conninfo(database, &self.config.data_dir));
        let left_out = ["--no-publications", "--no-subscriptions", "--no-tablespaces", "--exclude-schema=regent_move_in*"];
        let dump = [&["--no-password", "--schema-only", "--lock-wait-timeout=10000", &source][..], &left_out].concat();
        run_job(host, "dump the schema", job(Tool::PgDump, &dump, (Vec::new(), Vec::new()), None), LONG + SHORT).await?;

        let first = "--command=SET session_replication_role = replica";
        let last = format!("--command=SET search_path = pg_catalog; {}; {}", self.marks(), guard::statements(&self.name));
        let load =
            ["--no-password", "--no-psqlrc", "--quiet", "--output=/dev/null", "--set=ON_ERROR_STOP=1", "--single-transaction"];
        let load = [&load[..], &[first, "--file=-", &last]].concat();
        let (env, secret) = way(&self.config, "move-in.pgpass", database);
        run_job(host, "load the schema", job(Tool::Psql, &load, (env, vec![secret]), Some(&file)), LONG + SHORT).await.map(|_| ())
    }

    async fn subscribe(&self, database: &str) -> Result<(), EngineError> {
        let slot = literal(&self.make_slots(database).await?);
        let here = self.here(database);
        let mut session = here.connect(Call::new("subscribe to the source server", SHORT)).await?;
        // People's checks and triggers run as the tables' owners where that can be: not where policies or rights keep those out.
        let keeps_out = definitions::named(
            "c.relkind = 'r' AND (c.relforcerowsecurity OR EXISTS (SELECT FROM unnest('{SELECT,INSERT,UPDATE,DELETE,TRUNCATE}'::text[]) may \
             WHERE NOT has_table_privilege(c.relowner, c.oid, may)))",
        );
        let as_regent = session.major() >= Some(16) && !session.rows(&keeps_out).await?.is_empty();
        let as_regent = if as_regent { ", run_as_owner = true" } else { "" };
        // After an error it would begin again ten times a second.
        let options = format!(
            "slot_name = {slot}, create_slot = false, synchronous_commit = off, streaming = off, disable_on_error = true"
        );
        // It goes to all members, whose servers each run in a data directory of their own.
        let (name, conninfo) = (&self.name, literal(&self.conninfo(database, Path::new(""))));
        session
            .run(&format!("CREATE SUBSCRIPTION {name} CONNECTION {conninfo} PUBLICATION {name} WITH ({options}{as_regent})"))
            .await
    }
}
