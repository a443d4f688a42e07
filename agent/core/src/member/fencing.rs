//! Fences a primary that cannot renew its lease, in the least disruptive way that still rules out two writable servers.
//!
//! ```text
//!   serving ── no renewal ──► suspended ── lease of the same epoch ──► serving, with its sessions
//!                                 └── replaced, or too long ──► killed
//! ```

use std::time::Duration;

use super::{Member, Op, Output};
use crate::ids::Epoch;
use crate::time::{Clocks, Deadline};

/// After this many renewal intervals without a grant, the primary may have lost the quorum.
const MISSED_RENEWALS: u32 = 3;
/// A shorter gap between lease grants never counts as a possible quorum loss, however short the lease is.
const GRANT_JITTER_TOLERANCE: Duration = Duration::from_secs(1);

/// What the supervisor does when the lease expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fence {
    /// It kills the server.
    Kill,
    /// It suspends the server, for at most [`crate::settings::SUSPENSION_LIMIT`].
    Suspend,
    /// It does nothing, because a cluster with a single voter cannot select another primary.
    Never,
}

#[derive(Debug, Default)]
pub(super) struct Fencing {
    can_suspend: bool,
    suspended: bool,
    /// When the last grant arrived, or this agent took over the server.
    confirmed_at: Option<Clocks>,
    /// Since when the coordinator has denied the lease because it is replacing this primary.
    denied_since: Option<Clocks>,
    /// At the last lease grant, this member was the only Raft voter.
    sole_voter: bool,
    /// Set while the supervisor may be ignoring lease deadlines (sole voter). Cleared once the supervisor accepts a deadline
    /// later than the one stored here.
    unenforced_deadline: Option<Deadline>,
}

impl Fencing {
    pub(super) fn on_switch_state(&mut self, can_suspend: bool, suspended: bool, ignores_deadline: bool) {
        (self.can_suspend, self.suspended) = (can_suspend, suspended);
        self.unenforced_deadline = self.unenforced_deadline.or_else(|| ignores_deadline.then(|| Deadline(Clocks::default())));
    }

    pub(super) fn on_adopted(&mut self, now: Clocks) {
        self.confirmed_at = Some(now);
    }

    /// Records a lease grant. Also clears `suspended`, because the [`Output::Arm`] that follows a grant resumes the server.
    pub(super) fn on_lease_granted(&mut self, now: Clocks, deadline: Deadline, sole_voter: bool) {
        (self.confirmed_at, self.denied_since, self.suspended, self.sole_voter) = (Some(now), None, false, sole_voter);
        self.unenforced_deadline = sole_voter.then_some(deadline).or(self.unenforced_deadline);
    }

    pub(super) fn on_lease_denied(&mut self, now: Clocks) {
        self.denied_since.get_or_insert(now);
    }

    pub(super) fn on_deadline_armed(&mut self, deadline: Deadline) {
        self.unenforced_deadline.take_if(|unenforced| deadline.0.raw > unenforced.0.raw);
    }
}

impl Member {
    /// What the supervisor must do when the deadline of the latest [`Output::Arm`] passes.
    #[must_use]
    pub fn fence_action(&self) -> Fence {
        match self.fencing {
            Fencing { sole_voter: true, .. } => Fence::Never,
            Fencing { can_suspend: true, .. } => Fence::Suspend,
            _ => Fence::Kill,
        }
    }

    /// Whether the server is suspended until its lease is renewed.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.fencing.suspended && self.writable_epoch().is_some()
    }

    /// Whether this member, so far the only Raft voter, may add another voter. More voters make a failover possible, so the
    /// supervisor must first enforce lease deadlines again.
    #[must_use]
    pub fn may_add_voter(&self) -> bool {
        let may_be_writable = self.record.appointed.is_some_and(|(epoch, _)| epoch > self.record.vacated);
        let may_ignore_deadline = self.fencing.unenforced_deadline.is_some() || self.supervisor.is_none();
        self.state.members.len() > 1 && !(may_be_writable && may_ignore_deadline)
    }

    pub(crate) fn misses_renewals(&self, now: Clocks) -> bool {
        self.time_since_grant(now) > (self.state.settings.renew_interval() * MISSED_RENEWALS).max(GRANT_JITTER_TOLERANCE)
    }

    /// Whether no grant has arrived for so long that a successor may be primary, making reads here stale. The lease lasts longer
    /// than this only to allow an agent restart.
    pub(super) fn is_isolated(&self, now: Clocks) -> bool {
        self.state.settings.tolerates_stalls() && self.time_since_grant(now) > self.state.settings.quorum_timeout()
    }

    fn time_since_grant(&self, now: Clocks) -> Duration {
        self.fencing.confirmed_at.map_or(Duration::ZERO, |at| now.at_most_since(at))
    }

    pub(super) fn watch_lease(&mut self, now: Clocks) {
        let Some(epoch) = self.writable_epoch() else {
            self.expire_promotion(now);
            return;
        };
        let settings = &self.state.settings;
        let is_replaced =
            self.fencing.denied_since.is_some_and(|at| now.at_least_since(at) > settings.renew_interval() * MISSED_RENEWALS);
        if self.fencing.unenforced_deadline.is_some() && !is_replaced {
            return;
        }
        let has_lease = self.has_lease_margin(epoch, now);
        if self.fencing.can_suspend && self.is_serving() && !is_replaced {
            if (self.is_isolated(now) || !has_lease) && !std::mem::replace(&mut self.fencing.suspended, true) {
                self.outputs.push_back(Output::Suspend { epoch });
            }
        } else if !has_lease || (is_replaced && self.is_serving()) {
            self.fence_permanently(now, epoch);
        }
    }

    /// Fences the server by killing it. If enough of the lease remains, blocks the server's writes before the kill.
    fn fence_permanently(&mut self, now: Clocks, epoch: Epoch) {
        let kill_budget = Duration::from_millis(self.state.settings.kill_budget_ms);
        let has_time = self.lease.left(epoch, now) > kill_budget && !self.fencing.suspended;
        match self.running_op.as_ref().map(|running| &running.op) {
            Some(Op::SoftFence) if has_time => {}
            None if has_time && self.is_serving() => {
                self.announce_to_routers(epoch, false);
                self.problem = "fencing itself: the lease could not be renewed".to_owned();
                self.start_op(now, Op::SoftFence);
            }
            _ => self.kill("the lease expired"),
        }
    }
}
