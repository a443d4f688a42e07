//! The members' latest reports, and the facts derived from them.

use std::time::Duration;

use super::Coordinator;
use crate::ids::{MemberId, Nonce};
use crate::message::{Report, Role};
use crate::position::Position;
use crate::time::Clocks;

/// A report counts as fresh for this many renew intervals.
const FRESH_INTERVALS: u32 = 3;

/// A member's last report.
#[derive(Clone, Debug)]
pub struct Seen {
    /// When it came.
    pub at: Clocks,
    /// Its supervisor.
    pub nonce: Option<Nonce>,
    /// What it said.
    pub report: Report,
    /// It said twice in a row that it is far behind in applying. (Once may be the first write after a long pause.)
    pub late: bool,
}

// === impl Coordinator ===

impl Coordinator {
    pub(crate) fn is_fresh(&self, now: Clocks, seen: &Seen) -> bool {
        now.at_least_since(seen.at) < self.state.settings.renew_interval() * FRESH_INTERVALS
    }

    pub(crate) fn fresh_report(&self, now: Clocks, member: MemberId) -> Option<&Report> {
        self.seen.get(&member).filter(|seen| self.is_fresh(now, seen)).map(|seen| &seen.report)
    }

    /// A table in which the member's rows are known to be wrong, as it said last.
    pub(super) fn wrong_table(&self, member: MemberId) -> Option<&str> {
        self.seen.get(&member)?.report.verify.as_ref()?.wrong_table()
    }

    /// The member's last complaint, if it says that others cannot connect to its server.
    pub(super) fn unreachable(&self, member: MemberId) -> Option<&str> {
        Some(self.seen.get(&member)?.report.trouble.as_str()).filter(|trouble| crate::Reason::AddressUnreachable.is_in(trouble))
    }

    /// What the primary held when it last told, whatever became of it since.
    #[must_use]
    pub fn primary_position(&self) -> Option<&Position> {
        self.primary_held().map(|(_, position)| position)
    }

    /// The same, and when. A leader that never heard of the primary goes by what the others were told.
    pub(crate) fn primary_held(&self) -> Option<(Clocks, &Position)> {
        let told = |seen: &'_ Seen| seen.report.epoch == self.state.epoch && seen.report.primary_held.is_some();
        let others = || {
            self.seen.values().filter(|seen| told(seen)).filter_map(|seen| Some((seen.at, seen.report.primary_held.as_ref()?)))
        };
        self.held
            .as_ref()
            .map(|(at, position)| (*at, position))
            .or_else(|| others().max_by_key(|(_, position)| position.amount()))
    }

    /// What `member` does by its last report, `Detached` if that is old; `None` while a new leader has not heard of it yet.
    #[must_use]
    pub fn last_role(&self, now: Clocks, member: MemberId) -> Option<Role> {
        let known = self.seen.contains_key(&member) || now.at_least_since(self.elected_at) > self.state.settings.silence() * 2;
        known.then(|| self.fresh_report(now, member).map_or(Role::Detached, |report| report.role))
    }

    /// The last reports, with their age.
    pub fn reports(&self, now: Clocks) -> impl Iterator<Item = (MemberId, Duration, &Report)> {
        self.seen.iter().map(move |(id, seen)| (*id, now.at_least_since(seen.at), &seen.report))
    }
}
