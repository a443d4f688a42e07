//! What live tests have in common: their turn, their engines, the agent they test.

use std::fs::File;
use std::io::Write as _;
use std::process::Command;

use regent_core::EngineKind;

/// One live test at a time, over all processes: the times of one must not drown in the work of another. `None`: skipped.
/// Builds the agent.
pub(crate) fn turn(name: &str) -> Option<File> {
    if std::env::var("REGENT_LIVE").is_ok_and(|value| value == "0") {
        say(&format!("{name} SKIPPED: REGENT_LIVE=0"));
        return None;
    }
    regent_testkit::journal::record_panics();
    let lock = File::create(std::env::temp_dir().join("regent-live.lock")).expect("create the lock file");
    lock.lock().expect("wait for the other live tests");
    build_the_agent();
    Some(lock)
}

/// The engines of `REGENT_LIVE_ENGINES`, separated by blanks; all of them without it.
#[allow(dead_code, reason = "a test of one engine does not ask")]
pub(crate) fn engines() -> Vec<EngineKind> {
    let all = [EngineKind::Postgres, EngineKind::Mysql, EngineKind::Mariadb];
    let Ok(wanted) = std::env::var("REGENT_LIVE_ENGINES") else { return all.to_vec() };
    let wanted: Vec<&str> = wanted.split_whitespace().collect();
    let known = |name: &&str| all.iter().any(|engine| engine.as_str() == *name);
    assert!(wanted.iter().all(known), "REGENT_LIVE_ENGINES: mysql, mariadb, postgres, separated by blanks");
    all.into_iter().filter(|engine| wanted.contains(&engine.as_str())).collect()
}

/// The half of its faults, 0 or 1, to which `REGENT_LIVE_HALF` limits a test.
#[allow(dead_code, reason = "only long tests are split")]
pub(crate) fn half() -> Option<u8> {
    let half = std::env::var("REGENT_LIVE_HALF").ok()?;
    Some(half.parse().ok().filter(|half| *half < 2).expect("REGENT_LIVE_HALF is 0 or 1"))
}

/// Whether the agent's program knows this option of `regent supervise`: `REGENT_BIN` may name an old one.
#[allow(dead_code, reason = "most tests need none")]
pub(crate) fn knows(option: &str) -> bool {
    let Some(program) = std::env::var_os("REGENT_BIN") else { return true };
    let help = Command::new(program).args(["supervise", "--help"]).output().expect("run the program that REGENT_BIN names");
    String::from_utf8_lossy(&help.stdout).contains(option)
}

/// `cargo test` builds the programs of the package under test only: a test of the agent's own brings the agent.
fn build_the_agent() {
    if std::env::var_os("REGENT_BIN").is_some() {
        return;
    }
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    // As the whole workspace's tests are built: `cargo build` would choose other features, and compile for minutes. So would what
    // cargo told this test of its package: build scripts look at it.
    let mut build = Command::new(cargo);
    build.args(["test", "--quiet", "--workspace", "--no-run", "--test", "bad_input"]);
    for (name, _) in std::env::vars_os() {
        let told = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_", "CARGO_PRIMARY_"];
        if name.to_str().is_some_and(|name| told.iter().any(|begin| name.starts_with(begin))) {
            build.env_remove(name);
        }
    }
    let built = build.status().expect("run cargo");
    assert!(built.success(), "the agent could not be built");
}

/// Past the test harness's capture.
pub(crate) fn say(text: &str) {
    let _unheard = writeln!(std::io::stdout().lock(), "{text}");
}
