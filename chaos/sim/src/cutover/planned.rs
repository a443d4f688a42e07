//! Planned cutovers between two sites. Requests arrive arbitrarily late, and Raft leaders change at any step.

use regent_core::state::{Command, Phase, PromotionReason};
use regent_core::{Epoch, MemberId, Position, standby};

use super::site::{MEMBER, Site};
use crate::random::Random;

const STEPS: u32 = 1000;

/// A negative control: a disabled safeguard that must cause a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// A request to resume writes applies to any epoch.
    ResumeIgnoresEpoch,
    /// A replaced leader acts without asking a majority.
    QuorumSkipped,
    /// The standby claims to have reached the other site's final position before it has.
    CatchUpSkipped,
}

enum Step {
    SendStop,
    AwaitStop(Epoch),
    CommitFinalPosition(Position),
    CheckStopped,
    ConfirmQuorum(Epoch),
    SendResume(Epoch),
}

/// An attempt by a standby site's Raft leader to stop or to resume writes on the other site.
struct Attempt {
    site: usize,
    term: u64,
    epoch: Epoch,
    step: Step,
}

struct Sites {
    sites: [Site; 2],
    terms: [u64; 2],
    attempts: Vec<Attempt>,
    acknowledged_rows: u64,
    promotions: u64,
    control: Option<Control>,
    random: Random,
}

/// Runs one seed. Returns the number of promotions, or the violated invariant.
pub fn run(seed: u64, control: Option<Control>) -> Result<u64, &'static str> {
    let (sites, random) = (Site::active_and_standby([0, 0]), Random::new(seed));
    let mut world = Sites { sites, terms: [0, 0], attempts: Vec::new(), acknowledged_rows: 0, promotions: 0, control, random };
    for _ in 0..STEPS {
        world.step();
        if world.sites.iter().all(Site::is_writable) {
            return Err("one_writer");
        }
        if world.sites.iter().any(|site| site.is_writable() && site.rows < world.acknowledged_rows) {
            return Err("no_acked_loss");
        }
    }
    Ok(world.promotions)
}

impl Sites {
    fn step(&mut self) {
        let site = self.random.index_below(2);
        match self.random.index_below(12) {
            0 | 1 if self.sites[site].is_writable() => {
                self.sites[site].rows += 1;
                self.acknowledged_rows = self.sites[site].rows;
            }
            0 => self.sites[site].rows = self.sites[site].rows.max(self.sites[1 - site].rows),
            2 => self.terms[site] += 1,
            3..=5 => self.step_coordinator(site),
            6 | 7 => self.start_attempt(site),
            _ if !self.attempts.is_empty() => {
                let attempt = self.attempts.swap_remove(self.random.index_below(self.attempts.len()));
                // Delay the requests of a deposed leader.
                if attempt.term != self.terms[attempt.site] && self.random.chance(80) {
                    self.attempts.push(attempt);
                } else if let Some(step) = self.advance_attempt(&attempt) {
                    self.attempts.push(Attempt { step, ..attempt });
                }
            }
            _ => {}
        }
    }

    fn step_coordinator(&mut self, index: usize) {
        let site = &mut self.sites[index];
        if let Some(request) = &site.state.switchover {
            site.hand_over(request.heir.clone());
        } else if let Some(Phase::Vacated { .. }) = site.state.phase_of(site.state.epoch) {
            // Sometimes select the other site (`MemberId::SOURCE`) as primary again. This simulates the rollback of a cutover
            // that takes too long.
            let member = if self.random.chance(20) { MemberId::SOURCE } else { MEMBER };
            let rows = if self.control == Some(Control::CatchUpSkipped) { self.acknowledged_rows } else { site.rows };
            self.promotions += u64::from(site.promote(member, PromotionReason::Switchover, rows) && member == MEMBER);
        }
    }

    fn start_attempt(&mut self, site: usize) {
        let (term, epoch) = (self.terms[site], self.sites[site].state.epoch);
        let is_busy = self.attempts.iter().any(|attempt| (attempt.site, attempt.term) == (site, term));
        if standby::unconfirmed_hand_over(&self.sites[site].state).is_some() {
            if standby::serving_primary(&self.sites[1 - site].view()).is_some() {
                self.sites[site].state.apply(Command::Settle { epoch });
            }
        } else if !is_busy && self.sites[site].state.is_primary_in(MemberId::SOURCE, epoch) {
            let step = if self.random.chance(50) { Step::SendStop } else { Step::CheckStopped };
            self.attempts.push(Attempt { site, term, epoch, step });
        }
    }

    fn advance_attempt(&mut self, attempt: &Attempt) -> Option<Step> {
        let is_leader = self.terms[attempt.site] == attempt.term;
        let [own, other] = self.sites.get_disjoint_mut([attempt.site, 1 - attempt.site]).ok()?;
        match &attempt.step {
            Step::SendStop => {
                let last_epoch = other.state.epoch;
                other
                    .state
                    .apply(standby::hand_over(&other.state, own.id.clone(), 0)?)
                    .is_done()
                    .then_some(Step::AwaitStop(last_epoch))
            }
            Step::AwaitStop(last_epoch) => match standby::final_position(&other.view(), &own.id, *last_epoch) {
                Some(hand_over) => Some(Step::CommitFinalPosition(hand_over.held.clone())),
                None => is_leader.then_some(Step::AwaitStop(*last_epoch)),
            },
            Step::CommitFinalPosition(final_position) => {
                let (member, position) = (MemberId::SOURCE, Some(final_position.clone()));
                own.state.apply(is_leader.then_some(Command::Vacate {
                    member,
                    epoch: attempt.epoch,
                    reason: String::new(),
                    position,
                })?);
                None
            }
            Step::CheckStopped => standby::hand_over_epoch(&other.view(), &own.id).map(Step::ConfirmQuorum),
            Step::ConfirmQuorum(epoch) => {
                let is_permitted = is_leader && own.state.is_primary_in(MemberId::SOURCE, attempt.epoch);
                (is_permitted || self.control == Some(Control::QuorumSkipped)).then_some(Step::SendResume(*epoch))
            }
            Step::SendResume(epoch) => {
                let epoch = if self.control == Some(Control::ResumeIgnoresEpoch) { other.state.epoch } else { *epoch };
                other.state.apply(standby::undo_hand_over(&other.state, epoch)?);
                None
            }
        }
    }
}
