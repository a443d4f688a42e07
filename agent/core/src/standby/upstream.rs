//! Chooses the server that a standby cluster replicates from.

use super::serving;
use crate::message::{Role, ServerStatus};
use crate::state::SyncMode;
use crate::view::{ClusterView, MemberView};

/// Keeps the `current` upstream while it is fit. Otherwise chooses the most advanced replica that holds at least `mine`.
///
/// The primary is chosen only if no replica could replace it, or none is usable. Its unacknowledged writes may be lost in a failover,
/// and MariaDB reuses their GTIDs.
pub fn choose_upstream(
    view: &ClusterView,
    current: Option<&str>,
    mine: u64,
    is_verified: impl Fn(&str) -> bool,
) -> Option<String> {
    let holds = |member: &&MemberView| member.position_amount.is_some_and(|amount| amount >= mine);
    let works = |member: &&MemberView| member.server == ServerStatus::Running && !member.database_address.is_empty();
    let all = || view.members.iter().filter(|member| member.role == Role::Replica).filter(works);
    let is_verified = |member: &&MemberView| is_verified(&member.database_address);
    let is_right = |member: &&MemberView| member.verify.as_ref().is_none_or(|verify| verify.wrong_table().is_none());
    let replicas = || all().filter(is_right).filter(is_verified);
    // Who leaves the sync set for a moment is as good as before.
    let same = replicas().find(|member| current == Some(member.database_address.as_str()));
    // Where nobody is waited for, whoever has left the set once stays out of it.
    let counts = |member: &MemberView| member.in_sync_set || view.sync.mode == SyncMode::Async;
    let fit = |member: &&MemberView| counts(member) && member.lag.is_some() && holds(member);
    let best = || replicas().filter(fit).max_by_key(|member| member.position_amount);
    let is_alone = || match view.sync.mode {
        SyncMode::Sync => view.sync.required_acks == 0,
        SyncMode::Async => replicas().next().is_none(),
        SyncMode::Degraded | SyncMode::Outside => true,
    };
    let none_serves = || all().next().is_some() && replicas().next().is_none();
    let primary = || serving(view).filter(is_verified).filter(|_| is_alone() || none_serves());
    same.or_else(best).or_else(primary).map(|member| member.database_address.clone())
}
