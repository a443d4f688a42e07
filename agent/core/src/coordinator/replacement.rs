//! Replacing the primary: fence the old epoch, freeze, compare, appoint (docs/development/failover-protocol.md).
//!
//! ```text
//!   begin ──► Freeze to all ──► enough answers? ──► old epoch over? ──► Appoint (compare-and-swap) ──► Promote, Follow
//!     └ switchover: Demote first; its final position is what the target must reach
//! ```
//!
//! The old epoch is over when its holder has vacated it, or more than `s - k` of the sync set have promised to receive nothing
//! of it (`sync` only), or every lease that anybody granted in it has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Coordinator, Output};
use crate::Reason;
use crate::ids::{Ballot, Epoch, MemberId};
use crate::message::{FrozenAnswer, Order};
use crate::position::Position;
use crate::state::{AppointReason, Command, Phase};
use crate::time::Clocks;

/// An order without an answer, or a refused one to hand over, is sent again after this.
pub(super) const ASK_AGAIN: Duration = Duration::from_millis(200);
/// `async`: how long members that answer reports are waited for, once the epoch is over.
pub(super) const ASYNC_PATIENCE: Duration = Duration::from_millis(300);
/// A switchover's demotion and catch-up must be done in this time, else it is rolled back.
pub(super) const SWITCHOVER_PATIENCE: Duration = Duration::from_secs(5);

/// A replacement under way.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) reason: AppointReason,
    pub(crate) why: String,
    /// See `HistoryEntry::in_vain`.
    pub(crate) in_vain: u32,
    pub(crate) epoch: Epoch,
    pub(crate) former: MemberId,
    pub(crate) ballot: Ballot,
    pub(crate) to: Option<MemberId>,
    pub(crate) forced: bool,
    pub(crate) began: Clocks,
    pub(crate) stage: Stage,
    pub(crate) vacated: bool,
    /// That was proposed to be agreed on: for another cluster, which must not begin before.
    pub(crate) end_proposed: bool,
    pub(crate) reach: Option<Position>,
    pub(crate) answers: BTreeMap<MemberId, Answered>,
    pub(crate) refused: BTreeMap<MemberId, String>,
    pub(crate) asked: BTreeMap<MemberId, Clocks>,
    pub(crate) freezing_since: Clocks,
    pub(crate) phases_ms: BTreeMap<String, f64>,
    /// The end of the last phase that has ended.
    pub(crate) marked: Clocks,
    pub(crate) refusal: String,
}

/// How far it has come.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stage {
    /// Switchover: the old primary was told to stop writing.
    Demoting,
    /// Waiting for answers and the end of the epoch.
    Freezing,
    /// Proposed; nothing else happens until the outcome is known.
    Appointing { id: u64, member: MemberId },
}

/// A frozen member's answer.
#[derive(Clone, Debug)]
pub(crate) struct Answered {
    pub(crate) at: Clocks,
    /// It has not been asked again after this.
    pub(crate) is_last_word: bool,
    pub(crate) answer: FrozenAnswer,
}

pub(super) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

// === impl Replacement ===

impl Replacement {
    /// Whether the primary gets no more leases. During the first half of a switchover it still does.
    pub(super) fn denies(&self, member: MemberId) -> bool {
        member == self.former && self.stage != Stage::Demoting
    }

    /// Whether nothing irreversible has happened: a primary that was only silent may stay.
    pub(super) fn may_be_called_off(&self) -> bool {
        self.reason == AppointReason::Silent && self.stage == Stage::Freezing && !self.vacated
    }

    /// A phase has ended. It took the time since the one that ended before it, so that all together are the whole time.
    pub(super) fn mark(&mut self, phase: &str, now: Clocks) {
        if !self.phases_ms.contains_key(phase) {
            self.phases_ms.insert(phase.to_owned(), millis(now.at_least_since(self.marked)));
            self.marked = now;
        }
    }
}

// === impl Coordinator ===

