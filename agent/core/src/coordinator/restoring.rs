//! In-place restore: the primary steps down, replaces its data directory with the restored one, and is promoted again.
//!
//! No replica is promoted meanwhile, although the replicas hold all writes. If the swap times out, the restore is cancelled and a
//! replica is promoted.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Coordinator;
use crate::message::ServerStatus;
use crate::retry::SWAP_DEMOTION;
use crate::state::{Command, Phase, Primary, PromotionReason, Restoring};
use crate::time::Clocks;

/// The restore is cancelled if its member is unreachable for this long.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for the swap, including a possibly slow server stop and start. A major upgrade sets its own timeout.
const SWAP_TIMEOUT: Duration = Duration::from_secs(600);
/// A cancellation is proposed at this interval until the cluster state no longer lists the restore.
const CANCEL_RETRY: Duration = Duration::from_secs(1);

impl Coordinator {
    /// The reason to make the primary step down, once Raft has committed an in-place restore. Cancels the restore if the primary
    /// has refused its demotion too often.
    pub(super) fn restore_trigger(&mut self, now: Clocks, primary: &Primary) -> Option<(PromotionReason, String)> {
        let restoring = self.state.restoring.clone()?;
        if primary.phase != Phase::Serving {
            return Some((PromotionReason::Restart, restoring.why));
        }
        if SWAP_DEMOTION.is_exhausted(self.demotions_refused) {
            self.cancel_restore(now, &restoring, "the primary could not stop its writes");
        }
        self.may_demote(now, SWAP_DEMOTION).then_some((PromotionReason::Switchover, restoring.why))
    }

    fn cancel_restore(&mut self, now: Clocks, restoring: &Restoring, reason: &str) {
        if self.restore_cancelled_at.is_none_or(|at| now.at_least_since(at) > CANCEL_RETRY) {
            self.restore_cancelled_at = Some(now);
            self.log(format!("the restore on {} is cancelled ({reason})", restoring.member));
            self.propose(Command::EndRestore { number: restoring.number });
        }
    }

    /// Promotes the restoring member once its server runs on the restored data.
    pub(super) fn await_restored(&mut self, now: Clocks, lease_expired: bool) {
        let (Some(restoring), Some(replacement)) = (self.state.restoring.clone(), self.replacement.as_ref()) else { return };
        let (member, epoch, waited) = (restoring.member, replacement.epoch, now.at_least_since(replacement.started));
        self.status = format!("{member} is replacing its data: {}", restoring.why);
        let unreachable = self.reports.get(&member).is_none_or(|last| now.at_least_since(last.at) > UNREACHABLE_TIMEOUT)
            && waited > UNREACHABLE_TIMEOUT;
        let report = self.fresh_report(now, member);
        let refused = report.is_some_and(|report| report.not_restored == Some(restoring.number));
        let timeout = restoring.upgrade.map_or(SWAP_TIMEOUT, |limit| Duration::from_secs(limit.into()));
        if refused || unreachable || waited > timeout {
            self.cancel_restore(now, &restoring, &format!("refused: {refused}, unreachable: {unreachable}"));
            return;
        }
        let Some(report) = report.filter(|report| report.life == Some(restoring.life)) else { return };
        let is_frozen = report.frozen.is_some_and(|(_, up_to)| up_to >= epoch);
        let ready = report.server == ServerStatus::Running && report.vacated >= epoch && !is_frozen && lease_expired;
        if let Some(position) = report.position.clone().filter(|_| ready) {
            self.propose_promotion(now, member, BTreeSet::new(), Some(position), false);
        }
    }
}
