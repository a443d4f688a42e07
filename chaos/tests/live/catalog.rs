//! Runs the faults of `regent_chaos::suite` on each engine. Each test prints one line per fault, and takes several minutes.

use regent_chaos::cluster::{Binaries, Profile};
use regent_chaos::report::Report;
use regent_chaos::rerun::{MAX_TIMEOUTS, REQUIRED_PASSES, resolve_verdict};
use regent_chaos::suite::{self, Options};
use regent_chaos::verdict::Verdict;
use regent_core::EngineKind;

use crate::common;
use crate::common::log;

#[test]
fn mysql_faults_cause_no_data_loss_or_split_brain() {
    assert_suite_passes(EngineKind::Mysql);
}

#[test]
fn mariadb_faults_cause_no_data_loss_or_split_brain() {
    assert_suite_passes(EngineKind::Mariadb);
}

#[test]
fn postgres_faults_cause_no_data_loss_or_split_brain() {
    assert_suite_passes(EngineKind::Postgres);
}

/// Runs the whole suite. `REGENT_LIVE=0` skips it, `REGENT_LIVE_ONLY` selects faults, and `REGENT_LIVE_SEED` sets their timing.
fn assert_suite_passes(engine: EngineKind) {
    let Some(_lock) = common::lock_and_build(&format!("live suite of {engine}")) else { return };
    if let Err(error) = Binaries::for_this_machine(engine) {
        return regent_testkit::skip(format!("no server of {engine}: {error:#}"));
    }
    let seed = std::env::var("REGENT_LIVE_SEED").map_or(1, |seed| seed.parse().expect("REGENT_LIVE_SEED is a number"));
    let options = Options {
        engine,
        only: std::env::var("REGENT_LIVE_ONLY").ok(),
        power: false,
        half: common::selected_half().or_else(|| rotating_half(engine, seed)),
        clients: 0,
        at_work: 0,
        rate: 0,
        max_backlog_ms: None,
        seed,
        profile: Profile::Default,
        repeat: 1,
        report: None,
        keep: false,
    };
    log(&format!("live suite of {engine}"));
    let report = run(&options);
    if report.skipped > 0 {
        regent_testkit::skip(format!("{} faults cut networks, which needs root", report.skipped));
    }
    let report = Report { skipped: 0, ..report };
    match report.verdict() {
        Verdict::TimedOut(_) => rerun_timeouts(&options, &report).assert_passed(),
        verdict => verdict.assert_passed(),
    }
}

fn run(options: &Options) -> Report {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("start a runtime");
    let report = runtime.block_on(suite::run(options)).expect("run the suite");
    assert!(!report.passed() || report.events.len() == runnable_count(options), "a fault is missing from the report");
    report
}

/// Reruns each fault that timed out, alone and with the same seed. `report` must contain timeouts only, no failures.
fn rerun_timeouts(options: &Options, report: &Report) -> Verdict {
    let timed_out: Vec<_> = report.events.iter().filter(|event| event.verdict != "ok").collect();
    if timed_out.len() > MAX_TIMEOUTS {
        return Verdict::Failed(format!("more than {MAX_TIMEOUTS} faults timed out"));
    }
    if timed_out.len() as u64 != report.timed_out {
        // A timeout between two faults ended the suite early, so rerun the whole suite.
        return resolve_verdict(&format!("the suite on {}", options.engine), report.verdict(), 1, || run(options).verdict());
    }
    let verdicts = timed_out.iter().map(|event| {
        let single = Options { only: Some(event.kind.clone()), half: None, ..options.clone() };
        let name = format!("'{}' on {}", event.kind, options.engine);
        resolve_verdict(&name, Verdict::TimedOut(event.verdict.clone()), REQUIRED_PASSES, || run(&single).verdict())
    });
    verdicts.fold(Verdict::Passed, Verdict::and)
}

/// With `REGENT_LIVE_TURNS`, one engine runs all faults and the others half of them. The seed picks the engine and the half.
fn rotating_half(engine: EngineKind, seed: u64) -> Option<u8> {
    std::env::var_os("REGENT_LIVE_TURNS")?;
    let engines = [EngineKind::Postgres, EngineKind::Mysql, EngineKind::Mariadb];
    let full_engine = engines[usize::try_from(seed % 3).expect("less than three")];
    (engine != full_engine).then(|| u8::from(seed / 3 % 2 == 1))
}

/// The number of selected faults that this machine can run.
fn runnable_count(options: &Options) -> usize {
    let root = rustix::process::geteuid().is_root();
    suite::selected_faults(options).iter().filter(|fault| root || !fault.partitions_network).count()
}
