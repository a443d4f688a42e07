//! Simulation runs that must keep every invariant, with coverage checks that the faults really occurred.

use regent_sim::{Coverage, Maintenance, Options, run};

const SEEDS: u64 = 700;
/// The number of seeds that change with each CI run.
const FRESH_SEEDS: u64 = 2000;

#[test]
fn fixed_seeds_keep_invariants_and_cover_all_required_events() {
    let mut coverage = Coverage::default();
    for seed in 1..=SEEDS {
        let report = run(Options::from_seed(seed));
        assert_eq!(report.violation, None, "seed {seed}: regent-sim --seed {seed} --trace");
        let strict = Options::from_seed(seed).durability == regent_core::settings::Durability::Strict;
        assert!(strict || report.acknowledged_writes > 0, "seed {seed}: no write was acknowledged");
        coverage.merge(&report.coverage);
    }
    assert!(coverage.missing().is_empty(), "never happened: {:?}\n{coverage}", coverage.missing());
}

/// These seeds exposed two gaps in the simulation: a server exit must end all waits for that server, and a MySQL clone needs its
/// own UUID. In the last seed, a crashed agent's delayed operation stops the replication that the restarted agent has set up.
#[test]
fn cluster_recovers_with_seeds_that_once_left_a_member_stuck() {
    for seed in [812_000_282, 812_004_210, 900_011_110, 1_165_121] {
        assert_eq!(run(Options::from_seed(seed)).violation, None, "seed {seed}: regent-sim --seed {seed} --trace");
    }
}

/// A hung server ran a crashed agent's command late, and so acknowledged commits from outside the sync set (the synchronous
/// replicas). The restarted agent once failed to notice that, so the primary locked the replica out and readmitted it forever.
#[test]
fn replica_rejoins_sync_set_after_running_a_delayed_command_from_its_crashed_agent() {
    assert_eq!(run(Options::from_seed(1_398_144_988)).violation, None, "regent-sim --seed 1398144988 --trace");
}

#[test]
fn delayed_command_from_a_crashed_agent_does_not_undo_a_freeze() {
    assert_eq!(run(Options::from_seed(573_897_259)).violation, None, "regent-sim --seed 573897259 --trace");
}

#[test]
fn a_primary_whose_agent_died_in_a_demotion_does_not_stay_read_only() {
    assert_eq!(run(Options::from_seed(1_000_631)).violation, None, "regent-sim --seed 1000631 --trace");
}

/// The order reached a host whose agent was down, and a one-way partition dropped the refusal.
#[test]
fn switchover_repeats_a_demotion_whose_answer_is_lost() {
    assert_eq!(run(Options::from_seed(297_365_600)).violation, None, "regent-sim --seed 297365600 --trace");
}

/// A MariaDB replica's server kept receiving and acknowledging rows while its agent was down and the same primary was promoted
/// again. A later failover once mistook those rows for leftovers of an old epoch, and promoted a member that lacked them.
#[test]
fn acknowledged_rows_on_replica_are_not_discarded_as_stale() {
    assert_eq!(run(Options::from_seed(10_423_565)).violation, None, "regent-sim --seed 10423565 --trace");
}

/// CI picks a new `SEED` for each run. Without it, the seeds are always the same.
#[test]
fn fresh_seeds_keep_invariants() {
    let ci_seed = std::env::var("SEED").ok().and_then(|seed| seed.parse::<u32>().ok()).unwrap_or_default();
    let first = 1_000_000 + u64::from(ci_seed) * FRESH_SEEDS;
    println!("regent-sim --seeds {first}..{}", first + FRESH_SEEDS - 1);
    for seed in first..first + FRESH_SEEDS {
        assert_eq!(run(Options::from_seed(seed)).violation, None, "seed {seed}: regent-sim --seed {seed} --trace");
    }
}

/// On MariaDB, reused GTID sequence numbers once hid a replica's errant writes.
#[test]
fn replica_keeps_no_writes_that_its_primary_never_had() {
    for seed in [2_000_045, 2_000_569, 2_001_775, 1_233_322_573, 1_963_405_189] {
        assert_eq!(run(Options::from_seed(seed)).violation, None, "regent-sim --seed {seed} --trace");
    }
}

#[test]
fn same_seed_reproduces_the_run_exactly() {
    for seed in [3, 8, 10] {
        let traced = || run(Options { trace: true, ..Options::from_seed(seed) });
        let (one, other) = (traced(), traced());
        assert!(one.trace.len() > 500, "the trace of seed {seed} has only {} lines", one.trace.len());
        assert_eq!(one.trace.join("\n"), other.trace.join("\n"), "seed {seed}");
        assert_eq!((one.events, one.coverage), (other.events, other.coverage), "seed {seed}");
    }
}

#[test]
fn tracing_does_not_change_the_run() {
    let (plain, traced) = (run(Options::from_seed(9)), run(Options { trace: true, ..Options::from_seed(9) }));
    assert_eq!((plain.events, plain.acknowledged_writes), (traced.events, traced.acknowledged_writes));
}

#[test]
fn restores_upgrades_and_quorum_loss_break_no_invariant() {
    let swaps = ["swaps done", "swaps rolled back", "swaps cancelled"].as_slice();
    for (maintenance, required) in
        [(Maintenance::Restore, swaps), (Maintenance::Upgrade, swaps), (Maintenance::QuorumLoss, &["quorums lost"])]
    {
        let mut coverage = Coverage::default();
        // Regression seeds. 528, 648: a cancelled data directory swap promoted the wrong directory. 702, 965: a rollback waited
        // for ten minutes. 1525: a replica with restored data was promoted after a rollback.
        for seed in (1..=SEEDS).chain([528, 648, 702, 965, 1525]) {
            let report = run(Options { maintenance: Some(maintenance), ..Options::from_seed(seed) });
            assert_eq!(report.violation, None, "{maintenance:?}, seed {seed}");
            coverage.merge(&report.coverage);
        }
        assert!(required.iter().all(|event| coverage.count(event) > 0), "{maintenance:?}:\n{coverage}");
    }
}

fn server_exits_in_stalls(seed: u64, stall_tolerance_ms: u64, old_supervisors: bool) -> u64 {
    let report = run(Options { stall_tolerance_ms, old_supervisors, ..Options::with_stalls(seed) });
    assert_eq!(report.violation, None, "seed {seed}");
    report.coverage.count("servers ended")
}

#[test]
fn short_primary_stalls_and_cluster_wide_stalls_kill_no_server() {
    let failed: Vec<u64> = (1..=100).filter(|seed| server_exits_in_stalls(*seed, 5000, false) > 0).collect();
    assert!(failed.is_empty(), "regent-sim --stalls --trace --seed {failed:?}");
}

#[test]
fn stalls_kill_servers_if_stall_tolerance_or_suspension_is_unavailable() {
    assert!((1..=20).any(|seed| server_exits_in_stalls(seed, 0, false) > 0));
    assert!((1..=20).any(|seed| server_exits_in_stalls(seed, 5000, true) > 0));
}

#[test]
fn slow_members_keep_their_primary_and_replace_a_lost_one() {
    for seed in 1..=100 {
        assert_eq!(run(Options::with_slow_members(seed)).violation, None, "regent-sim --stalls --slow --trace --seed {seed}");
    }
}

#[test]
fn slow_members_keep_every_invariant_under_faults() {
    for seed in 1..=200 {
        let report = run(Options { slow: true, ..Options::from_seed(seed) });
        assert_eq!(report.violation, None, "regent-sim --slow --trace --seed {seed}");
    }
}
