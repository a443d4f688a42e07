//! The members' replication slots. CDC consumers wait on them ([`super::cdc`]), and a replica needs one to synchronize CDC slots.
//!
//! ```text
//!   a member is away   its slot keeps what a primary keeps anyway, then nothing
//!   it is too slow     as much as there is disk space left; then it is let go, and recloned, as it would be without a slot
//!   switched off       a slot ends when its member receives without
//! ```

use std::sync::Arc;
use std::time::Duration;

use regent_core::MemberId;
use regent_core::capture::waited_for;
use regent_core::position::Lsn;
use tokio::time::Instant;

use super::cdc::{KEPT, SURVIVE_SINCE};
use super::receiver::member_of;
use super::session::{Call, Lease};
use super::{Postgres, reload, settings, sync_rule};
use crate::config::replication_account;
use crate::error::EngineError;
use crate::types::SyncRule;

/// Between two looks at members' slots.
const TEND_EACH: Duration = Duration::from_secs(1);

/// A member that is away comes back by its slot until so much is kept for it, bytes: what a primary keeps anyway.
pub(super) const ABSENT: u64 = 1 << 30;

/// Longest checkpoint that frees what was kept for a slow replica.
const LET_GO_LIMIT: Duration = Duration::from_secs(600);

/// Slots of members' streams.
const MEMBERS: &str = "slot_name ~ '^regent_m[0-9]+$'";

/// Whose member receives without.
const UNUSED: &str = "EXISTS (SELECT FROM pg_stat_replication WHERE state = 'streaming' \
     AND substring(application_name FROM '^regent_m[0-9]+') = slot_name::text)";

/// A replica's copy of a reader's slot counts once the slot has passed the place where the copy began. Slots move on at the records that list
/// the running transactions, which a server writes four times a minute, and a replica looks ever more rarely while it waits: together a
/// minute, in which a failover ends the slot. So there are more of these records while a replica's or a reader's stream is young.
const HURRY_COPIES: &str = "SELECT pg_log_standby_snapshot() WHERE EXISTS (SELECT FROM pg_replication_slots WHERE failover) \
     AND EXISTS (SELECT FROM pg_stat_replication WHERE backend_start > now() - interval '1 minute')";

// === impl Postgres ===

impl Postgres {
    /// What whoever receives is told besides. A server outside has no slot for anybody, whatever people's files say.
    pub(super) fn slot_settings(&self, source: MemberId) -> Vec<(&'static str, String)> {
        if !self.keeps_slots() {
            return Vec::new();
        }
        let (slot, copies) = match source.is_outside() {
            true => (String::new(), "off"),
            false => (replication_account(self.config.member), "on"),
        };
        vec![("primary_slot_name", slot), ("sync_replication_slots", copies.to_owned())]
    }

