//! The members' physical replication slots. Change data capture (CDC) consumers wait on them ([`super::cdc`]), and a replica
//! needs one to synchronize CDC slots.
//!
//! ```text
//!   member is down       its slot retains up to 1 GiB of WAL, as a primary does anyway; beyond that, the WAL is released
//!   member is too slow   its slot retains WAL up to the free disk space; then the member is recloned, as it would be without one
//!   CDC is disabled      a slot is dropped once its member streams without it
//! ```

use std::sync::Arc;
use std::time::Duration;

use regent_core::MemberId;
use regent_core::capture::awaited_replicas;
use regent_core::position::Lsn;
use tokio::time::Instant;

use super::cdc::{RETAINED_WAL_SQL, SLOT_SYNC_SINCE};
use super::receiver::parse_application_name;
use super::session::{Call, SessionGuard};
use super::{Postgres, reload, settings, sync_rule};
use crate::config::replication_account;
use crate::error::EngineError;
use crate::types::SyncRule;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The most bytes that the slot of a disconnected member retains. This equals Regent's default `wal_keep_size`, so a primary
/// retains that much WAL anyway.
pub(super) const BASE_RETENTION: u64 = 1 << 30;

/// For the checkpoint that frees a slow replica's WAL.
const EVICT_TIMEOUT: Duration = Duration::from_secs(600);

/// An SQL condition for the members' slots.
const IS_MEMBER_SLOT: &str = "slot_name ~ '^regent_m[0-9]+$'";

/// An SQL condition on an inactive slot: whether its member streams without it.
const STREAMS_WITHOUT_SLOT: &str = "EXISTS (SELECT FROM pg_stat_replication WHERE state = 'streaming' \
     AND substring(application_name FROM '^regent_m[0-9]+') = slot_name::text)";

/// Writes an extra running-transactions record if any stream is under a minute old, so that CDC slots synchronize sooner. A
/// replica's copy of a slot is usable only once the original has passed the position where the copy began. Slots advance at those
/// records, normally four times a minute, and the replica's slot sync worker backs off while it waits. Without this, a failover
/// could lose the slot for up to a minute.
const LOG_SNAPSHOT: &str = "SELECT pg_log_standby_snapshot() WHERE EXISTS (SELECT FROM pg_replication_slots WHERE failover) \
     AND EXISTS (SELECT FROM pg_stat_replication WHERE backend_start > now() - interval '1 minute')";

impl Postgres {
    /// A replica's `primary_slot_name` and `sync_replication_slots`. An external source has no member slots, so both are then
    /// explicitly turned off, which overrides any values in the user's configuration files.
    pub(super) fn slot_settings(&self, source: MemberId) -> Vec<(&'static str, String)> {
        if !self.syncs_slots() {
            return Vec::new();
        }
        let (slot, sync) = match source.is_source() {
            true => (String::new(), "off"),
            false => (replication_account(self.config.member), "on"),
        };
        vec![("primary_slot_name", slot), ("sync_replication_slots", sync.to_owned())]
    }

