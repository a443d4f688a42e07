//! The two replication slots per database on the source server.
//!
//! A subscription applies transactions serially. If each waited for a replica, it would never catch up with a busy source. So it
//! commits asynchronously and confirms changes that a failover may lose, which the source would then silently skip. Hence:
//!
//! ```text
//!   NAME_<oid>        read by the subscription; recreated, as a copy of the other, for each run of the own server
//!   NAME_<oid>_kept   read by nobody; moved on to where the subscription was before a commit that replicas have acknowledged
//! ```
//!
//! The local server cannot log in to the source until the first slot is recreated, because each start removes its password file.

use std::path::Path;

use regent_core::MemberId;
use regent_core::logical::Note;
use regent_supervisor::protocol::FileContent;

use super::super::session::{Call, Lease, literal};
use super::shut::see_same;
use super::{CONTROL, HOME, LONG, LOOK, Logical, PASS_FILE, SHORT, once, patient, settings};
use crate::error::EngineError;
use crate::host::Host;
use crate::replication_tls;

/// Ends the name of the second.
pub(super) const KEPT: &str = "_kept";

// === impl Logical ===

impl Logical {
    /// Lets the own server log in there, and go on from what it holds. Does nothing where it can already.
    ///
    /// # Errors
    /// One of the servers cannot be asked; nothing follows then.
    pub async fn connect(&self, host: &dyn Host, note: &Note) -> Result<(), EngineError> {
        let call = Call::new("resume from the cluster's position", SHORT);
        let lent = self
            .here(HOME)
            .connect(call)
            .await?
            .row(&format!("SELECT pg_read_file('{PASS_FILE}', 0, 65536, true) AS line"))
            .await?;
        let line = settings::pass_line(&self.place.login, &self.place.password);
        if lent.optional("line") == Some(&line) {
            return Ok(());
        }
        if lent.optional("line").is_none() {
            see_same(&mut self.there(CONTROL).connect(call).await?, note).await?;
            for (database, print) in &note.copies {
                if print.is_some() { self.rewind(database, true).await? } else { self.unsubscribe(database).await? }
            }
        }
        let anchors = self.config.wire.anchors(MemberId::OUTSIDE);
        let anchors =
            anchors.map(|text| FileContent { path: replication_tls::anchors_path(Path::new(""), MemberId::OUTSIDE), text });
        let files = anchors.into_iter().chain([settings::file(PASS_FILE, line)]).collect();
        replication_tls::write(host, files)
            .await
            .map_err(|error| EngineError { doing: "write the source server's password", ..error })
    }

    /// Lets the old server forget what no failover can lose.
    ///
    /// # Errors
    /// It keeps more of its log until the next time.
    pub async fn confirm(&self) -> Result<(), EngineError> {
        let (target, call) = (self.here(HOME), Call::new("confirm the cluster's position to the source server", LONG));
        let mut here = target.connect(call).await?;
        let applied = here.rows(&self.applied()).await?;
        here.run("SELECT pg_logical_emit_message(true, 'regent', 'confirm')").await?;
        for (database, lsn) in applied.iter().filter_map(|row| Some((row.text("name"), literal(row.optional("lsn")?)))) {
            let advance = format!(
                "SELECT pg_replication_slot_advance(slot_name, {lsn}) FROM pg_replication_slots WHERE slot_name = {} || '{KEPT}' \
                 AND confirmed_flush_lsn < {lsn}",
                self.slot()
            );
            once(patient(self.there(database), LONG), call, &advance).await?;
        }
        Ok(())
    }

    /// Returns the name of the first, once the transactions have ended that run there.
    pub(super) async fn make_slots(&self, database: &str) -> Result<String, EngineError> {
        let target = patient(self.there(database), LONG);
        let mut there = target.connect(Call::new("wait for running transactions on the source", LONG)).await?;
        there.run(&format!("SELECT pg_create_logical_replication_slot({} || '{KEPT}', 'pgoutput')", self.slot())).await?;
        Ok(there.row(&self.copy_kept()).await?.text("name").to_owned())
    }

