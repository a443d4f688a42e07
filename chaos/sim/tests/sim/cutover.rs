//! Tests that simulated cutovers keep the invariants, and violate them when a safeguard is disabled.

use regent_core::standby::Verdict;
use regent_sim::cutover::{disaster, logical, planned};

const SEEDS: u64 = 3000;

type Run<Control, Outcome> = fn(u64, Option<Control>) -> Result<Outcome, &'static str>;

fn run_all_seeds<Control, Outcome>(run: Run<Control, Outcome>) -> Vec<Outcome> {
    (1..=SEEDS).map(|seed| run(seed, None).unwrap_or_else(|invariant| panic!("seed {seed} breaks {invariant}"))).collect()
}

fn some_seed_violates<Control: Copy, Outcome>(run: Run<Control, Outcome>, control: Control, invariant: &str) -> bool {
    (1..=SEEDS).any(|seed| run(seed, Some(control)).is_err_and(|broken| broken == invariant))
}

#[test]
fn a_planned_cutover_has_one_writer_and_loses_nothing() {
    assert!(run_all_seeds(planned::run).iter().sum::<u64>() > SEEDS);
    assert!(some_seed_violates(planned::run, planned::Control::ResumeIgnoresEpoch, "one_writer"));
    assert!(some_seed_violates(planned::run, planned::Control::QuorumSkipped, "one_writer"));
    assert!(some_seed_violates(planned::run, planned::Control::CatchUpSkipped, "no_acked_loss"));
}

#[test]
fn correct_site_is_fenced_despite_clock_skew() {
    let verdicts = run_all_seeds(disaster::run);
    assert!([Verdict::Fence, Verdict::StepDown, Verdict::SplitBrain].iter().all(|verdict| verdicts.contains(verdict)));
    assert!(some_seed_violates(disaster::run, disaster::Control::SkewIgnored, "right_site_fenced"));
    assert!(some_seed_violates(disaster::run, disaster::Control::SkewIgnored, "no_acked_loss"));
    assert!(some_seed_violates(disaster::run, disaster::Control::EpochsIgnored, "right_site_fenced"));
}

#[test]
fn a_logical_cutover_has_one_writer_and_loses_nothing() {
    assert!(run_all_seeds(logical::run).contains(&true));
    assert!(some_seed_violates(logical::run, logical::Control::StageSetUnconditionally, "one_writer"));
    assert!(some_seed_violates(logical::run, logical::Control::SessionsNotEnded, "one_writer"));
    assert!(some_seed_violates(logical::run, logical::Control::CatchUpSkipped, "no_acked_loss"));
}