    /// Prepares a server to become a replica. Drops its obsolete slots, so that the primary's CDC slots can be synchronized in
    /// their place. Creates a physical slot for each other member, in case this server is promoted. A slot that cannot be created
    /// now is created later.
    pub(super) async fn prepare_replica_slots(&self, session: &mut SessionGuard<'_>, members: &[MemberId]) {
        let was_primary = self.state().cdc.was_primary;
        let drop = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active AND ({})",
            obsolete_slots(self.major(), was_primary)
        );
        match session.run(&drop).await {
            Ok(()) => self.state().cdc.was_primary = false,
            Err(error) => tracing::warn!(%error, "replication slots from this server's time as primary remain"),
        }
        if !self.syncs_slots() {
            return;
        }
        let others: Vec<MemberId> = members.iter().copied().filter(|member| *member != self.config.member).collect();
        if let Err(error) = session.run(&create_slots_sql(&others)).await {
            tracing::warn!(%error, "cannot update the replication slots of this replica");
        }
    }

    /// Sets `synchronized_standby_slots`, so that after the next reload CDC consumers get only changes that replicas have. It
    /// runs before a promoted server admits clients.
    pub(super) async fn hold_back_consumers(&self, session: &mut SessionGuard<'_>, rule: &SyncRule) -> Result<(), EngineError> {
        self.state().cdc.set_rule(rule);
        if !self.syncs_slots() {
            return Ok(());
        }
        let awaited = awaited_replicas(rule.required_acks as usize, &[], &[], &rule.others);
        self.write_standby_slots(session, &awaited).await?;
        self.state().cdc.awaited_replicas = Some(awaited);
        Ok(())
    }

    async fn write_standby_slots(&self, session: &mut SessionGuard<'_>, awaited: &[MemberId]) -> Result<(), EngineError> {
        let names: Vec<String> = awaited.iter().map(|member| replication_account(*member)).collect();
        let line = settings::config_line("synchronized_standby_slots", &names.join(", "));
        reload::write(session, &settings::receiver_file(&self.config), &[line]).await
    }

    /// The members that CDC consumers wait for. A restarted agent reads them from the server.
    async fn read_awaited_replicas(&self, session: &mut SessionGuard<'_>) -> Result<Vec<MemberId>, EngineError> {
        if let Some(awaited) = self.state().cdc.awaited_replicas.clone() {
            return Ok(awaited);
        }
        let row = session.row("SELECT current_setting('synchronized_standby_slots') AS names").await?;
        let mut awaited: Vec<MemberId> = row
            .text("names")
            .split(',')
            .filter_map(|name| parse_application_name(name.trim()).map(|(member, _)| member))
            .collect();
        awaited.sort_unstable();
        self.state().cdc.awaited_replicas = Some(awaited.clone());
        Ok(awaited)
    }

    /// Maintains the members' slots, and updates which replicas CDC consumers wait for. Runs on the primary at each poll of its
    /// replicas. `flushed` holds the flush positions of the replicas that stream through their slots.
    pub(super) async fn maintain_slots(
        &self,
        session: &mut SessionGuard<'_>,
        flushed: &[(MemberId, Lsn)],
    ) -> Result<(), EngineError> {
        let enabled = self.syncs_slots();
        let (has_no_slots, is_due) = {
            let cdc = &self.state().cdc;
            (cdc.has_no_member_slots, cdc.maintained_at.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL))
        };
        if self.major() < SLOT_SYNC_SINCE || (has_no_slots && !enabled) {
            return Ok(());
        }
        let rule = self.active_sync_rule(session).await?;
        let mut none_left = false;
        if is_due {
            self.state().cdc.maintained_at = Some(Instant::now());
            none_left = self.reconcile_slots(session, &rule.others, enabled).await?;
            if enabled {
                session.run(LOG_SNAPSHOT).await?;
            }
        }
        let before = self.read_awaited_replicas(session).await?;
        let acks = if enabled { rule.required_acks as usize } else { 0 };
        let awaited = awaited_replicas(acks, &before, flushed, &rule.others);
        if awaited != before {
            self.write_standby_slots(session, &awaited).await?;
            self.reload(session).await?;
            tracing::debug!(?awaited, "changed the replicas that CDC consumers wait for");
            self.state().cdc.awaited_replicas = Some(awaited);
        }
        self.state().cdc.has_no_member_slots = none_left && !enabled;
        Ok(())
    }

    /// Drops the slots that retain too much WAL, and creates missing ones. Returns whether no member slot is left.
    async fn reconcile_slots(
        &self,
        session: &mut SessionGuard<'_>,
        others: &[MemberId],
        enabled: bool,
    ) -> Result<bool, EngineError> {
        if !enabled {
            let unused = format!(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active AND {IS_MEMBER_SLOT} AND {STREAMS_WITHOUT_SLOT}"
            );
            session.run(&unused).await?;
        }
        let names = slot_names_array(others);
        let drop_stale = format!(
            "SELECT slot_name::text AS name, pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active \
             AND {IS_MEMBER_SLOT} AND (slot_name::text <> ALL ({names}) OR wal_status = 'lost' OR {RETAINED_WAL_SQL} > {BASE_RETENTION})"
        );
        let dropped = session.rows(&drop_stale).await?;
        self.evict_slow_replicas(session).await?;
        // Recreate a dropped slot even with CDC off: a replica that is configured to use it can reconnect only if it exists.
        let needs_slot =
            |member: &MemberId| enabled || dropped.iter().any(|row| row.text("name") == replication_account(*member));
        let evicted = self.state().cdc.evicted.clone();
        let missing: Vec<MemberId> =
            others.iter().copied().filter(|member| needs_slot(member) && !evicted.contains(member)).collect();
        session.run(&create_slots_sql(&missing)).await?;
        Ok(session.rows(&format!("SELECT 1 FROM pg_replication_slots WHERE {IS_MEMBER_SLOT}")).await?.is_empty())
    }

    /// Evicts lagging replicas before the WAL retained for them fills the volume.
    async fn evict_slow_replicas(&self, session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
        let Some(free_space) = self.state().free_space else { return Ok(()) };
        let slow = format!(
            "SELECT slot_name::text AS name, {RETAINED_WAL_SQL}::bigint::text AS kept FROM pg_replication_slots \
             WHERE active AND {IS_MEMBER_SLOT} AND {RETAINED_WAL_SQL} > {}",
            free_space.max(BASE_RETENTION)
        );
        for slot in session.rows(&slow).await? {
            let Some((member, _)) = parse_application_name(slot.text("name")) else { continue };
            if !self.state().cdc.evicted.contains(&member) {
                let retained = slot.text("kept");
                tracing::error!(member_id = %member, retained, free_space, "dropping a replica, which will be recloned: the WAL retained for it would fill this volume");
                self.evict_replica(member);
            }
        }
        Ok(())
    }

    /// Drops the member's slot and runs a checkpoint, which frees the WAL only while there is no slot. The member gets no new
    /// slot meanwhile, because it would reconnect and retain that WAL again.
    fn evict_replica(&self, member: MemberId) {
        self.state().cdc.evicted.push(member);
        let target = self.control.target().clone().with_setting("statement_timeout", &EVICT_TIMEOUT.as_millis().to_string());
        let shared = Arc::clone(&self.state);
        tokio::spawn(async move {
            let name = replication_account(member);
            let statements = [
                format!(
                    "SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots WHERE active AND slot_name = '{name}'"
                ),
                format!("SELECT pg_drop_replication_slot('{name}')"),
                "CHECKPOINT".to_owned(),
            ];
            let eviction = async {
                let mut session = target.connect(Call::new("release a slow replica's slot", EVICT_TIMEOUT)).await?;
                for sql in &statements {
                    session.run(sql).await?;
                }
                Ok::<(), EngineError>(())
            };
            if let Err(error) = eviction.await {
                tracing::warn!(%error, member_id = %member, "the WAL retained for a slow replica will be freed later");
            }
            if let Ok(mut state) = shared.lock() {
                state.cdc.evicted.retain(|other| *other != member);
            }
        });
    }

    /// The synchronous replication rule. A restarted agent has not been given one yet, and reads it from the server.
    async fn active_sync_rule(&self, session: &mut SessionGuard<'_>) -> Result<SyncRule, EngineError> {
        if let Some(rule) = self.state().cdc.sync_rule.clone() {
            return Ok(rule);
        }
        let account = replication_account(self.config.member);
        let sql = format!(
            "SELECT current_setting('{}') AS names, string_agg(rolname::text, ',') AS members FROM pg_roles \
             WHERE rolname ~ '^regent_m[0-9]+$' AND rolname <> '{account}'",
            sync_rule::STANDBY_NAMES_PARAMETER
        );
        let row = session.row(&sql).await?;
        let required_acks = sync_rule::parse(row.text("names")).and_then(|(acks, _)| u32::try_from(acks).ok()).unwrap_or(0);
        let others =
            row.text("members").split(',').filter_map(|name| parse_application_name(name).map(|(member, _)| member)).collect();
        let rule = SyncRule { required_acks, others };
        self.state().cdc.set_rule(&rule);
        Ok(rule)
    }
}

