//! Flow control: limits the replicas' apply backlog ([`crate::Settings::max_backlog_ms`]), because a failover waits for it.
//!
//! ```text
//!   best replica: applied, unapplied ─► its rate, and how long it needs ─► the rate that the primary should have
//!   primary: written ─────────────────► its rate ────────────────────────► too high: commits wait longer, too low: shorter
//! ```
//!
//! The throttle measures the backlog in transactions. A lag in seconds would compare two hosts' clocks, and keeps growing long
//! after the primary has slowed down. Data safety does not depend on the throttle.

use std::time::Duration;

use super::Member;
use crate::ids::MemberId;
use crate::state::SyncMode;
use crate::time::Clocks;

/// The shortest interval over which a rate is measured. Shorter ones are too noisy.
const MIN_RATE_WINDOW: Duration = Duration::from_millis(400);
/// A rate is measured over about this many transactions, but no longer than `MAX_RATE_WINDOW`. So few may also be in one commit
/// group, and are no backlog.
const FEW_TRANSACTIONS: f64 = 6.0;
const MAX_RATE_WINDOW: Duration = Duration::from_secs(3);
/// The target time for clearing a backlog, unless `max_backlog_ms` is longer. It allows for replica reports that are a second old.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);
/// The commit delay starts at this value. Throttling ends when it falls below `MIN_DELAY`.
const INITIAL_DELAY: Duration = Duration::from_micros(500);
const MIN_DELAY: Duration = Duration::from_micros(50);
const MAX_DELAY: Duration = Duration::from_millis(250);
/// The limit where a replica needs longer than `MAX_DELAY` for one transaction. MySQL allows no more.
const SLOW_MAX_DELAY: Duration = Duration::from_secs(1);

/// The delay is multiplied by this after each sample in which the replica keeps up.
const DELAY_DECAY: f64 = 0.7;

/// Computes the delay of each commit.
#[derive(Debug, Default)]
pub(super) struct CommitThrottle {
    delay: Duration,
    last_sample: Option<BacklogSample>,
    /// Transactions that the most advanced failover candidate applies in a second.
    apply_rate: f64,
}

/// Transaction counts at one observation.
#[derive(Clone, Copy, Debug)]
struct BacklogSample {
    written: TimedCount,
    applied: TimedCount,
    unapplied: u64,
}

/// A transaction count, with its time on the primary's clock.
#[derive(Clone, Copy, Debug)]
struct TimedCount {
    sampled_at: Duration,
    amount: u64,
}

impl TimedCount {
    /// Transactions per second. `None` if the interval is shorter than `window`.
    fn rate_since(self, before: Self, window: Duration) -> Option<f64> {
        let time = self.sampled_at.checked_sub(before.sampled_at).filter(|time| *time >= window)?;
        Some(self.amount.saturating_sub(before.amount) as f64 / time.as_secs_f64())
    }
}

impl CommitThrottle {
    /// Adjusts the commit delay to keep the backlog at half of `limit`.
    fn update(&mut self, sample: BacklogSample, limit: Duration) {
        let last = *self.last_sample.get_or_insert(sample);
        let has_few = (sample.applied.amount.saturating_sub(last.applied.amount) as f64) < FEW_TRANSACTIONS;
        let usual = if has_few { self.time_to_apply(FEW_TRANSACTIONS) } else { Duration::ZERO };
        let window = usual.clamp(MIN_RATE_WINDOW, MAX_RATE_WINDOW);
        let rates = sample.written.rate_since(last.written, window).zip(sample.applied.rate_since(last.applied, window));
        let Some((write_rate, apply_rate)) = rates else { return };
        self.last_sample = Some(sample);
        if apply_rate == 0.0 {
            // The applier is stalled on a large transaction, a lock or an error. Throttling would not help, so halve the delay.
            return self.set_delay(self.delay / 2);
        }
        self.apply_rate = if self.delay.is_zero() { apply_rate } else { (2.0 * self.apply_rate + apply_rate) / 3.0 };
        let limit = limit.max(self.time_to_apply(FEW_TRANSACTIONS));
        let backlog_s = sample.unapplied as f64 / self.apply_rate;
        if backlog_s < limit.as_secs_f64() / 8.0 {
            // The applier is mostly idle, so its rate does not show its capacity. Just reduce the delay.
            return self.set_delay(self.delay.mul_f64(DELAY_DECAY));
        }
        let headroom_s = limit.as_secs_f64() / 2.0 - backlog_s;
        let target_rate = self.apply_rate * (1.0 + headroom_s / limit.max(CATCH_UP_TIME).as_secs_f64()).clamp(0.5, 1.5);
        if !self.delay.is_zero() {
            // Square the ratio, because the delay is only a part of the commit time.
            self.set_delay(self.delay.mul_f64((write_rate / target_rate).powi(2).clamp(0.5, 3.0)));
        } else if headroom_s < 0.0 && write_rate > target_rate {
            self.set_delay(INITIAL_DELAY.max(self.time_to_apply(1.0) / 8));
        }
    }

    /// Zero while the apply rate is unknown.
    fn time_to_apply(&self, transactions: f64) -> Duration {
        Duration::try_from_secs_f64(transactions / self.apply_rate).unwrap_or_default()
    }

    fn set_delay(&mut self, delay: Duration) {
        let max = self.time_to_apply(1.0).clamp(MAX_DELAY, SLOW_MAX_DELAY);
        self.delay = if delay < MIN_DELAY { Duration::ZERO } else { delay.min(max) };
    }
}

impl Member {
    /// The delay for each commit. `None` if flow control is disabled.
    #[must_use]
    pub fn commit_delay(&self) -> Option<Duration> {
        let delay = if self.is_serving() { self.sync.throttle.delay } else { Duration::ZERO };
        (self.state.settings.max_backlog_ms > 0).then_some(delay)
    }

    /// Updates the delay from the replica reports that the leader sent. Without a failover candidate, there is no throttling.
    pub(in crate::member) fn watch_backlog(&mut self, now: Clocks) {
        let limit = Duration::from_millis(self.state.settings.max_backlog_ms);
        if limit.is_zero() {
            self.sync.throttle = CommitThrottle::default();
            return;
        }
        let Some((at, facts)) = &self.status else { return };
        let written = TimedCount { sampled_at: at.raw, amount: facts.position.amount() };
        let samples = self.state.active_databases().filter_map(|(member, _)| self.backlog_sample(member, now, written));
        match samples.max_by_key(|sample| sample.applied.amount) {
            Some(sample) => self.sync.throttle.update(sample, limit),
            None => self.sync.throttle = CommitThrottle::default(),
        }
    }

    fn backlog_sample(&self, member: MemberId, now: Clocks, written: TimedCount) -> Option<BacklogSample> {
        let counts = self.state.sync.mode == SyncMode::Async || self.state.sync.members.contains(&member);
        let is_candidate = counts && !self.state.members.get(&member)?.tags.nofailover && self.sync.streams(member, false);
        let peer = self.sync.peer(member, now).filter(|peer| is_candidate && !peer.wants_reclone)?;
        let (received, unapplied) = (peer.position.as_ref()?.amount(), peer.unapplied?);
        let at = now.raw.saturating_sub(Duration::from_millis(peer.age_ms));
        Some(BacklogSample {
            written,
            applied: TimedCount { sampled_at: at, amount: received.saturating_sub(unapplied) },
            unapplied,
        })
    }
}

#[cfg(test)]
mod tests;