impl Coordinator {
    pub(super) fn begin_replacement(&mut self, now: Clocks, reason: AppointReason, why: &str) {
        let Some(primary) = self.state.primary.clone() else { return };
        let request = self.request().cloned();
        // What an attempt before this one saw of its end counts on.
        let ended = self.replacement.as_ref().is_some_and(|before| before.epoch == primary.epoch && before.vacated);
        let planned = reason == AppointReason::Switchover;
        self.ballot = self.ballot.next();
        let detect = match reason {
            AppointReason::Silent | AppointReason::NotServing => {
                self.renewed.map_or(Duration::ZERO, |(_, at)| now.at_least_since(at))
            }
            // So long its own agent has waited for it.
            AppointReason::Unhealthy if Reason::ServerStalled.is_in(why) => self.state.stall_patience(),
            AppointReason::Unhealthy => self.state.health_patience(self.age(now)),
            _ => Duration::ZERO,
        };
        let in_vain = match reason {
            AppointReason::Switchover | AppointReason::Forced => 0,
            _ => self.state.in_vain(self.age(now), reason == AppointReason::Unhealthy && !Reason::ServerStalled.is_in(why)),
        };
        let forced = request.as_ref().is_some_and(|request| request.allow_data_loss);
        let reported = self.seen.get(&primary.member).is_some_and(|seen| seen.report.vacated >= primary.epoch);
        // Of a server outside that was closed by a coordinator before this one. Whoever accepts the loss wants nobody to wait for it.
        let reach = match &primary.phase {
            Phase::Vacated { position, .. } if primary.member.is_outside() && !forced => position.clone(),
            _ => None,
        };
        // The server of a primary that was declared lost may run without its agent until its lease expires.
        let recorded = matches!(primary.phase, Phase::Vacated { .. }) && !self.state.is_given_up(primary.member);
        let planned = planned && reach.is_none();
        let replacement = Replacement {
            reason,
            why: why.to_owned(),
            in_vain,
            epoch: primary.epoch,
            former: primary.member,
            ballot: self.ballot,
            to: request.as_ref().and_then(|request| request.to),
            forced,
            began: now,
            stage: if planned { Stage::Demoting } else { Stage::Freezing },
            end_proposed: false,
            vacated: ended || reported || recorded,
            reach,
            answers: BTreeMap::new(),
            refused: BTreeMap::new(),
            asked: BTreeMap::new(),
            freezing_since: now,
            phases_ms: BTreeMap::from([("detect".to_owned(), millis(detect))]),
            marked: now,
            refusal: String::new(),
        };
        self.log(format!("replacing {} in {}: {why} ({reason:?}, ballot {})", primary.member, primary.epoch, self.ballot));
        if planned {
            self.out.push_back(Output::Send {
                to: primary.member,
                order: Order::Demote { ballot: self.ballot, epoch: primary.epoch },
            });
        }
        self.replacement = Some(replacement);
    }

    /// How long ago the primary was appointed, or this coordinator elected: on busy machines both happen often.
    fn age(&self, now: Clocks) -> Duration {
        let seen = self.appointed_at.filter(|(epoch, _)| *epoch == self.state.epoch);
        seen.map_or(Duration::MAX, |(_, at)| now.at_least_since(at))
    }

    pub(super) fn drive_replacement(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_mut() else { return };
        if replacement.epoch != self.state.epoch {
            self.replacement = None;
            return;
        }
        if self.state.stands_by() {
            self.drive_take_over(now);
            return;
        }
        let reported = self.seen.get(&replacement.former).is_some_and(|seen| seen.report.vacated >= replacement.epoch);
        // A switchover's end is told with the final position: a bare report counts only when that does not come.
        if reported && replacement.stage != Stage::Demoting {
            replacement.vacated = true;
        }
        match replacement.stage {
            Stage::Demoting => self.watch_demotion(now),
            Stage::Freezing => {
                self.ask(now);
                if !self.hands_over(now) {
                    self.evaluate(now);
                }
            }
            Stage::Appointing { .. } => self.status = "waiting for Raft to commit the promotion".to_owned(),
        }
    }

    fn watch_demotion(&mut self, now: Clocks) {
        let Some(replacement) = self.replacement.as_mut() else { return };
        self.status = format!("switchover: blocking writes on {}", replacement.former);
        if now.at_least_since(replacement.began) > SWITCHOVER_PATIENCE {
            // It may have stopped writing without being heard: only the end of its epoch is certain now.
            replacement.stage = Stage::Freezing;
            replacement.freezing_since = now;
            self.log("switchover: the old primary did not answer; failing over".to_owned());
        }
    }

    pub(super) fn note_vacated(&mut self, now: Clocks, epoch: Epoch, position: Option<Position>) {
        let Some(replacement) = self.replacement.as_mut().filter(|replacement| replacement.epoch == epoch) else { return };
        replacement.vacated = true;
        replacement.mark("fence", now);
        // Also when it comes after the switchover's patience: a planned change of primary loses nothing in any mode. Whoever
        // froze short of it does not count then, and the old primary is appointed again.
        if replacement.reason == AppointReason::Switchover && replacement.reach.is_none() {
            replacement.reach = position;
        }
        if replacement.stage == Stage::Demoting {
            replacement.stage = Stage::Freezing;
            replacement.freezing_since = now;
        }
    }

    /// A switchover that changed nothing.
    pub(super) fn end_switchover(&mut self, now: Clocks, why: &str) {
        self.log(format!("switchover aborted: {why}"));
        self.replacement = None;
        self.switchover_given_up = Some(now);
        self.demotions_refused += u32::from(self.state.switchover.is_none());
        self.ballot = self.ballot.next();
        if let Some(request) = &self.state.switchover {
            let id = request.id;
            self.switchover_done = Some(id);
            self.insist(Command::EndSwitchover { id, why: why.to_owned(), at_ms: self.wall_ms });
        }
    }

    pub(super) fn mark(&mut self, phase: &str, now: Clocks) {
        if let Some(replacement) = self.replacement.as_mut() {
            replacement.mark(phase, now);
        }
    }
}
