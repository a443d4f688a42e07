//! What the live tests of all engines share.

#[path = "common.rs"]
mod common;

use regent_chaos::cluster::{Profile, Source};
use regent_chaos::report::EventReport;
use regent_chaos::suite::{self, Options};
use regent_core::EngineKind;

use common::say;

/// More rounds than this that missed their deadline fail at once.
const STUCK_MAX: usize = 2;
/// How often in a row a round that missed its deadline must pass afterwards.
const AGAIN: u32 = 3;

/// Runs the whole suite. `REGENT_LIVE=0` skips it, `REGENT_LIVE_ONLY` and `REGENT_LIVE_SEED` choose faults and instants.
pub(crate) fn suite(engine: EngineKind) {
    let Some(_turn) = common::turn(&format!("live suite of {engine}")) else { return };
    if let Err(error) = Source::for_this_machine(engine) {
        say(&format!("live suite of {engine} SKIPPED: {error:#}"));
        return;
    }
    let seed = std::env::var("REGENT_LIVE_SEED").map_or(1, |seed| seed.parse().expect("REGENT_LIVE_SEED is a number"));
    let options = Options {
        engine,
        only: std::env::var("REGENT_LIVE_ONLY").ok(),
        power: false,
        half: half(engine, seed),
        clients: 0,
        at_work: 0,
        rate: 0,
        max_backlog_ms: 0,
        seed,
        profile: Profile::Default,
        repeat: 1,
        report: None,
        keep: false,
    };
    say(&format!("live suite of {engine}"));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("start a runtime");
    let report = runtime.block_on(suite::run(&options)).expect("run the suite");
    assert_eq!(report.events.len(), playable(&options), "{engine}: a fault is in no report: {}", report.verdict());
    let promises_kept = report.lost == 0 && report.phantom == 0 && report.double_writers == 0;
    assert!(promises_kept, "{engine}: {}", report.verdict());
    let stuck: Vec<&EventReport> = report.events.iter().filter(|event| event.verdict != "ok").collect();
    assert!(stuck.len() <= STUCK_MAX, "{engine}: {}", report.verdict());
    for event in stuck {
        // What was lost is lost; what was late may have been the machine. It must be in time in each of these runs.
        say(&format!("STUCK ONCE on {engine}: {}: {}\nit must now pass {AGAIN} times in a row", event.kind, event.verdict));
        let again =
            Options { only: Some(event.kind.clone()), half: None, repeat: AGAIN, seed: options.seed + 1, ..options.clone() };
        let report = runtime.block_on(suite::run(&again)).expect("run the suite");
        assert!(report.passed(), "{engine}, again: {}", report.verdict());
        assert_eq!(report.events.len(), playable(&again), "{engine}, again: a fault is in no report");
    }
}

/// With `REGENT_LIVE_TURNS` one engine plays all faults, and the others each second one; who and which, the seed says.
fn half(engine: EngineKind, seed: u64) -> Option<u8> {
    std::env::var_os("REGENT_LIVE_TURNS")?;
    let engines = [EngineKind::Postgres, EngineKind::Mysql, EngineKind::Mariadb];
    let whole = engines[usize::try_from(seed % 3).expect("less than three")];
    (engine != whole).then(|| u8::from(seed / 3 % 2 == 1))
}

/// How many faults were asked for that this machine can play.
fn playable(options: &Options) -> usize {
    let root = rustix::process::geteuid().is_root();
    suite::chosen(options).iter().filter(|fault| root || !fault.network).count()
}
