//! In-place restore: the primary steps down, swaps in the prepared data directory, and is promoted again.
//!
//! No replica is promoted meanwhile, although they hold all writes. If the swap times out, it is cancelled and one of them is.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Coordinator;
use crate::message::ServerStatus;
use crate::retry::SWAP_DEMOTION;
use crate::state::{AppointReason, Command, Phase, Primary, Restoring};
use crate::time::Clocks;

/// A member that is to restore and is not heard for so long does not come back soon.
const SILENT: Duration = Duration::from_secs(30);
/// The exchange itself takes a moment; a server may need long for its stop and its start. Data that come to another version say how long.
const LONGEST: Duration = Duration::from_secs(600);
/// A restore is called off again after this, while the state does not show it.
const END_AGAIN: Duration = Duration::from_secs(1);

// === impl Coordinator ===

impl Coordinator {
    /// A restore that was agreed on, and for which the primary has to stop.
    pub(super) fn restore_wanted(&mut self, now: Clocks, primary: &Primary) -> Option<(AppointReason, String)> {
        let restoring = self.state.restoring.clone()?;
        if primary.phase != Phase::Serving {
            return Some((AppointReason::Restart, restoring.why));
        }
        if SWAP_DEMOTION.is_exhausted(self.demotions_refused) {
            self.cancel_restore(now, &restoring, "the primary could not stop its writes");
        }
        self.may_demote(now, SWAP_DEMOTION).then_some((AppointReason::Switchover, restoring.why))
    }

    fn cancel_restore(&mut self, now: Clocks, restoring: &Restoring, why: &str) {
        if self.restore_ended.is_none_or(|at| now.at_least_since(at) > END_AGAIN) {
            self.restore_ended = Some(now);
            self.log(format!("the restore on {} is cancelled ({why})", restoring.member));
            self.propose(Command::EndRestore { number: restoring.number });
        }
    }

    /// Appoints it once its server runs on those data.
    pub(super) fn await_restored(&mut self, now: Clocks, lease_over: bool) {
        let (Some(restoring), Some(replacement)) = (self.state.restoring.clone(), self.replacement.as_ref()) else { return };
        let (member, epoch, waited) = (restoring.member, replacement.epoch, now.at_least_since(replacement.began));
        self.status = format!("{member} is replacing its data: {}", restoring.why);
        let silent = self.seen.get(&member).is_none_or(|seen| now.at_least_since(seen.at) > SILENT) && waited > SILENT;
        let report = self.fresh_report(now, member);
        let refused = report.is_some_and(|report| report.not_restored == Some(restoring.number));
        let longest = restoring.upgrade.map_or(LONGEST, |limit| Duration::from_secs(limit.into()));
        if refused || silent || waited > longest {
            self.cancel_restore(now, &restoring, &format!("refused: {refused}, unreachable: {silent}"));
            return;
        }
        let Some(report) = report.filter(|report| report.life == Some(restoring.life)) else { return };
        let bound = report.frozen.is_some_and(|(_, up_to)| up_to >= epoch);
        let ready = report.server == ServerStatus::Running && report.vacated >= epoch && !bound && lease_over;
        if let Some(position) = report.position.clone().filter(|_| ready) {
            self.appoint(now, member, BTreeSet::new(), Some(position), false);
        }
    }
}
