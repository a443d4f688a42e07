//! Logical replication slots for CDC that survive a change of primary (PostgreSQL 17 and later).
//!
//! ```text
//!   primary   the user's slots, made with `failover` ◄── a consumer gets a change once as many members have it as a commit waits for
//!             one slot for the stream of each member: regent_m2, regent_m3      (`synchronized_standby_slots`)
//!   replica   its server copies the user's slots (`sync_replication_slots`): promoted, it has them
//! ```
//!
//! These settings are stored with the upstream ([`super::settings`]): a start has neither, and a promotion finds both the slots
//! and the members there. A member's slot retains no more WAL than the server would without it ([`super::streams`]). A consumer's
//! slot is limited by free disk space.

use std::time::Duration;

use regent_core::MemberId;
use regent_core::capture::{Capture, Slot};
use regent_supervisor::protocol::Start;
use tokio::time::Instant;

use super::Postgres;
use super::session::{Call, Lease, literal};
use super::streams::ABSENT;
use crate::error::{EngineError, Fault};
use crate::types::SyncRule;

/// The first version whose replicas copy people's slots.
pub(super) const SURVIVE_SINCE: u32 = 17;

/// People are told of a reader that is away when so much is kept for it, bytes, or a quarter of the room.
const WORTH_SAYING: u64 = 1 << 30;

/// What a slot keeps, bytes.
pub(super) const KEPT: &str = "pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END, restart_lsn)";

/// An orderly stop waits no longer for the end of readers' streams before it begins.
const DISMISS: Duration = Duration::from_secs(1);

/// What the server says that does not start because people have made such slots.
const HAS_SLOTS: [&str; 2] = ["logical replication slot", "exists, but"];

/// What a server tells of its readers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes {
    /// For others.
    pub capture: Capture,
    /// One that is away costs room.
    pub trouble: Option<EngineError>,
    /// What people should know of their slots.
    pub warnings: Vec<String>,
}

/// What is known of it in this run of the server.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The cluster wants it.
    wanted: bool,
    /// People's slots keep the server from starting without.
    needed: bool,
    /// The server writes what readers need, whoever wanted it: there may be some.
    logical: bool,
    /// In an earlier run it was a primary, and has not followed since.
    pub(super) served: bool,
    /// Who may acknowledge, and how many must.
    pub(super) rule: Option<SyncRule>,
    /// Whom readers wait for, where it is known.
    pub(super) waited: Option<Vec<MemberId>>,
    pub(super) tended: Option<Instant>,
    /// No member has a slot, and nobody wants any.
    pub(super) is_clean: bool,
    /// Replicas that were too slow: they have no slot until the WAL that it kept is gone.
    pub(super) let_go: Vec<MemberId>,
    /// Free on the fullest volume of a replica, bytes.
    replicas_room: Option<u64>,
}

// === impl Memory ===

impl Memory {
    /// The server starts anew.
    pub(super) fn begin(&mut self) {
        *self = Self { wanted: self.wanted, needed: self.needed, served: self.served, ..Self::default() };
    }

    pub(super) fn want(&mut self, wanted: bool) {
        self.wanted = wanted;
    }

    pub(super) fn note_served(&mut self) {
        self.served = true;
    }

    pub(super) fn note_replicas_room(&mut self, free_bytes: Option<u64>) {
        self.replicas_room = free_bytes;
    }

    pub(super) fn note_rule(&mut self, rule: &SyncRule) {
        self.rule = Some(rule.clone());
    }

    pub(super) fn heed(&mut self, last_words: &str) {
        if last_words.lines().any(|line| line.contains("FATAL: ") && HAS_SLOTS.iter().all(|part| line.contains(part))) {
            tracing::warn!("the data directory has CDC slots: starting the server with settings for them");
            self.needed = true;
        }
    }
}

// === impl Postgres ===

impl Postgres {
    /// Whether the server is started for readers.
    pub(super) fn has_readers(&self) -> bool {
        let changes = &self.memory().changes;
        changes.wanted || changes.needed
    }

    /// Whether slots survive. What one server alone needs says nothing of the others.
    pub(super) fn keeps_slots(&self) -> bool {
        let memory = self.memory();
        memory.major >= SURVIVE_SINCE && memory.changes.wanted
    }

