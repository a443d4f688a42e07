//! Chooses the server that a standby cluster replicates from.

use super::serving_primary;
use crate::health::Health;
use crate::message::{Role, ServerStatus};
use crate::state::SyncMode;
use crate::view::{ClusterView, MemberView};

/// Keeps the `current` upstream while it is usable. Otherwise chooses the most advanced replica that has reached `own_position`.
///
/// The primary is chosen only if it has no failover candidate, or no replica is usable. It is avoided because its unacknowledged
/// writes may be lost in a failover, and MariaDB reuses their GTIDs.
pub fn choose_upstream(
    view: &ClusterView,
    current: Option<&str>,
    own_position: u64,
    is_verified: impl Fn(&str) -> bool,
) -> Option<String> {
    // No replica can reach a position beyond its primary's. Such a member has diverged, which only following a server reveals.
    let is_ahead = serving_primary(view).and_then(|primary| primary.position_amount).is_some_and(|amount| amount < own_position);
    let is_caught_up = |member: &&MemberView| member.position_amount.is_some_and(|amount| is_ahead || amount >= own_position);
    // A stale replica would keep the standby behind, although its own replication looks healthy. So would a lost one, whose last
    // report says that it runs.
    let is_advancing = |member: &&MemberView| {
        let health = Health::of(member, view);
        !health.is_stale() && health.reachable.known() != Some(false)
    };
    let is_running = |member: &&MemberView| member.server == ServerStatus::Running && !member.database_address.is_empty();
    let running_replicas = || view.members.iter().filter(|member| member.role == Role::Replica).filter(is_running);
    let is_verified = |member: &&MemberView| is_verified(&member.database_address);
    let is_consistent = |member: &&MemberView| member.verify.as_ref().is_none_or(|verify| verify.wrong_table().is_none());
    let replicas = || running_replicas().filter(is_advancing).filter(is_consistent).filter(is_verified);
    // The current upstream is kept even if it briefly leaves the sync set.
    let same = replicas().find(|member| current == Some(member.database_address.as_str()));
    // In `async` mode, a replica that has left the sync set never rejoins it, so do not require membership.
    let counts = |member: &MemberView| member.in_sync_set || view.sync.mode == SyncMode::Async;
    let is_eligible = |member: &&MemberView| counts(member) && member.lag.is_some() && is_caught_up(member);
    let best = || replicas().filter(is_eligible).max_by_key(|member| member.position_amount);
    let has_no_successor = || match view.sync.mode {
        SyncMode::Sync => view.sync.required_acks == 0,
        SyncMode::Async => replicas().next().is_none(),
        SyncMode::Degraded | SyncMode::Outside => true,
    };
    let none_usable = || running_replicas().next().is_some() && replicas().next().is_none();
    let primary = || serving_primary(view).filter(is_verified).filter(|_| has_no_successor() || none_usable());
    same.or_else(best).or_else(primary).map(|member| member.database_address.clone())
}