/// An SQL condition for slots that are useless on a replica. They retain WAL and hold back vacuum in the whole cluster. Users may
/// run CDC on replicas, so all logical slots are obsolete only on a former primary.
fn obsolete_slots(major: u32, was_primary: bool) -> String {
    let logical = match (major, was_primary) {
        (0, _) | (16, false) => "false",
        // Before version 16 a replica cannot have logical slots, so any are left from its time as primary.
        (..16, _) | (16, true) => "slot_type = 'logical'",
        (_, true) => "slot_type = 'logical' AND NOT synced",
        (_, false) => "slot_type = 'logical' AND NOT synced AND failover",
    };
    format!("{logical} OR {IS_MEMBER_SLOT} AND restart_lsn IS NOT NULL")
}

fn slot_names_array(members: &[MemberId]) -> String {
    let names: Vec<String> = members.iter().map(|member| replication_account(*member)).collect();
    format!("'{{{}}}'::text[]", names.join(","))
}

/// SQL that creates the members' missing slots. They retain nothing until a stream uses them.
fn create_slots_sql(members: &[MemberId]) -> String {
    format!(
        "SELECT pg_create_physical_replication_slot(name) FROM unnest({}) name \
         WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = name)",
        slot_names_array(members)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_primary_drops_cdc_slots_and_replica_keeps_locally_created_slots() {
        let logical =
            |major, was_primary| obsolete_slots(major, was_primary).split(" OR ").next().map(str::to_owned).expect("a condition");
        assert_eq!(logical(15, false), "slot_type = 'logical'");
        assert_eq!((logical(16, false), logical(16, true)), ("false".to_owned(), "slot_type = 'logical'".to_owned()));
        assert!(logical(18, false).ends_with("AND failover") && !logical(17, true).contains("failover"));
        assert_eq!(logical(0, true), "false", "an unknown version");
    }
}
