//! Starts the copy of a database. Each attempt first cleans up after the previous one.
//!
//! ```text
//!   there: publication, fingerprint ─► here: an empty database, roles ─► pg_dump ─► definitions by their owners, guards
//!          ─► there: slots ─► here: subscription, which copies the rows
//! ```

use regent_core::logical::Note;
use regent_supervisor::protocol::Tool;

use super::super::as_owner::{Archive, LOADER, RestoreTarget, drop_roles};
use super::super::directory::run_tool;
use super::super::session::{Call, identifier};
use super::definitions::{self, IDENTIFIED, LOGGED};
use super::examine::DATABASES;
use super::{CONTROL, HOME, LONG, Logical, SHORT, guard, names, once, patient};
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// The definitions on their way, in the run directory.
const DUMP_FILE: &str = "move-in.dump";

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
        Box::pin(self.define(host, database)).await?;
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
        once(patient(self.here(HOME), LONG), Call::new("remove a copy", LONG), sql).await?;
        drop_roles(&self.here(HOME), Call::new("remove a copy", SHORT), &format!("^{LOADER}[0-9a-f]{{8}}$")).await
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
        let (there, call) = (self.there(database), Call::new("copy the schema", LONG * 3));
        let to = RestoreTarget { admin: patient(self.here(database), LONG), is_live: false };
        let (mut source, mut admin) = (there.connect(call).await?, to.admin.connect(call).await?);
        let file = self.config.run_dir.join(DUMP_FILE).display().to_string();
        let from = format!("--dbname={}", self.conninfo(database, &self.config.data_dir, &source.default_options().await?));
        let dump = ["--no-password", "--schema-only", "--format=custom", "--lock-wait-timeout=10000", "--file", &file, &from];
        let left_out = ["--no-publications", "--no-subscriptions", "--exclude-schema=regent_move_in*"];
        let args = dump.into_iter().chain(left_out).map(str::to_owned).collect();
        run_tool(host, "dump the schema", Tool::PgDump, args, Vec::new(), Vec::new(), LONG).await?;

        let mut archive = Archive::open((host, &self.config.run_dir), &mut admin, file, LONG).await?;
        archive.options.push("--no-tablespaces".to_owned());
        admin.run(&format!("{}; {}", self.marks(), guard::of_definitions(&self.name))).await?;
        archive.restore(&mut source, &to, &archive.toc.all()).await?;
        admin.run(&guard::of_rows(&self.name)).await
    }
}
