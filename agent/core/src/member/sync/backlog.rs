//! Tracks which replicas have caught up. A streaming replica may still lack what was written while it was down.
//!
//! Commits would wait for it to receive that backlog, and a failover for it to apply it. So it joins the sync set only when it
//! has caught up, or when it stops gaining, because a primary that is faster than its replica must wait for it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::ids::MemberId;
use crate::message::PeerSummary;
use crate::position::Position;
use crate::time::Clocks;

/// A replica that has come no closer for so long counts, however far it is behind.
const PATIENCE: Duration = Duration::from_secs(10);
/// The same for one that holds everything, and whose applier comes no closer: no commit waits for that, and a second copy is worth more
/// than a quick failover.
const PATIENCE_WITH_APPLIER: Duration = Duration::from_secs(3);
/// A failover to a replica may wait so long for its applier.
const APPLY_MAX_MS: u64 = 1000;
/// Between two marks.
const MARK_EACH: Duration = Duration::from_millis(100);

/// What the serving server held lately, and who is behind that.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Oldest first; whoever holds one of them has caught up.
    marks: VecDeque<(Clocks, Position)>,
    behind: BTreeMap<MemberId, Behind>,
}

/// A replica that streams and is behind.
#[derive(Clone, Copy, Debug)]
struct Behind {
    /// When it last came closer.
    closer: Clocks,
    /// When it last streamed: a short break is no new start.
    streamed: Clocks,
    /// The least that it lacked, as [`Position::missing_from`] counts, and the least lag of its applier, ms.
    least: (u64, u64),
}

/// How far a replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// It lacks what was written while it was away.
    Behind,
    /// It holds all but the last moments, and has yet to apply it.
    Received,
    /// And has applied it.
    Applied,
}

// === impl Backlog ===

impl Backlog {
    /// Nothing is known yet of what the server holds.
    pub(super) fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// The serving server holds `position`. What it held more than `window` ago is forgotten. `false`: nothing new.
    pub(super) fn mark(&mut self, now: Clocks, position: &Position, window: Duration) -> bool {
        if self.marks.back().is_some_and(|(at, _)| now.at_least_since(*at) < MARK_EACH) {
            return false;
        }
        self.marks.retain(|(at, _)| now.at_least_since(*at) < window);
        self.marks.push_back((now, position.clone()));
        true
    }

    /// Looks at a replica that streams, by its newest report.
    pub(super) fn look(&mut self, now: Clocks, member: MemberId, report: Option<&PeerSummary>) {
        let reported = self.reported(report);
        if reported == Progress::Applied {
            self.behind.remove(&member);
            return;
        }
        let (lacks, lag) = self.distance(report);
        // What it lacks of the last moments is a matter of when it was asked.
        let least = (if reported == Progress::Received { 0 } else { lacks }, lag);
        let start = Behind { closer: now, streamed: now, least };
        let behind = self.behind.entry(member).or_insert(start);
        if now.at_least_since(behind.streamed) >= PATIENCE {
            *behind = start;
        }
        behind.streamed = now;
        if least.0 < behind.least.0 || least.1 < behind.least.1 {
            behind.closer = now;
            behind.least = (least.0.min(behind.least.0), least.1.min(behind.least.1));
        }
    }

    /// How far a replica that streams is, or counts as.
    pub(super) fn progress(&self, now: Clocks, member: MemberId, report: Option<&PeerSummary>) -> Progress {
        let reported = self.reported(report);
        let patience = if reported == Progress::Received { PATIENCE_WITH_APPLIER } else { PATIENCE };
        let hopeless = self.behind.get(&member).is_some_and(|behind| now.at_least_since(behind.closer) >= patience);
        if hopeless { Progress::Applied } else { reported }
    }

    fn reported(&self, report: Option<&PeerSummary>) -> Progress {
        let Some(PeerSummary { position: Some(held), lag_ms, .. }) = report else { return Progress::Behind };
        match self.marks.iter().any(|(_, mark)| held.contains(mark)) {
            false => Progress::Behind,
            true if lag_ms.is_some_and(|lag| lag > APPLY_MAX_MS) => Progress::Received,
            true => Progress::Applied,
        }
    }

