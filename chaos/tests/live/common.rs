//! Shared by the live tests: the global lock, engine selection and the agent build.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use regent_core::EngineKind;

/// Takes the machine-wide lock, so that live tests do not disturb each other's timing, and builds the agent. Returns `None` if
/// the test is skipped.
pub(crate) fn lock_and_build(name: &str) -> Option<File> {
    if std::env::var("REGENT_LIVE").is_ok_and(|value| value == "0") {
        log(&format!("{name} SKIPPED: REGENT_LIVE=0"));
        return None;
    }
    regent_testkit::journal::record_panics();
    let lock = File::create(std::env::temp_dir().join("regent-live.lock")).expect("create the lock file");
    lock.lock().expect("wait for the other live tests");
    build_agent();
    Some(lock)
}

/// The engines in `REGENT_LIVE_ENGINES`, separated by spaces. Defaults to all.
pub(crate) fn engines() -> Vec<EngineKind> {
    let all = [EngineKind::Postgres, EngineKind::Mysql, EngineKind::Mariadb];
    let Ok(wanted) = std::env::var("REGENT_LIVE_ENGINES") else { return all.to_vec() };
    let wanted: Vec<&str> = wanted.split_whitespace().collect();
    let known = |name: &&str| all.iter().any(|engine| engine.as_str() == *name);
    assert!(wanted.iter().all(known), "REGENT_LIVE_ENGINES: mysql, mariadb, postgres, separated by blanks");
    all.into_iter().filter(|engine| wanted.contains(&engine.as_str())).collect()
}

/// Which half of its faults a test runs, 0 or 1, from `REGENT_LIVE_HALF`. `None` runs all faults.
pub(crate) fn selected_half() -> Option<u8> {
    let half = std::env::var("REGENT_LIVE_HALF").ok()?;
    Some(half.parse().ok().filter(|half| *half < 2).expect("REGENT_LIVE_HALF is 0 or 1"))
}

/// Whether `regent supervise` supports this option. `REGENT_BIN` may name an old binary.
pub(crate) fn supervisor_supports(option: &str) -> bool {
    let Some(binary) = std::env::var_os("REGENT_BIN") else { return true };
    let help = Command::new(binary).args(["supervise", "--help"]).output().expect("run the program that REGENT_BIN names");
    String::from_utf8_lossy(&help.stdout).contains(option)
}

/// The `regentctl` beside the agent under test.
pub(crate) fn regentctl() -> PathBuf {
    let sibling = std::env::var_os("REGENT_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_regent-chaos").into());
    PathBuf::from(sibling).with_file_name("regentctl")
}

/// Builds the agent binary by compiling one of its tests. `cargo test` builds only the binaries of the package under test.
fn build_agent() {
    if std::env::var_os("REGENT_BIN").is_some() {
        return;
    }
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    // Build as for the workspace's tests: `cargo build` would select other features and recompile for minutes. Remove this test's
    // `CARGO_*` variables, because build scripts read them and would recompile too.
    let mut build = Command::new(cargo);
    build.args(["test", "--quiet", "--workspace", "--no-run", "--test", "cli"]);
    for (name, _) in std::env::vars_os() {
        let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_", "CARGO_PRIMARY_"];
        if name.to_str().is_some_and(|name| prefixes.iter().any(|prefix| name.starts_with(prefix))) {
            build.env_remove(name);
        }
    }
    let status = build.status().expect("run cargo");
    assert!(status.success(), "the agent could not be built");
}

/// Prints a line, bypassing the test harness's output capture.
pub(crate) fn log(text: &str) {
    let _ignored = writeln!(std::io::stdout().lock(), "{text}");
}
