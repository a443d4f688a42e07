//! Flow control: limits the replicas' apply backlog ([`crate::Settings::max_backlog_ms`]), because a failover waits for it.
//!
//! ```text
//!   best replica: applied, unapplied ─► its rate, and how long it needs ─► the rate that the primary should have
//!   primary: written ─────────────────► its rate ────────────────────────► too high: commits wait longer, too low: shorter
//! ```
//!
//! It uses transaction counts, because time lag compares clocks and keeps growing long after the primary has slowed down. Safety
//! does not depend on it.

use std::time::Duration;

use super::Member;
use crate::ids::MemberId;
use crate::state::SyncMode;
use crate::time::Clocks;

/// Rates over less than this are noise.
const WINDOW: Duration = Duration::from_millis(400);
/// A backlog is worked off within about this, or its limit if that is longer: news of a replica take up to a second.
const HORIZON: Duration = Duration::from_secs(2);
/// The delay with which it begins, the one below which it ends, and the longest.
const FIRST: Duration = Duration::from_micros(500);
const LEAST: Duration = Duration::from_micros(50);
const MOST: Duration = Duration::from_millis(250);

/// What is left of it after each look at a replica that keeps up.
const EASE: f64 = 0.7;

/// How long commits wait.
#[derive(Debug, Default)]
pub(super) struct CommitThrottle {
    delay: Duration,
    last: Option<BacklogSample>,
    /// Transactions that the best replica applies in a second.
    applies: f64,
}

/// Transactions at one look.
#[derive(Clone, Copy, Debug)]
struct BacklogSample {
    written: Count,
    applied: Count,
    unapplied: u64,
}

/// So many by this instant of the primary's clock.
#[derive(Clone, Copy, Debug)]
struct Count {
    at: Duration,
    amount: u64,
}

// === impl Count ===

impl Count {
    /// A second; `None` where that cannot be told yet.
    fn rate_since(self, before: Self) -> Option<f64> {
        let time = self.at.checked_sub(before.at).filter(|time| *time >= WINDOW)?;
        Some(self.amount.saturating_sub(before.amount) as f64 / time.as_secs_f64())
    }
}

// === impl CommitThrottle ===

impl CommitThrottle {
    /// Aims at half of the `limit`.
    fn look(&mut self, look: BacklogSample, limit: Duration) {
        let last = *self.last.get_or_insert(look);
        let Some((writes, applies)) = look.written.rate_since(last.written).zip(look.applied.rate_since(last.applied)) else {
            return;
        };
        self.last = Some(look);
        if applies == 0.0 {
            // It stands at one large change, at a lock or at an error: fewer commits would not help it.
            return self.set(self.delay / 2);
        }
        self.applies = if self.delay.is_zero() { applies } else { (2.0 * self.applies + applies) / 3.0 };
        let needs = look.unapplied as f64 / self.applies;
        if needs < limit.as_secs_f64() / 8.0 {
            // It waits for work: what it applies does not tell what it could.
            return self.set(self.delay.mul_f64(EASE));
        }
        let spare = limit.as_secs_f64() / 2.0 - needs;
        let wanted = self.applies * (1.0 + spare / limit.max(HORIZON).as_secs_f64()).clamp(0.5, 1.5);
        if !self.delay.is_zero() {
            // Squared: the delay is only a part of what a commit takes.
            self.set(self.delay.mul_f64((writes / wanted).powi(2).clamp(0.5, 3.0)));
        } else if spare < 0.0 && writes > wanted {
            self.delay = FIRST;
        }
    }

    fn set(&mut self, delay: Duration) {
        self.delay = if delay < LEAST { Duration::ZERO } else { delay.min(MOST) };
    }
}

// === impl Member ===

impl Member {
    /// How long the server should let each commit wait; `None` where the cluster has no such setting.
    #[must_use]
    pub fn commit_delay(&self) -> Option<Duration> {
        let delay = if self.is_serving() { self.sync.brake.delay } else { Duration::ZERO };
        (self.state.settings.max_backlog_ms > 0).then_some(delay)
    }

    /// The leader has told of the replicas. Where none could take over, nobody is waited for.
    pub(in crate::member) fn watch_backlog(&mut self, now: Clocks) {
        let limit = Duration::from_millis(self.state.settings.max_backlog_ms);
        if limit.is_zero() {
            self.sync.brake = CommitThrottle::default();
            return;
        }
        let Some((at, facts)) = &self.status else { return };
        let written = Count { at: at.raw, amount: facts.position.amount() };
        let looks = self.state.staying_databases().filter_map(|(member, _)| self.look_at(member, now, written));
        match looks.max_by_key(|look| look.applied.amount) {
            Some(look) => self.sync.brake.look(look, limit),
            None => self.sync.brake = CommitThrottle::default(),
        }
    }

    fn look_at(&self, member: MemberId, now: Clocks, written: Count) -> Option<BacklogSample> {
        let counts = self.state.sync.mode == SyncMode::Async || self.state.sync.members.contains(&member);
        let may_take_over = counts && !self.state.members.get(&member)?.tags.nofailover && self.sync.streams(member, false);
        let peer = self.sync.peer(member, now).filter(|peer| may_take_over && !peer.wants_reclone)?;
        let (held, unapplied) = (peer.position.as_ref()?.amount(), peer.unapplied?);
        let at = now.raw.saturating_sub(Duration::from_millis(peer.age_ms));
        Some(BacklogSample { written, applied: Count { at, amount: held.saturating_sub(unapplied) }, unapplied })
    }
}

#[cfg(test)]
mod tests;