    fn distance(&self, report: Option<&PeerSummary>) -> (u64, u64) {
        let newest = self.marks.back().map(|(_, mark)| mark);
        let held = report.and_then(|report| report.position.as_ref());
        let lacks = held.zip(newest).and_then(|(held, newest)| held.missing_from(newest));
        (lacks.unwrap_or(u64::MAX), report.and_then(|report| report.lag_ms).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Epoch;
    use crate::position::GtidSet;

    const WINDOW: Duration = Duration::from_secs(2);
    const B: MemberId = MemberId(2);

    fn at(ms: u64) -> Clocks {
        Clocks::default().plus(Duration::from_millis(ms))
    }

    fn position(count: u64) -> Position {
        let mut set = GtidSet::default();
        set.insert("00000001-0000-4000-8000-000000000000", 1, count);
        Position::Mysql(set)
    }

    fn report(held: u64, lag_ms: u64) -> PeerSummary {
        PeerSummary {
            stalled: false,
            member: B,
            age_ms: 0,
            sync_version: 1,
            acknowledges: false,
            followed: Epoch(1),
            wants_reclone: false,
            position: Some(position(held)),
            lag_ms: Some(lag_ms),
            unapplied: None,
            receives: false,
            memory: crate::message::Memory::Whole,
            wrong: false,
        }
    }

    /// The primary writes 100 transactions a second, the replica holds `held(second)` of them.
    fn stream(backlog: &mut Backlog, seconds: std::ops::Range<u64>, held: impl Fn(u64) -> u64) -> Progress {
        let mut progress = Progress::Behind;
        for second in seconds {
            backlog.mark(at(second * 1000), &position(10_000 + 100 * second), WINDOW);
            let report = report(1 + held(second), 0);
            backlog.look(at(second * 1000), B, Some(&report));
            progress = backlog.progress(at(second * 1000), B, Some(&report));
        }
        progress
    }

    #[test]
    fn a_replica_has_caught_up_with_what_the_primary_held_a_moment_ago() {
        let mut backlog = Backlog::default();
        assert_eq!(backlog.progress(at(0), B, Some(&report(9, 0))), Progress::Behind);
        for (ms, count) in [(0, 100), (1000, 200), (2500, 300)] {
            backlog.mark(at(ms), &position(count), WINDOW);
        }
        assert_eq!(backlog.progress(at(2500), B, Some(&report(150, 0))), Progress::Behind);
        assert_eq!(backlog.progress(at(2500), B, Some(&report(200, 0))), Progress::Applied);
        assert_eq!(backlog.progress(at(2500), B, Some(&report(300, 5000))), Progress::Received);
    }

    #[test]
    fn one_that_comes_closer_is_waited_for() {
        assert_eq!(stream(&mut Backlog::default(), 0..60, |second| 150 * second), Progress::Behind);
        assert_eq!(stream(&mut Backlog::default(), 0..300, |second| 150 * second), Progress::Applied);
    }

    #[test]
    fn one_that_comes_no_closer_counts_after_a_while() {
        let mut backlog = Backlog::default();
        assert_eq!(stream(&mut backlog, 0..10, |second| 50 * second), Progress::Behind);
        assert_eq!(stream(&mut backlog, 10..11, |second| 50 * second), Progress::Applied);
        assert_eq!(stream(&mut backlog, 15..16, |second| 50 * second), Progress::Applied, "a short break is no new start");
        assert_eq!(stream(&mut backlog, 40..41, |second| 50 * second), Progress::Behind, "a long one is");
    }

    #[test]
    fn one_that_holds_everything_is_waited_for_only_while_its_applier_comes_closer() {
        let progress = |lag_ms: fn(u64) -> u64| {
            let mut backlog = Backlog::default();
            [0, 1, 2, 3].map(|second| {
                backlog.mark(at(second * 1000), &position(100 * second + 110), WINDOW);
                let report = report(100 * second + 110, lag_ms(second));
                backlog.look(at(second * 1000), B, Some(&report));
                backlog.progress(at(second * 1000), B, Some(&report))
            })
        };
        assert_eq!(progress(|second| 9000 - second), [Progress::Received; 4]);
        assert_eq!(progress(|second| 9000 + second)[2..], [Progress::Received, Progress::Applied]);
    }

    #[test]
    fn one_whose_agent_is_silent_counts_after_a_while() {
        let mut backlog = Backlog::default();
        for second in 0..11 {
            backlog.mark(at(second * 1000), &position(9), WINDOW);
            backlog.look(at(second * 1000), B, None);
        }
        assert_eq!(backlog.progress(at(9_000), B, None), Progress::Behind);
        assert_eq!(backlog.progress(at(10_000), B, None), Progress::Applied);
    }
}
