//! The members' latest reports, and the facts derived from them.

use std::ops::Deref;
use std::time::Duration;

use super::Coordinator;
use crate::ids::{Epoch, MemberId, Nonce};
use crate::message::{Report, Role};
use crate::position::Position;
use crate::time::Clocks;
use crate::{Reason, Reasons};

/// A report counts as fresh for this many renew intervals, unless members are slow.
pub(super) const FRESH_INTERVALS: u32 = 3;

#[derive(Clone, Debug)]
pub struct LastReport {
    /// When the report arrived.
    pub at: Clocks,
    /// Identifies the current run of the member's supervisor.
    pub nonce: Option<Nonce>,
    pub report: Report,
    /// Two consecutive reports showed a high apply lag. A single such report may be due to the first write after a long pause.
    pub late: bool,
}

/// A member's last report with its reasons, which are read from the text once, when it arrives.
#[derive(Clone, Debug)]
pub(crate) struct ReceivedReport {
    last: LastReport,
    problems: Reasons,
    warnings: Vec<Reasons>,
}

impl ReceivedReport {
    pub(super) fn new(last: LastReport) -> Self {
        let (problems, warnings) = last.report.problems_and_warnings();
        Self { last, problems, warnings }
    }

    pub(super) fn has_problem(&self, reason: Reason) -> bool {
        self.problems.has(reason)
    }

    pub(super) fn warning_of(&self, reason: Reason) -> Option<&String> {
        self.report.warnings.get(self.warnings.iter().position(|reasons| reasons.has(reason))?)
    }

    pub(super) fn is_current_replica(&self, epoch: Epoch) -> bool {
        crate::health::is_current_replica(&self.report, self.problems, epoch)
    }
}

impl Deref for ReceivedReport {
    type Target = LastReport;

    fn deref(&self) -> &LastReport {
        &self.last
    }
}

impl Coordinator {
    pub(crate) fn is_fresh(&self, now: Clocks, last: &LastReport) -> bool {
        let settings = &self.state.settings;
        now.at_least_since(last.at)
            < if self.network.is_slow { settings.patience() } else { settings.renew_interval() * FRESH_INTERVALS }
    }

    pub(crate) fn fresh_report(&self, now: Clocks, member: MemberId) -> Option<&Report> {
        self.fresh(now, member).map(|last| &last.report)
    }

    pub(super) fn fresh(&self, now: Clocks, member: MemberId) -> Option<&ReceivedReport> {
        self.reports.get(&member).filter(|last| self.is_fresh(now, last))
    }

    /// A table with known incorrect rows, according to the member's last report.
    pub(super) fn mismatched_table(&self, member: MemberId) -> Option<&str> {
        self.reports.get(&member)?.report.verify.as_ref()?.wrong_table()
    }

    /// Whether the member's server has crashed repeatedly. That becomes a warning once it has stayed up for a while.
    pub(super) fn keeps_crashing(&self, member: MemberId) -> bool {
        let reason = Reason::ServerCrashing;
        self.reports.get(&member).is_some_and(|last| last.has_problem(reason) || last.warning_of(reason).is_some())
    }

    /// The member's last reported problem, but only if it says that the member's server address is unreachable.
    pub(super) fn address_problem(&self, member: MemberId) -> Option<&str> {
        let last = self.reports.get(&member)?;
        last.has_problem(Reason::AddressUnreachable).then_some(&last.report.trouble)
    }

    /// The primary's last reported position, even if it has failed since.
    #[must_use]
    pub fn primary_position(&self) -> Option<&Position> {
        self.timed_primary_position().map(|(_, position)| position)
    }

    /// The primary's last position and when it was reported. Without a report from the primary, uses the position that the
    /// replicas last learned.
    pub(crate) fn timed_primary_position(&self) -> Option<(Clocks, &Position)> {
        let has_position = |last: &'_ LastReport| last.report.epoch == self.state.epoch && last.report.primary_held.is_some();
        let others = || {
            self.reports
                .values()
                .filter(|last| has_position(last))
                .filter_map(|last| Some((last.at, last.report.primary_held.as_ref()?)))
        };
        self.last_position
            .as_ref()
            .map(|(at, position)| (*at, position))
            .or_else(|| others().max_by_key(|(_, position)| position.amount()))
    }

    /// The last reported role, or `Detached` if the report is stale. `None` while a new leader awaits the first report.
    #[must_use]
    pub fn last_role(&self, now: Clocks, member: MemberId) -> Option<Role> {
        let known = self.reports.contains_key(&member)
            || now.at_least_since(self.elected_at) > self.state.settings.suspicion_timeout() * 2;
        known.then(|| self.fresh_report(now, member).map_or(Role::Detached, |report| report.role))
    }

    /// The last reports, with their age.
    pub fn reports(&self, now: Clocks) -> impl Iterator<Item = (MemberId, Duration, &Report)> {
        self.reports.iter().map(move |(id, last)| (*id, now.at_least_since(last.at), &last.report))
    }
}