    /// On a server that is about to follow: copies of the primary's slots take the place of its own, and it has one for each member, should it
    /// be promoted. One that cannot be had is made later.
    pub(super) async fn yield_slots(&self, session: &mut Lease<'_>, members: &[MemberId]) {
        let served = self.memory().changes.served;
        let drop = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active AND ({})",
            leftovers(self.major(), served)
        );
        match session.run(&drop).await {
            Ok(()) => self.memory().changes.served = false,
            Err(error) => tracing::warn!(%error, "replication slots from this server's time as primary remain"),
        }
        if !self.keeps_slots() {
            return;
        }
        let others: Vec<MemberId> = members.iter().copied().filter(|member| *member != self.config.member).collect();
        if let Err(error) = session.run(&missing_slots(&others)).await {
            tracing::warn!(%error, "cannot update the replication slots of this replica");
        }
    }

    /// Before a promoted server lets anybody in. In force after a reload.
    pub(super) async fn hold_readers(&self, session: &mut Lease<'_>, rule: &SyncRule) -> Result<(), EngineError> {
        self.memory().changes.note_rule(rule);
        if !self.keeps_slots() {
            return Ok(());
        }
        let waited = waited_for(rule.required_acks as usize, &[], &[], &rule.others);
        self.write_waited(session, &waited).await?;
        self.memory().changes.waited = Some(waited);
        Ok(())
    }

    async fn write_waited(&self, session: &mut Lease<'_>, waited: &[MemberId]) -> Result<(), EngineError> {
        let names: Vec<String> = waited.iter().map(|member| replication_account(*member)).collect();
        let line = settings::setting("synchronized_standby_slots", &names.join(", "));
        reload::write(session, &settings::receiver_file(&self.config), &[line]).await
    }

    /// Whom readers wait for now. An agent that finds its server running is told by that.
    async fn waited(&self, session: &mut Lease<'_>) -> Result<Vec<MemberId>, EngineError> {
        if let Some(waited) = self.memory().changes.waited.clone() {
            return Ok(waited);
        }
        let row = session.row("SELECT current_setting('synchronized_standby_slots') AS names").await?;
        let mut waited: Vec<MemberId> =
            row.text("names").split(',').filter_map(|name| member_of(name.trim()).map(|(member, _)| member)).collect();
        waited.sort_unstable();
        self.memory().changes.waited = Some(waited.clone());
        Ok(waited)
    }

    /// On the primary, at each look at its replicas. `flushed`: how far those are that receive by their slots.
    pub(super) async fn tend_slots(&self, session: &mut Lease<'_>, flushed: &[(MemberId, Lsn)]) -> Result<(), EngineError> {
        let wanted = self.keeps_slots();
        let (is_clean, is_due) = {
            let changes = &self.memory().changes;
            (changes.is_clean, changes.tended.is_none_or(|at| at.elapsed() >= TEND_EACH))
        };
        if self.major() < SURVIVE_SINCE || (is_clean && !wanted) {
            return Ok(());
        }
        let rule = self.rule_in_force(session).await?;
        let mut none_left = false;
        if is_due {
            self.memory().changes.tended = Some(Instant::now());
            none_left = self.tidy_slots(session, &rule.others, wanted).await?;
            if wanted {
                session.run(HURRY_COPIES).await?;
            }
        }
        let before = self.waited(session).await?;
        let acks = if wanted { rule.required_acks as usize } else { 0 };
        let waited = waited_for(acks, &before, flushed, &rule.others);
        if waited != before {
            self.write_waited(session, &waited).await?;
            self.reload(session).await?;
            tracing::debug!(?waited, "changed the replicas that CDC consumers wait for");
            self.memory().changes.waited = Some(waited);
        }
        self.memory().changes.is_clean = none_left && !wanted;
        Ok(())
    }

    /// Drops the slots that keep too much, and makes those that are missing. Returns whether there is none.
    async fn tidy_slots(&self, session: &mut Lease<'_>, others: &[MemberId], wanted: bool) -> Result<bool, EngineError> {
        if !wanted {
            let unused = format!(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active AND {MEMBERS} AND {UNUSED}"
            );
            session.run(&unused).await?;
        }
        let names = array(others);
        let too_much = format!(
            "SELECT slot_name::text AS name, pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active \
             AND {MEMBERS} AND (slot_name::text <> ALL ({names}) OR wal_status = 'lost' OR {KEPT} > {ABSENT})"
        );
        let dropped = session.rows(&too_much).await?;
        self.let_slow_ones_go(session).await?;
        // A replica that was told to receive by its slot comes back only if there is one.
        let is_missed = |member: &MemberId| wanted || dropped.iter().any(|row| row.text("name") == replication_account(*member));
        let let_go = self.memory().changes.let_go.clone();
        let missing: Vec<MemberId> =
            others.iter().copied().filter(|member| is_missed(member) && !let_go.contains(member)).collect();
        session.run(&missing_slots(&missing)).await?;
        Ok(session.rows(&format!("SELECT 1 FROM pg_replication_slots WHERE {MEMBERS}")).await?.is_empty())
    }

    /// Before what is kept for a replica that does not keep up fills the volume.
    async fn let_slow_ones_go(&self, session: &mut Lease<'_>) -> Result<(), EngineError> {
        let Some(room) = self.memory().room else { return Ok(()) };
        let slow = format!(
            "SELECT slot_name::text AS name, {KEPT}::bigint::text AS kept FROM pg_replication_slots \
             WHERE active AND {MEMBERS} AND {KEPT} > {}",
            room.max(ABSENT)
        );
        for slot in session.rows(&slow).await? {
            let Some((member, _)) = member_of(slot.text("name")) else { continue };
            if !self.memory().changes.let_go.contains(&member) {
                let kept = slot.text("kept");
                tracing::error!(%member, kept, room, "dropping a replica, which will be recloned: the WAL retained for it would fill this volume");
                self.let_go(member);
            }
        }
        Ok(())
    }

    /// Only a checkpoint frees WAL, and only while there is no slot: a replica that is back at once would hold it all again.
    fn let_go(&self, member: MemberId) {
        self.memory().changes.let_go.push(member);
        let target = self.control.target().clone().with("statement_timeout", &LET_GO_LIMIT.as_millis().to_string());
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            let name = replication_account(member);
            let orders = [
                format!(
                    "SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots WHERE active AND slot_name = '{name}'"
                ),
                format!("SELECT pg_drop_replication_slot('{name}')"),
                "CHECKPOINT".to_owned(),
            ];
            let ended = async {
                let mut session = target.connect(Call::new("release a slow replica's slot", LET_GO_LIMIT)).await?;
                for sql in &orders {
                    session.run(sql).await?;
                }
                Ok::<(), EngineError>(())
            };
            if let Err(error) = ended.await {
                tracing::warn!(%error, %member, "the WAL retained for a slow replica will be freed later");
            }
            if let Ok(mut memory) = shared.lock() {
                memory.changes.let_go.retain(|other| *other != member);
            }
        });
    }

    /// An agent that finds its server running was told no rule yet.
    async fn rule_in_force(&self, session: &mut Lease<'_>) -> Result<SyncRule, EngineError> {
        if let Some(rule) = self.memory().changes.rule.clone() {
            return Ok(rule);
        }
        let own = replication_account(self.config.member);
        let sql = format!(
            "SELECT current_setting('{}') AS names, string_agg(rolname::text, ',') AS members FROM pg_roles \
             WHERE rolname ~ '^regent_m[0-9]+$' AND rolname <> '{own}'",
            sync_rule::NAMES
        );
        let row = session.row(&sql).await?;
        let required_acks = sync_rule::parse(row.text("names")).and_then(|(acks, _)| u32::try_from(acks).ok()).unwrap_or(0);
        let others = row.text("members").split(',').filter_map(|name| member_of(name).map(|(member, _)| member)).collect();
        let rule = SyncRule { required_acks, others };
        self.memory().changes.note_rule(&rule);
        Ok(rule)
    }
}

