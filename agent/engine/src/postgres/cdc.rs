//! Logical replication slots for change data capture (CDC) that survive a change of primary (PostgreSQL 17 and later).
//!
//! ```text
//!   primary   user slots created with `failover` ◄── a consumer gets a change once as many members have it as a commit needs
//!             one physical slot per member: regent_m2, regent_m3      (`synchronized_standby_slots`)
//!   replica   synchronizes the user slots (`sync_replication_slots`), so it has them when it is promoted
//! ```
//!
//! These two parameters are stored in `regent_receiver.conf` ([`super::settings`]), which every start empties. A replica already
//! has the user slots and the members' slots when it is promoted. The slot of a disconnected member retains no more WAL than the
//! server would without that slot ([`super::member_slots`]). A consumer's slot is limited by free disk space.

use std::time::Duration;

use regent_core::MemberId;
use regent_core::capture::{ServerCdc, Slot};
use regent_supervisor::protocol::Start;
use tokio::time::Instant;

use super::Postgres;
use super::member_slots::BASE_RETENTION;
use super::session::{Call, SessionGuard, literal};
use crate::error::{EngineError, Fault};
use crate::types::SyncRule;

/// The first major version whose replicas synchronize logical slots.
pub(super) const SLOT_SYNC_SINCE: u32 = 17;

/// An inactive slot is reported once it retains this many bytes, or a quarter of the free disk space.
const SLOT_WARN_BYTES: u64 = 1 << 30;

/// SQL for the bytes of WAL that a slot retains.
pub(super) const RETAINED_WAL_SQL: &str = "pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END, restart_lsn)";

/// The longest that disconnecting CDC consumers may delay a clean shutdown.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Parts of the startup error of a server whose `wal_level` is too low for its logical slots.
const SLOT_ERROR: [&str; 2] = ["logical replication slot", "exists, but"];

/// The status of a server's CDC consumers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CdcHealth {
    /// The CDC state that is reported to other members.
    pub capture: ServerCdc,
    /// Set if an inactive consumer retains much WAL.
    pub trouble: Option<EngineError>,
    /// Warnings for operators about their slots.
    pub warnings: Vec<String>,
}

/// CDC state since the server started.
#[derive(Debug, Default)]
pub(super) struct CdcState {
    /// CDC is enabled for the cluster.
    enabled: bool,
    /// The server needs the CDC settings to start, because its data directory has logical slots.
    required: bool,
    /// The server runs with `wal_level=logical`, for whatever reason, so it may have consumers.
    is_logical: bool,
    /// The server was a primary in an earlier run, and has not been a replica since.
    pub(super) was_primary: bool,
    pub(super) sync_rule: Option<SyncRule>,
    /// The members in `synchronized_standby_slots`, if known.
    pub(super) awaited_replicas: Option<Vec<MemberId>>,
    pub(super) maintained_at: Option<Instant>,
    /// No member slot exists, and none is needed.
    pub(super) has_no_member_slots: bool,
    /// Replicas whose slot was dropped for lagging. They get no new slot until the WAL that the old one retained is removed.
    pub(super) evicted: Vec<MemberId>,
    /// Free bytes on the fullest replica volume.
    replica_free_bytes: Option<u64>,
}

impl CdcState {
    pub(super) fn on_start(&mut self) {
        *self = Self { enabled: self.enabled, required: self.required, was_primary: self.was_primary, ..Self::default() };
    }

    pub(super) fn set_enabled(&mut self, enabled: bool) {
        self.enabled = enabled;
    }

    pub(super) fn set_was_primary(&mut self) {
        self.was_primary = true;
    }

    pub(super) fn set_replica_free_bytes(&mut self, free_bytes: Option<u64>) {
        self.replica_free_bytes = free_bytes;
    }

    pub(super) fn set_rule(&mut self, rule: &SyncRule) {
        self.sync_rule = Some(rule.clone());
    }

    pub(super) fn on_exit(&mut self, log_tail: &str) {
        if super::server_log::messages(log_tail).any(|line| line.starts_with(SLOT_ERROR[0]) && line.contains(SLOT_ERROR[1])) {
            tracing::warn!("the data directory has CDC slots: starting the server with settings for them");
            self.required = true;
        }
    }
}

impl Postgres {
    /// Whether the server starts with the CDC settings.
    pub(super) fn uses_cdc(&self) -> bool {
        let cdc = &self.state().cdc;
        cdc.enabled || cdc.required
    }

    /// Whether slots are synchronized to survive a failover. Only the cluster's setting counts, not existing slots on this server.
    pub(super) fn syncs_slots(&self) -> bool {
        let state = self.state();
        state.major >= SLOT_SYNC_SINCE && state.cdc.enabled
    }

