//! A site is declared lost, its standby is promoted, and the lost site returns. The sites must decide from the true order of
//! events which of them to fence, although their clocks differ by up to two hours.

use regent_core::MemberId;
use regent_core::lineage::Lineage;
use regent_core::standby::{OtherSite, Verdict, clock_offset_ms};
use regent_core::state::{Command, PromotionReason};

use super::site::{MEMBER, Site, position};
use crate::random::Random;

const HOUR_MS: u64 = 3_600_000;
/// The minimum time between events. Even with skew correction, timestamps cannot order closer ones.
const MIN_GAP_MS: u64 = 4000;

/// A negative control: a disabled safeguard that must cause a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// The other site's timestamps are not corrected for clock skew.
    SkewIgnored,
    /// The epochs replicated from the other site are not used to determine which promotion came first.
    EpochsIgnored,
}

struct Sites {
    active: Site,
    standby: Site,
    random: Random,
}

/// Runs one seed. Returns how the site that was promoted by force resolves the conflict (it fences the other site, steps down, or
/// reports a split brain), or the violated invariant.
pub fn run(seed: u64, control: Option<Control>) -> Result<Verdict, &'static str> {
    let mut random = Random::new(seed);
    let [active, standby] = Site::active_and_standby([0, 1].map(|_| random.in_range(100 * HOUR_MS, 102 * HOUR_MS)));
    let mut sites = Sites { active, standby, random };
    (0..sites.random.index_below(4)).for_each(|_| sites.switch_over());
    let replicated = Some(Lineage::of(&sites.active.view())).filter(|_| control != Some(Control::EpochsIgnored));
    let (expected, started_ms) = sites.lose_and_return();

    let Sites { active: lost, standby: mut promoted, mut random } = sites;
    let mut observe = |other: &Site, own: &Site, replicated| {
        let date_ms = (other.clock_ms - random.in_range(0, 1000)) / 1000 * 1000;
        let offset = if control == Some(Control::SkewIgnored) { 0 } else { clock_offset_ms(date_ms, own.clock_ms) };
        OtherSite { view: other.view(), is_from_leader: true, clock_offset_ms: offset, replicated }
    };
    let other = observe(&lost, &promoted, replicated);
    let lost_verdict = observe(&promoted, &lost, None).verdict(&lost.state, 0, lost.clock_ms);
    if other.verdict(&promoted.state, started_ms, promoted.clock_ms) != expected
        || matches!(lost_verdict, Verdict::Fence | Verdict::StepDown)
    {
        return Err("right_site_fenced");
    }
    // A site that steps down must not be recloned automatically: the operator never agreed to discard its writes.
    promoted.hand_over(lost.id);
    if expected == Verdict::StepDown && other.may_overwrite_local_data(&promoted.state) {
        Err("no_acked_loss")
    } else {
        Ok(expected)
    }
}

impl Sites {
    fn advance_clocks(&mut self, min_ms: u64, max_ms: u64) {
        let time = self.random.in_range(min_ms, max_ms);
        self.active.clock_ms += time;
        self.standby.clock_ms += time;
    }

    fn switch_over(&mut self) {
        self.advance_clocks(MIN_GAP_MS, HOUR_MS);
        self.active.hand_over(self.standby.id.clone());
        let (member, epoch) = (MemberId::SOURCE, self.standby.state.epoch);
        self.standby.state.apply(Command::Vacate { member, epoch, reason: String::new(), position: Some(position(0)) });
        self.standby.promote(MEMBER, PromotionReason::Switchover, 0);
        self.active.state.apply(Command::Settle { epoch: self.active.state.epoch });
        std::mem::swap(&mut self.active, &mut self.standby);
    }

    /// Promotes the standby by force, and then lets the lost site return. Returns the expected verdict, and when the agent of the
    /// promoted site started.
    fn lose_and_return(&mut self) -> (Verdict, u64) {
        let started_ms = self.standby.clock_ms;
        self.advance_clocks(MIN_GAP_MS, HOUR_MS);
        self.standby.promote(MEMBER, PromotionReason::Forced, 0);
        if self.random.chance(50) {
            self.advance_clocks(MIN_GAP_MS, HOUR_MS);
            self.standby.promote(MEMBER, PromotionReason::Crash, 0);
        }
        self.advance_clocks(MIN_GAP_MS, HOUR_MS);
        if self.random.chance(25) {
            // The lost site was only partitioned, and never stopped serving.
            return (Verdict::Fence, started_ms);
        }
        let is_promoted_down = self.random.chance(60);
        if !is_promoted_down {
            // The lost site may boot with a clock that stopped while it was down.
            self.active.clock_ms -= self.random.in_range(0, 1) * 10 * HOUR_MS;
        }
        self.active.promote(MEMBER, PromotionReason::Restart, 0);
        if !is_promoted_down {
            return (Verdict::Fence, started_ms);
        }
        self.advance_clocks(MIN_GAP_MS, HOUR_MS);
        let started_ms = self.standby.clock_ms;
        self.advance_clocks(0, 30_000);
        self.standby.promote(MEMBER, PromotionReason::Restart, 0);
        if self.random.chance(50) {
            return (Verdict::StepDown, started_ms);
        }
        // Both sites accept writes for a while before they reach each other.
        self.advance_clocks(60_000, HOUR_MS);
        (Verdict::SplitBrain, started_ms)
    }
}