/// Slots that a server which is about to follow has no use for: they keep WAL, and rows from being cleaned up in the whole cluster. People may
/// read from replicas: only of a server that has `served` as a primary all are of no use.
fn leftovers(major: u32, served: bool) -> String {
    let readers = match (major, served) {
        (0, _) | (16, false) => "false",
        // A replica of that version cannot have any.
        (..16, _) | (16, true) => "slot_type = 'logical'",
        (_, true) => "slot_type = 'logical' AND NOT synced",
        (_, false) => "slot_type = 'logical' AND NOT synced AND failover",
    };
    format!("{readers} OR {MEMBERS} AND restart_lsn IS NOT NULL")
}

fn array(members: &[MemberId]) -> String {
    let names: Vec<String> = members.iter().map(|member| replication_account(*member)).collect();
    format!("'{{{}}}'::text[]", names.join(","))
}

/// Makes the slots that members lack. They keep nothing before a stream uses them.
fn missing_slots(members: &[MemberId]) -> String {
    format!(
        "SELECT pg_create_physical_replication_slot(name) FROM unnest({}) name \
         WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = name)",
        array(members)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_primary_keeps_no_slot_of_its_readers_and_a_replica_those_of_its_own() {
        let readers = |major, served| leftovers(major, served).split(" OR ").next().map(str::to_owned).expect("a condition");
        assert_eq!(readers(15, false), "slot_type = 'logical'");
        assert_eq!((readers(16, false), readers(16, true)), ("false".to_owned(), "slot_type = 'logical'".to_owned()));
        assert!(readers(18, false).ends_with("AND failover") && !readers(17, true).contains("failover"));
        assert_eq!(readers(0, true), "false", "an unknown version");
    }
}