    /// Adds the CDC parameters to the command line, where the last duplicate wins. Removes `primary_slot_name` and
    /// `sync_replication_slots` from it, because the agent must be able to change them at run time.
    pub(super) fn add_cdc_args(&self, start: &mut Start) {
        if !self.uses_cdc() {
            return;
        }
        let mut extra = vec!["wal_level=logical"];
        // A user's `hot_standby_feedback` could override the value that the agent writes to the
        // configuration file, so append `hot_standby_feedback=on` to the command line.
        let is_user_set =
            self.repair_config().server_settings.iter().any(|(name, _)| name.eq_ignore_ascii_case("hot_standby_feedback"));
        if self.major() >= SLOT_SYNC_SINCE {
            let is_dynamic = |arg: &String| arg.starts_with("primary_slot_name=") || arg.starts_with("sync_replication_slots=");
            while let Some(at) = start.args.iter().position(is_dynamic) {
                start.args.drain(at - 1..=at);
            }
            extra.extend(is_user_set.then_some("hot_standby_feedback=on"));
        }
        start.args.extend(extra.into_iter().flat_map(|setting| ["-c".to_owned(), setting.to_owned()]));
    }

    /// The `hot_standby_feedback` for a replica of `source`, or `None` to keep the user's value. Without feedback, vacuum removes
    /// rows that a CDC slot needs. Feedback to a primary outside this cluster is off, so that queries in this cluster do not hold
    /// back its vacuum.
    pub(super) fn hot_standby_feedback(&self, source: MemberId) -> Option<&'static str> {
        match source.is_source() {
            true => Some("off"),
            false => (self.uses_cdc() && self.major() >= SLOT_SYNC_SINCE).then_some("on"),
        }
    }

    /// Disconnects CDC consumers, because a clean shutdown would wait until they have confirmed all WAL. It uses a new
    /// connection, so that the shutdown waits for no other call.
    pub(super) async fn disconnect_consumers(&self, deadline: Duration) {
        if !self.uses_cdc() && !self.state().cdc.is_logical {
            return;
        }
        let call = Call::new("disconnect CDC consumers", DISCONNECT_TIMEOUT.min(deadline / 2));
        let sql = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active AND slot_type = 'logical'";
        let terminate = async { self.control.target().connect(call).await?.run(sql).await };
        if let Err(error) = terminate.await {
            tracing::warn!(%error, "the shutdown may wait for CDC consumers");
        }
    }

    pub(super) async fn check_cdc(&self, call: Call) -> Result<CdcHealth, EngineError> {
        let mut session = self.status.lock(call).await?;
        self.detect_major(&mut session);
        // Only count a replica's synchronized slots, without checking them, because PostgreSQL manages those itself.
        let (survives, synced) = match self.major() >= SLOT_SYNC_SINCE {
            true => ("failover::text", "(synced AND pg_is_in_recovery())"),
            false => ("'false'", "false"),
        };
        let sql = format!(
            "SELECT current_setting('wal_level') AS level, (SELECT count(*) FROM pg_replication_slots WHERE {synced} \
             AND NOT temporary AND wal_status <> 'lost')::text AS copies, \
             (NOT pg_is_in_recovery() OR EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'))::text AS attached, s.* FROM (VALUES (1)) one LEFT JOIN (SELECT slot_name::text AS name, \
             active::text AS active, greatest({RETAINED_WAL_SQL}, 0)::bigint::text AS kept, {survives} AS survives FROM pg_replication_slots \
             WHERE slot_type = 'logical' AND NOT temporary AND NOT {synced}) s ON true ORDER BY name"
        );
        let rows = session.rows_prepared(&sql).await?;
        let Some(first) = rows.first() else { return Err(call.error(Fault::Server, "the server returned no row")) };
        let (logical, attached) = (first.text("level") == "logical", first.flag("attached"));
        let capture = ServerCdc { logical, attached, copies: first.parse("copies").unwrap_or(0), slots: Vec::new() };
        let mut report = CdcHealth { capture, ..CdcHealth::default() };
        let (enabled, free_space, replica_space) = {
            let mut state = self.state();
            state.cdc.is_logical = logical;
            (state.cdc.enabled, state.free_space, state.cdc.replica_free_bytes)
        };
        if report.capture.copies > 0 && !enabled {
            report.warnings.push(
                "it retains WAL for synchronized CDC slots, but change_data_capture is off: switch it on until they are dropped"
                    .to_owned(),
            );
        }
        if self.uses_cdc() && self.major() < SLOT_SYNC_SINCE {
            let version = self.major();
            report.warnings.push(format!(
                "CDC slots do not survive a failover on PostgreSQL {version}: that needs {SLOT_SYNC_SINCE} or later"
            ));
        }
        for row in rows.iter().filter(|row| row.optional("name").is_some()) {
            let slot = Slot {
                name: row.text("name").to_owned(),
                active: row.flag("active"),
                kept_bytes: row.parse("kept").unwrap_or(0),
                survives: row.flag("survives"),
            };
            if retention_limit(&slot, free_space, replica_space).is_some_and(|limit| slot.kept_bytes > limit) {
                drop_slot(&mut session, &slot).await;
            } else if !slot.active && slot.kept_bytes > free_space.map_or(SLOT_WARN_BYTES, |free| SLOT_WARN_BYTES.min(free / 4)) {
                let (name, retained) = (&slot.name, slot.kept_bytes >> 20);
                let message = || format!("slot {name} retains {retained} MiB of WAL, and has no active consumer");
                report.trouble.get_or_insert_with(|| call.error(Fault::Reader, message()));
            }
            if self.syncs_slots() && !slot.survives {
                let name = &slot.name;
                report.warnings.push(format!("slot {name} will not survive a failover: recreate it with failover => true"));
            }
            report.capture.slots.push(slot);
        }
        Ok(report)
    }
}