    /// Has a start write what readers need. Of a setting that is there twice the last one counts; what is to be changed while the server
    /// runs must not be there at all.
    pub(super) fn write_changes(&self, start: &mut Start) {
        if !self.has_readers() {
            return;
        }
        let mut more = vec!["wal_level=logical"];
        // What people say of it would count, and not what a follower is told ([`Postgres::feedback`]).
        let is_said = self.config.server_settings.iter().any(|(name, _)| name.eq_ignore_ascii_case("hot_standby_feedback"));
        if self.major() >= SURVIVE_SINCE {
            let is_dynamic = |arg: &String| arg.starts_with("primary_slot_name=") || arg.starts_with("sync_replication_slots=");
            while let Some(at) = start.args.iter().position(is_dynamic) {
                start.args.drain(at - 1..=at);
            }
            more.extend(is_said.then_some("hot_standby_feedback=on"));
        }
        start.args.extend(more.into_iter().flat_map(|setting| ["-c".to_owned(), setting.to_owned()]));
    }

    /// Whether a replica tells `source` which rows are still looked at here; `None`: as people have set it. Else rows go that a reader's slot
    /// needs. A server outside would keep them for reports that it knows nothing of.
    pub(super) fn feedback(&self, source: MemberId) -> Option<&'static str> {
        match source.is_outside() {
            true => Some("off"),
            false => (self.has_readers() && self.major() >= SURVIVE_SINCE).then_some("on"),
        }
    }

    /// Ends the streams of readers: an orderly stop would wait until they have read, and confirmed, everything. By a connection of its own,
    /// for the stop waits for no other call.
    pub(super) async fn dismiss_readers(&self, deadline: Duration) {
        if !self.has_readers() && !self.memory().changes.logical {
            return;
        }
        let call = Call::new("disconnect CDC consumers", DISMISS.min(deadline / 2));
        let sql = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active AND slot_type = 'logical'";
        let sent = async { self.control.target().connect(call).await?.run(sql).await };
        if let Err(error) = sent.await {
            tracing::warn!(%error, "the shutdown may wait for CDC consumers");
        }
    }

    pub(super) async fn changes_now(&self, call: Call) -> Result<Changes, EngineError> {
        let mut session = self.status.lock(call).await?;
        self.note_major(&mut session);
        // A replica's server keeps its copies of the primary's in order by itself.
        let (survives, copy) = match self.major() >= SURVIVE_SINCE {
            true => ("failover::text", "(synced AND pg_is_in_recovery())"),
            false => ("'false'", "false"),
        };
        let sql = format!(
            "SELECT current_setting('wal_level') AS level, (SELECT count(*) FROM pg_replication_slots WHERE {copy} \
             AND NOT temporary AND wal_status <> 'lost')::text AS copies, \
             (NOT pg_is_in_recovery() OR EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'))::text AS attached, s.* FROM (VALUES (1)) one LEFT JOIN (SELECT slot_name::text AS name, \
             active::text AS active, greatest({KEPT}, 0)::bigint::text AS kept, {survives} AS survives FROM pg_replication_slots \
             WHERE slot_type = 'logical' AND NOT temporary AND NOT {copy}) s ON true ORDER BY name"
        );
        let rows = session.often(&sql).await?;
        let Some(first) = rows.first() else { return Err(call.error(Fault::Server, "the server returned no row")) };
        let (logical, attached) = (first.text("level") == "logical", first.flag("attached"));
        let capture = Capture { logical, attached, copies: first.parse("copies").unwrap_or(0), slots: Vec::new() };
        let mut found = Changes { capture, ..Changes::default() };
        let (wanted, room, replicas_room) = {
            let mut memory = self.memory();
            memory.changes.logical = logical;
            (memory.changes.wanted, memory.room, memory.changes.replicas_room)
        };
        if found.capture.copies > 0 && !wanted {
            found.warnings.push(
                "it retains WAL for synchronized CDC slots, but change_data_capture is off: switch it on until they are dropped"
                    .to_owned(),
            );
        }
        if self.has_readers() && self.major() < SURVIVE_SINCE {
            let version = self.major();
            found.warnings.push(format!(
                "CDC slots do not survive a failover on PostgreSQL {version}: that needs {SURVIVE_SINCE} or later"
            ));
        }
        for row in rows.iter().filter(|row| row.optional("name").is_some()) {
            let slot = Slot {
                name: row.text("name").to_owned(),
                active: row.flag("active"),
                kept_bytes: row.parse("kept").unwrap_or(0),
                survives: row.flag("survives"),
            };
            if most(&slot, room, replicas_room).is_some_and(|most| slot.kept_bytes > most) {
                give_up(&mut session, &slot).await;
            } else if !slot.active && slot.kept_bytes > room.map_or(WORTH_SAYING, |room| WORTH_SAYING.min(room / 4)) {
                let (name, kept) = (&slot.name, slot.kept_bytes >> 20);
                let words = || format!("slot {name} retains {kept} MiB of WAL, and has no active consumer");
                found.trouble.get_or_insert_with(|| call.error(Fault::Reader, words()));
            }
            if self.keeps_slots() && !slot.survives {
                let name = &slot.name;
                found.warnings.push(format!("slot {name} will not survive a failover: recreate it with failover => true"));
            }
            found.capture.slots.push(slot);
        }
        Ok(found)
    }
}

