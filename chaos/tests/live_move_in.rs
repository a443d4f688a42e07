//! A busy server is moved into a cluster, on the engine that the seed chooses: nothing is lost, nothing doubled.

#[path = "live/common.rs"]
mod common;

use std::process::Command;

use regent_core::EngineKind;

#[test]
fn a_busy_server_moves_into_a_cluster_and_no_row_is_lost() {
    let Some(_turn) = common::turn("live move-in") else { return };
    if !rustix::process::geteuid().is_root() {
        common::say("live move-in SKIPPED: the old server needs root, and a root file system");
        return;
    }
    let engines = common::engines();
    let seed = std::env::var("REGENT_LIVE_SEED").ok().and_then(|seed| seed.parse::<usize>().ok()).unwrap_or_default();
    let engine = engines[seed % engines.len()];
    // Every other time the old server is of an earlier series, and its first copy a dump, or by logical replication.
    let older = earlier(engine).filter(|_| seed / 9 % 2 == 1);
    common::say(&format!("live move-in of {engine} {}", older.unwrap_or_default()));
    let mut moved = Command::new(env!("CARGO_BIN_EXE_regent-chaos"));
    moved.args(["move-in", "--profile", "slow", "--engine", engine.as_str()]);
    moved.args(older.map(|version| format!("--from-server={version}")));
    if engine == EngineKind::Postgres && older.is_some() {
        moved.args(["--logical", "--interrupt", "--rounds=3", &format!("--seed={seed}")]);
    }
    // Every other time, too, a provider runs it, or it has no GTIDs.
    if engine != EngineKind::Postgres && seed / 18 % 2 == 1 {
        moved.arg("--managed");
    }
    if engine == EngineKind::Mysql && seed / 36 % 2 == 1 {
        moved.arg("--by-position");
    }
    let ended = moved.status().expect("run regent-chaos");
    assert!(ended.success(), "the move failed: {ended}");
}

/// Where this machine can have one.
fn earlier(engine: EngineKind) -> Option<&'static str> {
    let version = match engine {
        EngineKind::Mysql => "8.4",
        EngineKind::Mariadb => "10.11",
        EngineKind::Postgres => "15",
    };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/rootfs/versions.sh");
    let list = Command::new(script).arg("--list").output().expect("list the versions").stdout;
    String::from_utf8_lossy(&list).lines().any(|line| line == format!("{engine} {version}")).then_some(version)
}
