//! A site is given up and returns. The clocks of the sites differ by up to two hours, and the true order of events is the judge.

use regent_core::MemberId;
use regent_core::line::Line;
use regent_core::standby::{OtherSite, Verdict, clock_offset_ms};
use regent_core::state::{AppointReason, Command};

use super::site::{MEMBER, Site, position};
use crate::random::Random;

const HOUR_MS: u64 = 3_600_000;
/// The corrected clocks cannot order events that are closer than this.
const APART_MS: u64 = 4000;

/// A safeguard that is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// Timestamps of the other site are taken as they are.
    SkewIgnored,
    /// The epochs that were replicated from the other site do not order promotions.
    EpochsIgnored,
}

struct Sites {
    active: Site,
    standby: Site,
    random: Random,
}

/// Runs one seed, and returns the verdict of the site that was promoted by force.
///
/// # Errors
/// The invariant that broke.
pub fn run(seed: u64, control: Option<Control>) -> Result<Verdict, &'static str> {
    let mut random = Random::new(seed);
    let [active, standby] = Site::pair([0, 1].map(|_| random.within(100 * HOUR_MS, 102 * HOUR_MS)));
    let mut sites = Sites { active, standby, random };
    (0..sites.random.below(4)).for_each(|_| sites.switch_over());
    let replicated = Some(Line::of(&sites.active.view())).filter(|_| control != Some(Control::EpochsIgnored));
    let (expected, began_ms) = sites.lose_and_return();

    let Sites { active: lost, standby: mut promoted, mut random } = sites;
    let mut observe = |other: &Site, own: &Site, replicated| {
        let date_ms = (other.clock_ms - random.within(0, 1000)) / 1000 * 1000;
        let offset = if control == Some(Control::SkewIgnored) { 0 } else { clock_offset_ms(date_ms, own.clock_ms) };
        OtherSite { view: other.view(), is_from_leader: true, clock_offset_ms: offset, replicated }
    };
    let other = observe(&lost, &promoted, replicated);
    let opposite = observe(&promoted, &lost, None).verdict(&lost.state, 0, lost.clock_ms);
    if other.verdict(&promoted.state, began_ms, promoted.clock_ms) != expected
        || matches!(opposite, Verdict::Fence | Verdict::StepDown)
    {
        return Err("right_site_fenced");
    }
    // The operator has never given up the writes of the promoted site.
    promoted.stop_for(lost.id);
    if expected == Verdict::StepDown && other.may_replace(&promoted.state) { Err("no_acked_loss") } else { Ok(expected) }
}

impl Sites {
    fn wait(&mut self, least_ms: u64, most_ms: u64) {
        let time = self.random.within(least_ms, most_ms);
        self.active.clock_ms += time;
        self.standby.clock_ms += time;
    }

    fn switch_over(&mut self) {
        self.wait(APART_MS, HOUR_MS);
        self.active.stop_for(self.standby.id.clone());
        let (member, epoch) = (MemberId::OUTSIDE, self.standby.state.epoch);
        self.standby.state.apply(Command::Vacate { member, epoch, reason: String::new(), position: Some(position(0)) });
        self.standby.promote(MEMBER, AppointReason::Switchover, 0);
        self.active.state.apply(Command::Settle { epoch: self.active.state.epoch });
        std::mem::swap(&mut self.active, &mut self.standby);
    }

    /// Returns the right verdict, and when the agent of the promoted site started.
    fn lose_and_return(&mut self) -> (Verdict, u64) {
        let began_ms = self.standby.clock_ms;
        self.wait(APART_MS, HOUR_MS);
        self.standby.promote(MEMBER, AppointReason::Forced, 0);
        if self.random.chance(50) {
            self.wait(APART_MS, HOUR_MS);
            self.standby.promote(MEMBER, AppointReason::Crash, 0);
        }
        self.wait(APART_MS, HOUR_MS);
        if self.random.chance(25) {
            // It was only partitioned, and has served all the time.
            return (Verdict::Fence, began_ms);
        }
        let is_alone = self.random.chance(60);
        if !is_alone {
            // It may boot with a clock that has stood still.
            self.active.clock_ms -= self.random.within(0, 1) * 10 * HOUR_MS;
        }
        self.active.promote(MEMBER, AppointReason::Restart, 0);
        if !is_alone {
            return (Verdict::Fence, began_ms);
        }
        self.wait(APART_MS, HOUR_MS);
        let began_ms = self.standby.clock_ms;
        self.wait(0, 30_000);
        self.standby.promote(MEMBER, AppointReason::Restart, 0);
        if self.random.chance(50) {
            return (Verdict::StepDown, began_ms);
        }
        // Both serve for a while before they reach each other.
        self.wait(60_000, HOUR_MS);
        (Verdict::SplitBrain, began_ms)
    }
}
