//! Seeds without a violation, and proof that much went wrong in them.

use regent_sim::{Coverage, Maintenance, Options, run};

const SEEDS: u64 = 700;
/// Other ones in each run of CI.
const FRESH: u64 = 2000;

#[test]
fn no_seed_breaks_an_invariant_and_everything_that_can_go_wrong_has_gone_wrong() {
    let mut coverage = Coverage::default();
    for seed in 1..=SEEDS {
        let report = run(Options::of(seed));
        assert_eq!(report.violation, None, "seed {seed}: regent-sim --seed {seed} --trace");
        let strict = Options::of(seed).durability == regent_core::settings::Durability::Strict;
        assert!(strict || report.acknowledged > 0, "seed {seed}: no client was ever told that its write is safe");
        coverage.add(&report.coverage);
    }
    assert!(coverage.missing().is_empty(), "never happened: {:?}\n{coverage}", coverage.missing());
}

/// Each was the first to show that the simulation differed from the agent or the server: a server that is found not running ends what
/// waits for it, and a copy of MySQL has a name of its own. In the last one a dead agent's freeze stops what its successor has started.
#[test]
fn seeds_that_once_left_a_member_waiting_for_ever_become_whole() {
    for seed in [812_000_282, 812_004_210, 900_011_110, 1_165_121] {
        assert_eq!(run(Options::of(seed)).violation, None, "seed {seed}: regent-sim --seed {seed} --trace");
    }
}

#[test]
fn a_replica_that_a_dead_agent_made_acknowledge_rejoins_the_sync_set() {
    assert_eq!(run(Options::of(1_398_144_988)).violation, None, "regent-sim --seed 1398144988 --trace");
}

#[test]
fn a_primary_whose_agent_died_in_a_demotion_does_not_stay_read_only() {
    assert_eq!(run(Options::of(1_000_631)).violation, None, "regent-sim --seed 1000631 --trace");
}

/// MariaDB: its agent was dead when the primary was appointed again, and its server went on receiving.
#[test]
fn a_seed_in_which_acknowledged_rows_of_a_replica_were_once_taken_for_old_ones_loses_none() {
    assert_eq!(run(Options::of(10_423_565)).violation, None, "regent-sim --seed 10423565 --trace");
}

/// CI draws `SEED` anew for each run; without one they are always the same.
#[test]
fn seeds_that_nobody_has_tried_break_no_invariant_either() {
    let drawn = std::env::var("SEED").ok().and_then(|seed| seed.parse::<u32>().ok()).unwrap_or_default();
    let first = 1_000_000 + u64::from(drawn) * FRESH;
    println!("regent-sim --seeds {first}..{}", first + FRESH - 1);
    for seed in first..first + FRESH {
        assert_eq!(run(Options::of(seed)).violation, None, "seed {seed}: regent-sim --seed {seed} --trace");
    }
}

/// MariaDB: numbers that were given again hid them.
#[test]
fn seeds_in_which_a_replica_once_kept_what_its_primary_never_had_show_equal_rows() {
    for seed in [2_000_045, 2_000_569, 2_001_775, 1_233_322_573, 1_963_405_189] {
        assert_eq!(run(Options::of(seed)).violation, None, "regent-sim --seed {seed} --trace");
    }
}

#[test]
fn the_same_seed_is_the_same_run_to_the_byte() {
    for seed in [3, 8, 10] {
        let traced = || run(Options { trace: true, ..Options::of(seed) });
        let (one, other) = (traced(), traced());
        assert!(one.trace.len() > 500, "the trace of seed {seed} has only {} lines", one.trace.len());
        assert_eq!(one.trace.join("\n"), other.trace.join("\n"), "seed {seed}");
        assert_eq!((one.events, one.coverage), (other.events, other.coverage), "seed {seed}");
    }
}

#[test]
fn a_trace_changes_nothing() {
    let (plain, traced) = (run(Options::of(9)), run(Options { trace: true, ..Options::of(9) }));
    assert_eq!((plain.events, plain.acknowledged), (traced.events, traced.acknowledged));
}

#[test]
fn restores_upgrades_and_quorum_loss_break_no_invariant() {
    let swaps = ["swaps done", "swaps rolled back", "swaps cancelled"].as_slice();
    for (maintenance, wanted) in
        [(Maintenance::Restore, swaps), (Maintenance::Upgrade, swaps), (Maintenance::QuorumLoss, &["quorums lost"])]
    {
        let mut coverage = Coverage::default();
        // A cancelled swap promoted the wrong data directory in the first two. A rollback waited for ten minutes in the next two.
        // A replica with restored data was promoted after a rollback in the last.
        for seed in (1..=SEEDS).chain([528, 648, 702, 965, 1525]) {
            let report = run(Options { maintenance: Some(maintenance), ..Options::of(seed) });
            assert_eq!(report.violation, None, "{maintenance:?}, seed {seed}");
            coverage.add(&report.coverage);
        }
        assert!(wanted.iter().all(|what| coverage.count(what) > 0), "{maintenance:?}:\n{coverage}");
    }
}

fn servers_ended_by_stalls(seed: u64, stall_tolerance_ms: u64, old_supervisors: bool) -> u64 {
    let report = run(Options { stall_tolerance_ms, old_supervisors, ..Options::of_stalls(seed) });
    assert_eq!(report.violation, None, "seed {seed}");
    report.coverage.count("servers ended")
}

#[test]
fn stalls_within_the_tolerance_and_shared_stalls_end_no_server() {
    let failed: Vec<u64> = (1..=100).filter(|seed| servers_ended_by_stalls(*seed, 5000, false) > 0).collect();
    assert!(failed.is_empty(), "regent-sim --stalls --trace --seed {failed:?}");
}

#[test]
fn the_same_stalls_end_servers_without_the_tolerance_or_without_suspension() {
    assert!((1..=20).any(|seed| servers_ended_by_stalls(seed, 0, false) > 0));
    assert!((1..=20).any(|seed| servers_ended_by_stalls(seed, 5000, true) > 0));
}