/// The most bytes of WAL that the slot may retain: the free disk space, since a full volume stops the database. For a failover
/// slot the replicas' free space counts too, because their copies retain as much.
fn retention_limit(slot: &Slot, free_space: Option<u64>, replica_space: Option<u64>) -> Option<u64> {
    // Replicas keep `BASE_RETENTION` bytes of WAL anyway, so their limit is never lower.
    let replica_space = replica_space.filter(|_| slot.survives).map(|free_space| free_space.max(BASE_RETENTION));
    free_space.into_iter().chain(replica_space).min()
}

/// Drops a slot that exceeds its retention limit.
async fn drop_slot(session: &mut SessionGuard<'_>, slot: &Slot) {
    let name = literal(&slot.name);
    let terminate =
        format!("SELECT pg_terminate_backend(active_pid, 1000) FROM pg_replication_slots WHERE active AND slot_name = {name}");
    let drop = format!("SELECT pg_drop_replication_slot({name})");
    let (slot, retained) = (&slot.name, slot.kept_bytes);
    tracing::error!(slot, retained, "dropping a CDC consumer: the WAL retained for it would fill this volume");
    for sql in [terminate, drop] {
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
    fn wal_retention_of_a_synced_slot_is_limited_by_the_replica_with_least_free_space() {
        let synced = Slot { survives: true, ..Slot::default() };
        assert_eq!(retention_limit(&synced, Some(9 * BASE_RETENTION), Some(2 * BASE_RETENTION)), Some(2 * BASE_RETENTION));
        assert_eq!(
            retention_limit(&synced, Some(9 * BASE_RETENTION), Some(7)),
            Some(BASE_RETENTION),
            "a replica that is full for another reason"
        );
        assert_eq!(
            retention_limit(&Slot::default(), Some(9 * BASE_RETENTION), Some(2 * BASE_RETENTION)),
            Some(9 * BASE_RETENTION),
            "replicas do not limit an unsynced slot"
        );
        assert_eq!(retention_limit(&synced, None, None), None);
    }

    #[test]
    fn external_source_gets_no_slot_or_standby_feedback() {
        let server = Postgres::new(config(&[])).expect("an engine");
        server.state().major = 17;
        server.set_cdc_enabled(true);
        assert_eq!(
            (server.hot_standby_feedback(MemberId(1)), server.hot_standby_feedback(MemberId::SOURCE)),
            (Some("on"), Some("off"))
        );
        let values = |source| server.slot_settings(source).into_iter().map(|(_, value)| value).collect::<Vec<_>>();
        assert_eq!(
            (values(MemberId(1)), values(MemberId::SOURCE)),
            (vec!["regent_m2".into(), "on".into()], vec!["".into(), "off".into()])
        );
    }

    #[test]
    fn existing_logical_slots_force_logical_wal_level() {
        let server = Postgres::new(config(&[])).expect("an engine");
        server.state().major = 17;
        let level = |start: &Start| start.args.iter().rfind(|arg| arg.starts_with("wal_level=")).cloned();
        assert_eq!(level(&server.start_request()).as_deref(), Some("wal_level=replica"));
        server.record_start_failure("FATAL:  logical replication slot \"cdc\" exists, but \"wal_level\" < \"logical\"\n");
        let start = server.start_request();
        assert_eq!(level(&start).as_deref(), Some("wal_level=logical"));
        for name in ["primary_slot_name=", "sync_replication_slots="] {
            assert!(
                start.args.iter().all(|arg| !arg.starts_with(name)),
                "{name} as an argument could not be changed at run time"
            );
        }
        assert!(start.args.iter().filter(|arg| *arg == "-c").count() * 2 + 2 == start.args.len(), "{:?}", start.args);
    }
}
