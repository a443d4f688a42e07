//! Tracks when the cluster last took writes. Outages are measured from that moment.

use std::time::Duration;

use super::Member;
use crate::message::LastWritable;
use crate::state::Phase;
use crate::time::Clocks;

#[derive(Debug, Default)]
pub(super) struct OutageClock {
    /// What was known, and when. The moment itself may lie before this machine's boot.
    known: Option<(Clocks, LastWritable)>,
    /// The server has been seen not to take writes since then.
    interrupted: bool,
    stalled: Duration,
}

impl Member {
    /// Runs before each event, so a server that crashes counts as writable until its exit is reported.
    pub(super) fn observe_writes(&mut self, now: Clocks) {
        let commits_return = self.sync.has_enough_acks() && !self.sync.commits_stalled();
        if !self.may_write(now) || !commits_return || self.health.is_hung() {
            self.outage.interrupted = true;
            return;
        }
        let observed_in = self.writable_epoch();
        let before = self.outage.known.replace((now, LastWritable { ago_ms: 0, observed_in }));
        if std::mem::take(&mut self.outage.interrupted)
            && let Some((at, _)) = before.filter(|(_, before)| before.observed_in == observed_in)
        {
            self.outage.stalled += now.at_most_since(at);
        }
    }

    /// Handles the value in the leader's reply to a report.
    pub(super) fn on_last_writable(&mut self, now: Clocks, ago_ms: Option<u64>) {
        // An older leader does not send it. A live replication stream is then the best evidence.
        let streamed_ago_ms =
            || self.report(now).receiver.filter(|receiver| receiver.connected).map(|receiver| receiver.silent_ms);
        let is_serving = self.state.phase_of(self.state.epoch) == Some(&Phase::Serving);
        if let Some(ago_ms) = ago_ms.or_else(|| streamed_ago_ms().filter(|_| is_serving)) {
            // Counted from the request, because the reply may have waited while this agent was frozen.
            self.learn_last_writable(self.last_renew.unwrap_or(now), ago_ms);
        }
    }

    /// Notes that the cluster took writes `ago_ms` before `at`, according to the leader or to this agent's predecessor.
    pub fn learn_last_writable(&mut self, at: Clocks, ago_ms: u64) {
        let is_first_hand = self.outage.known.is_some_and(|(_, known)| known.observed_in == Some(self.newest_epoch()));
        if !is_first_hand {
            self.outage.known = Some((at, LastWritable { ago_ms, observed_in: None }));
        }
    }

    /// When the cluster last took writes, as far as this member knows.
    #[must_use]
    pub fn last_writable(&self, now: Clocks) -> Option<LastWritable> {
        self.outage.known.map(|(at, known)| known.after(now.at_most_since(at)))
    }

    /// The total of the write stalls that this primary recovered from within an epoch. The history has no entry for them.
    #[must_use]
    pub fn stalled(&self) -> Duration {
        self.outage.stalled
    }
}
