//! Tracks when the cluster last took writes. Outages are measured from that moment.

use std::time::Duration;

use super::Member;
use crate::message::LastWritable;
use crate::state::Phase;
use crate::time::Clocks;

/// A member that has had no reply for this many renew intervals may itself be cut off.
const CONTACT_INTERVALS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct OutageClock {
    /// A clock reading, and how long before that reading the cluster last took writes. A single reading cannot express this,
    /// because the last write may predate this host's boot.
    last_writable: Option<(Clocks, LastWritable)>,
    /// The server was found unable to take writes after it was last found writable.
    interrupted: bool,
    total_stall_time: Duration,
    /// The last reply of a leader with a quorum, and the [`Member::primary_silence`] until then.
    silence: Option<(Clocks, Duration)>,
}

impl Member {
    /// Records whether this member's server takes writes now. Runs before each event, so a server that crashes counts as writable
    /// until its exit is reported.
    pub(super) fn observe_writes(&mut self, now: Clocks) {
        let commits_return = self.sync.has_enough_acks() && !self.sync.commits_stalled();
        if !self.may_write(now) || !commits_return || self.health.is_hung() {
            self.outage.interrupted = true;
            return;
        }
        let observed_in = self.writable_epoch();
        let before = self.outage.last_writable.replace((now, LastWritable { ago_ms: 0, observed_in }));
        if std::mem::take(&mut self.outage.interrupted)
            && let Some((at, _)) = before.filter(|(_, before)| before.observed_in == observed_in)
        {
            self.outage.total_stall_time += now.at_most_since(at);
        }
    }

    /// Handles the leader's statement of how long ago the primary last took writes.
    pub(super) fn on_last_writable(&mut self, now: Clocks, ago_ms: Option<u64>) {
        // An older leader does not send this age, so fall back to the last message on a live replication stream.
        let streamed_ago_ms =
            || self.report(now).receiver.filter(|receiver| receiver.connected).map(|receiver| receiver.silent_ms);
        let is_serving = self.state.phase_of(self.state.epoch) == Some(&Phase::Serving);
        if let Some(ago_ms) = ago_ms.or_else(|| streamed_ago_ms().filter(|_| is_serving)) {
            // Count from when the request was sent, because the reply may have been queued while this agent was paused.
            self.learn_last_writable(self.last_renew.unwrap_or(now), ago_ms);
        }
    }

    /// Notes that the cluster took writes `ago_ms` before `at`, according to the leader or to the previous agent process.
    pub fn learn_last_writable(&mut self, at: Clocks, ago_ms: u64) {
        let is_first_hand = self.outage.last_writable.is_some_and(|(_, known)| known.observed_in == Some(self.newest_epoch()));
        if !is_first_hand {
            self.outage.last_writable = Some((at, LastWritable { ago_ms, observed_in: None }));
        }
    }

    /// When the cluster last took writes, as far as this member knows.
    #[must_use]
    pub fn last_writable(&self, now: Clocks) -> Option<LastWritable> {
        self.outage.last_writable.map(|(at, known)| known.aged_by(now.at_most_since(at)))
    }

    /// How long the primary has not been known to take writes, without the time in which this member was cut off itself. A new
    /// leader continues its predecessor's wait from here.
    #[must_use]
    pub fn primary_silence(&self, now: Clocks) -> Duration {
        let Some(((at, before), writable)) = self.outage.silence.zip(self.last_writable(now)) else { return Duration::ZERO };
        let counted = before + now.at_least_since(at).min(self.state.settings.renew_interval() * CONTACT_INTERVALS);
        counted.min(Duration::from_millis(writable.ago_ms))
    }

    pub(super) fn count_primary_silence(&mut self, now: Clocks, quorum_age_ms: Option<u64>) {
        if quorum_age_ms.is_some_and(|age| Duration::from_millis(age) < self.state.settings.patience() / 2) {
            self.outage.silence = Some((now, self.primary_silence(now)));
        }
    }

    /// The total time of write stalls that ended without a primary change. The promotion history has no entry for them.
    #[must_use]
    pub fn stalled(&self) -> Duration {
        self.outage.total_stall_time
    }
}