    /// What the subscription has not confirmed, bytes; none unless both slots are good.
    pub(super) async fn behind(&self, there: &mut Lease<'_>) -> Result<Option<u64>, EngineError> {
        let sql = format!(
            "SELECT greatest(pg_current_wal_flush_lsn() - max(confirmed_flush_lsn), 0)::text AS behind FROM pg_replication_slots \
             WHERE slot_name IN ({0}, {0} || '{KEPT}') AND wal_status <> 'lost' HAVING count(*) = 2",
            self.slot()
        );
        Ok(there.rows(&sql).await?.first().and_then(|row| row.parse("behind")))
    }

    /// Lets a subscription go on that has stopped. Somebody may have read from its slot meanwhile.
    ///
    /// # Errors
    /// It stands still.
    pub async fn resume(&self, database: &str) -> Result<(), EngineError> {
        self.rewind(database, false).await?;
        let enable = format!("ALTER SUBSCRIPTION {} ENABLE", self.name);
        once(self.here(database), Call::new("resume a subscription", SHORT), &enable).await.map(|_| ())
    }

    /// Where the first slot cannot be made anew there is none afterwards, and the copy is given up.
    async fn rewind(&self, database: &str, is_new_run: bool) -> Result<(), EngineError> {
        let call = Call::new("resume from the cluster's position", SHORT);
        let exists = format!("SELECT FROM pg_database WHERE datname = {}", literal(database));
        if once(self.there(CONTROL), call, &exists).await?.is_empty() {
            return Ok(());
        }
        let target = self.there(database);
        let mut there = target.connect(call).await?;
        drop_slots(&mut there, &format!("slot_name = {}", self.slot())).await?;
        let applied = once(self.here(HOME), call, &self.applied()).await?;
        let Some(applied) = applied.iter().find(|row| row.text("name") == database) else { return Ok(()) };
        // A table that catches up after its first copy has a slot of its own, and no second one.
        let catches_up = "SELECT FROM pg_subscription_rel WHERE srsubstate = 'f'";
        if is_new_run && !once(self.here(database), call, catches_up).await?.is_empty() {
            return Ok(());
        }
        // People move slots on to make room.
        let is_ours =
            applied.optional("lsn").map(|lsn| format!("AND confirmed_flush_lsn <= {}", literal(lsn))).unwrap_or_default();
        there.run(&format!("{} {is_ours}", self.copy_kept())).await
    }

    /// A query for the `lsn` of the old server's up to which each database, by its `name`, has everything; NULL before its first change.
    fn applied(&self) -> String {
        format!(
            "SELECT datname::text AS name, pg_replication_origin_progress('pg_' || s.oid, false)::text AS lsn FROM pg_subscription s \
             JOIN pg_database d ON d.oid = subdbid WHERE subname = '{}'",
            self.name
        )
    }

    fn copy_kept(&self) -> String {
        format!(
            "SELECT (pg_copy_logical_replication_slot(slot_name, {0})).slot_name::text AS name FROM pg_replication_slots \
             WHERE slot_name = {0} || '{KEPT}' AND wal_status <> 'lost'",
            self.slot()
        )
    }

    /// An expression for the name of the first, in a session of its database.
    fn slot(&self) -> String {
        format!("(SELECT '{}_' || oid FROM pg_database WHERE datname = current_database())", self.name)
    }
}

/// Those that fulfil `which`, whoever reads them.
pub(super) async fn drop_slots(there: &mut Lease<'_>, which: &str) -> Result<(), EngineError> {
    let those = format!("FROM pg_replication_slots WHERE {which}");
    while !there.rows(&format!("SELECT pg_terminate_backend(active_pid) {those} AND active")).await?.is_empty() {
        there.call().pause(LOOK, "the cluster's replication streams to end").await?;
    }
    there.run(&format!("SELECT pg_drop_replication_slot(slot_name) {those}")).await
}
