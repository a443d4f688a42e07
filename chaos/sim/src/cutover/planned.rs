//! Planned cutovers between two sites. Requests arrive arbitrarily late, and Raft leaders change at any step.

use regent_core::state::{AppointReason, Command, Phase};
use regent_core::{Epoch, MemberId, Position, standby};

use super::site::{MEMBER, Site};
use crate::random::Random;

const STEPS: u32 = 1000;

/// A safeguard that is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// A request to resume writes applies to any epoch.
    TakeBackIgnoresEpoch,
    /// A replaced leader acts without asking a majority.
    PermitSkipped,
    /// The standby claims the final position before it has it.
    CatchUpSkipped,
}

enum Step {
    SendStop,
    AwaitStop(Epoch),
    Vacate(Position),
    LookIfStopped,
    AskMajority(Epoch),
    SendTakeBack(Epoch),
}

/// An attempt of the leader of a standby site to fence or to reopen the other site.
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
    acknowledged: u64,
    promotions: u64,
    control: Option<Control>,
    random: Random,
}

/// Runs one seed, and returns the number of promotions.
///
/// # Errors
/// The invariant that broke.
pub fn run(seed: u64, control: Option<Control>) -> Result<u64, &'static str> {
    let (sites, random) = (Site::pair([0, 0]), Random::new(seed));
    let mut world = Sites { sites, terms: [0, 0], attempts: Vec::new(), acknowledged: 0, promotions: 0, control, random };
    for _ in 0..STEPS {
        world.step();
        if world.sites.iter().all(Site::is_writable) {
            return Err("one_writer");
        }
        if world.sites.iter().any(|site| site.is_writable() && site.rows < world.acknowledged) {
            return Err("no_acked_loss");
        }
    }
    Ok(world.promotions)
}

impl Sites {
    fn step(&mut self) {
        let site = self.random.below(2);
        match self.random.below(12) {
            0 | 1 if self.sites[site].is_writable() => {
                self.sites[site].rows += 1;
                self.acknowledged = self.sites[site].rows;
            }
            0 => self.sites[site].rows = self.sites[site].rows.max(self.sites[1 - site].rows),
            2 => self.terms[site] += 1,
            3..=5 => self.coordinate(site),
            6 | 7 => self.begin(site),
            _ if !self.attempts.is_empty() => {
                let attempt = self.attempts.swap_remove(self.random.below(self.attempts.len()));
                // The requests of a replaced leader are the late ones.
                if attempt.term != self.terms[attempt.site] && self.random.chance(80) {
                    self.attempts.push(attempt);
                } else if let Some(step) = self.advance(&attempt) {
                    self.attempts.push(Attempt { step, ..attempt });
                }
            }
            _ => {}
        }
    }

    fn coordinate(&mut self, index: usize) {
        let site = &mut self.sites[index];
        if let Some(request) = &site.state.switchover {
            site.stop_for(request.heir.clone());
        } else if let Some(Phase::Vacated { .. }) = site.state.phase_of(site.state.epoch) {
            // A cutover that takes too long is rolled back.
            let member = if self.random.chance(20) { MemberId::OUTSIDE } else { MEMBER };
            let rows = if self.control == Some(Control::CatchUpSkipped) { self.acknowledged } else { site.rows };
            self.promotions += u64::from(site.promote(member, AppointReason::Switchover, rows) && member == MEMBER);
        }
    }

    fn begin(&mut self, site: usize) {
        let (term, epoch) = (self.terms[site], self.sites[site].state.epoch);
        let is_busy = self.attempts.iter().any(|attempt| (attempt.site, attempt.term) == (site, term));
        if standby::unconfirmed_hand_over(&self.sites[site].state).is_some() {
            if standby::serving(&self.sites[1 - site].view()).is_some() {
                self.sites[site].state.apply(Command::Settle { epoch });
            }
        } else if !is_busy && self.sites[site].state.names(MemberId::OUTSIDE, epoch) {
            let step = if self.random.chance(50) { Step::SendStop } else { Step::LookIfStopped };
            self.attempts.push(Attempt { site, term, epoch, step });
        }
    }

    fn advance(&mut self, attempt: &Attempt) -> Option<Step> {
        let leads = self.terms[attempt.site] == attempt.term;
        let [own, other] = self.sites.get_disjoint_mut([attempt.site, 1 - attempt.site]).ok()?;
        match &attempt.step {
            Step::SendStop => {
                let ends = other.state.epoch;
                other.state.apply(standby::hand_over(&other.state, own.id.clone(), 0)?).is_done().then_some(Step::AwaitStop(ends))
            }
            Step::AwaitStop(ends) => match standby::final_position(&other.view(), &own.id, *ends) {
                Some(to) => Some(Step::Vacate(to.held.clone())),
                None => leads.then_some(Step::AwaitStop(*ends)),
            },
            Step::Vacate(held) => {
                let (member, position) = (MemberId::OUTSIDE, Some(held.clone()));
                own.state.apply(leads.then_some(Command::Vacate {
                    member,
                    epoch: attempt.epoch,
                    reason: String::new(),
                    position,
                })?);
                None
            }
            Step::LookIfStopped => standby::stopped_for(&other.view(), &own.id).map(Step::AskMajority),
            Step::AskMajority(epoch) => {
                let is_permitted = leads && own.state.names(MemberId::OUTSIDE, attempt.epoch);
                (is_permitted || self.control == Some(Control::PermitSkipped)).then_some(Step::SendTakeBack(*epoch))
            }
            Step::SendTakeBack(epoch) => {
                let epoch = if self.control == Some(Control::TakeBackIgnoresEpoch) { other.state.epoch } else { *epoch };
                other.state.apply(standby::take_back(&other.state, epoch)?);
                None
            }
        }
    }
}
