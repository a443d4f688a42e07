//! Two members with power fencing.

use regent_sim::clock::MS;
use regent_sim::world::World;
use regent_sim::{Coverage, Options, run};

#[test]
fn two_members_keep_every_invariant_and_both_vote_again() {
    let mut coverage = Coverage::default();
    for seed in 1..=500 {
        let report = run(Options::from_seed(seed).with_power_fencing());
        assert_eq!(report.violation, None, "regent-sim --power-fencing --seed {seed} --trace");
        coverage.merge(&report.coverage);
    }
    let required = ["takeovers by the primary", "takeovers by the replica", "votes given up", "votes regained"];
    assert!(required.iter().all(|event| coverage.count(event) > 0), "{coverage}");
}

#[test]
fn stalls_within_the_tolerance_fence_nobody() {
    for seed in 1..=100 {
        let report = run(Options::with_stalls(seed).with_power_fencing());
        assert_eq!((report.violation, report.coverage.count("hosts powered off")), (None, 0), "seed {seed}");
    }
}

#[test]
fn primary_wins_a_cut_link_and_the_rebooted_replica_does_not_fence_back() {
    for seed in 1..=30 {
        let mut world = World::new(Options::with_stalls(seed).with_power_fencing());
        while world.now < 20_000 * MS && world.step() {}
        world.network.partition(&[0], &[1]);
        while world.now < 80_000 * MS && world.step() {}
        let counts = ["hosts powered off", "takeovers by the primary"].map(|event| world.coverage.count(event));
        assert_eq!((world.checks.violation, counts), (None, [1, 1]), "seed {seed}");
    }
}
