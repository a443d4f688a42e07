//! The checks before a switchover. They run while writes continue, and change nothing.
//!
//! ```text
//!   primary: can writes stop at once? ─► primary's position ─► replicas: can they apply it within a second?
//! ```
//!
//! Members are asked directly, because a bulk change may have committed since their last periodic report. Safety does not depend
//! on these checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use crate::compat::names::preflight::*;
use crate::coordinator::enough_answers;
use crate::state::SyncMode;
use crate::{ClusterState, MemberId, Position};

/// How long each check waits. A switchover that passes stalls writes for less than this.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a replica must not be promoted yet, although it has caught up. Agents compare this text, so it must not change.
pub const ARCHIVE_BEHIND: &str =
    "its WAL or binlog begins at its last clone or repair, and the archive has not reached that point yet";

/// What a member is asked to check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    /// No statement or lock would delay the demotion.
    Primary,
    /// The replica can apply the primary's writes up to this position within the check's timeout.
    Replica(Position),
}

/// The result of a [`Check`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// The check passed. Holds the server's position.
    Ready(Position),
    /// Why the switchover must wait.
    Blocked(String),
}

/// The replicas that a switchover may have to wait for: its [`promotion_targets`] and, in `Sync` mode, the synchronous replicas.
/// Empty if there is no promotion target.
#[must_use]
pub fn replicas(state: &ClusterState, to: Option<MemberId>) -> BTreeSet<MemberId> {
    let mut replicas: BTreeSet<MemberId> = promotion_targets(state, to).collect();
    if !replicas.is_empty() && state.sync.mode == SyncMode::Sync {
        replicas.extend(&state.sync.members);
    }
    replicas
}

/// Why the switchover must wait, given which of its [`replicas`] are `blocked`. A promotion needs a ready target, and the
/// positions of enough synchronous replicas.
#[must_use]
pub fn blocker(state: &ClusterState, to: Option<MemberId>, blocked: &BTreeMap<MemberId, String>) -> Option<String> {
    let mut ready = replicas(state, to);
    ready.retain(|id| !blocked.contains_key(id));
    // The choice among the targets passes over one that lags, but knows nothing of the archive.
    let may_leave_gap = promotion_targets(state, to).any(|id| blocked.get(&id).is_some_and(|reason| reason == ARCHIVE_BEHIND));
    let has_target = !may_leave_gap && promotion_targets(state, to).any(|id| ready.contains(&id));
    let passes = blocked.is_empty() || (has_target && (state.sync.mode != SyncMode::Sync || enough_answers(state, &ready)));
    (!passes).then(|| blocked.iter().map(|(id, reason)| describe(state, *id, reason)).collect::<Vec<_>>().join("; "))
}

/// The members that must be able to connect to `member`'s server before it is promoted, because its commits would wait for them.
#[must_use]
pub fn required_followers(state: &ClusterState, member: MemberId) -> BTreeSet<MemberId> {
    let primary = state.primary.as_ref().map(|primary| primary.member);
    let counts = |id: &MemberId| primary == Some(member) || primary == Some(*id) || state.sync.members.contains(id);
    state.databases().map(|(id, _)| id).filter(|id| *id != member).filter(counts).collect()
}

/// A [`Readiness::Blocked`] reason with the name of its member.
#[must_use]
pub fn describe(state: &ClusterState, member: MemberId, reason: &str) -> String {
    let name = state.members.get(&member).map(|info| info.name.clone()).filter(|name| !name.is_empty());
    format!("{}: {reason}", name.unwrap_or_else(|| member.to_string()))
}

/// The members that a switchover may promote: `to` if it is a candidate, or all candidates if `to` is `None`.
pub fn promotion_targets(state: &ClusterState, to: Option<MemberId>) -> impl Iterator<Item = MemberId> {
    state.databases().map(|(id, _)| id).filter(move |id| state.is_candidate(*id) && to.is_none_or(|to| to == *id))
}

/// The replicas that become [`promotion_targets`] when they join the sync set.
pub fn future_targets(state: &ClusterState, to: Option<MemberId>) -> impl Iterator<Item = MemberId> {
    let allowed = state.active_databases().filter(|(_, info)| !info.tags.nofailover && !info.tags.nosync).map(|(id, _)| id);
    let is_outside = |id: &MemberId| !state.sync.members.contains(id) && !state.is_primary_in(*id, state.epoch);
    allowed.filter(is_outside).filter(move |id| state.sync.mode == SyncMode::Sync && to.is_none_or(|to| to == *id))
}