/// What may be kept for it, bytes: no more than there is left, or the database would stand still. Replicas keep the same for their copies.
fn most(slot: &Slot, room: Option<u64>, replicas_room: Option<u64>) -> Option<u64> {
    // So much is kept there anyway.
    let replicas_room = replicas_room.filter(|_| slot.survives).map(|room| room.max(ABSENT));
    room.into_iter().chain(replicas_room).min()
}

/// More is kept for it than there is left.
async fn give_up(session: &mut Lease<'_>, slot: &Slot) {
    let name = literal(&slot.name);
    let end =
        format!("SELECT pg_terminate_backend(active_pid, 1000) FROM pg_replication_slots WHERE active AND slot_name = {name}");
    let drop = format!("SELECT pg_drop_replication_slot({name})");
    let (slot, kept) = (&slot.name, slot.kept_bytes);
    tracing::error!(slot, kept, "dropping a CDC consumer: the WAL retained for it would fill this volume");
    for sql in [end, drop] {
        if let Err(error) = session.run(&sql).await {
            tracing::warn!(%error, slot, "its slot will be dropped at the next check");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;
    use crate::traits::*;

    #[test]
    fn a_slot_that_is_copied_keeps_no_more_than_the_fullest_replica_has_room_for() {
        let copied = Slot { survives: true, ..Slot::default() };
        assert_eq!(most(&copied, Some(9 * ABSENT), Some(2 * ABSENT)), Some(2 * ABSENT));
        assert_eq!(most(&copied, Some(9 * ABSENT), Some(7)), Some(ABSENT), "a replica that is full for another reason");
        assert_eq!(most(&Slot::default(), Some(9 * ABSENT), Some(2 * ABSENT)), Some(9 * ABSENT), "nobody copies it");
        assert_eq!(most(&copied, None, None), None);
    }

    #[test]
    fn a_server_outside_keeps_nothing_for_who_follows_it() {
        let server = Postgres::new(config(&[])).expect("an engine");
        server.memory().major = 17;
        server.want_changes(true);
        assert_eq!((server.feedback(MemberId(1)), server.feedback(MemberId::OUTSIDE)), (Some("on"), Some("off")));
        let told = |source| server.slot_settings(source).into_iter().map(|(_, value)| value).collect::<Vec<_>>();
        assert_eq!(
            (told(MemberId(1)), told(MemberId::OUTSIDE)),
            (vec!["regent_m2".into(), "on".into()], vec!["".into(), "off".into()])
        );
    }

    #[test]
    fn a_server_that_readers_need_is_started_for_them() {
        let server = Postgres::new(config(&[])).expect("an engine");
        server.memory().major = 17;
        let level = |start: &Start| start.args.iter().rfind(|arg| arg.starts_with("wal_level=")).cloned();
        assert_eq!(level(&server.start()).as_deref(), Some("wal_level=replica"));
        server.heed("FATAL:  logical replication slot \"cdc\" exists, but \"wal_level\" < \"logical\"\n");
        let start = server.start();
        assert_eq!(level(&start).as_deref(), Some("wal_level=logical"));
        for name in ["primary_slot_name=", "sync_replication_slots="] {
            assert!(start.args.iter().all(|arg| !arg.starts_with(name)), "{name} could not be changed while it runs");
        }
        assert!(start.args.iter().filter(|arg| *arg == "-c").count() * 2 + 2 == start.args.len(), "{:?}", start.args);
    }
}
