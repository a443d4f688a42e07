//! Unmodified connection pools recover from every fault and lose no acknowledged write, whether they connect through a router,
//! HAProxy or a simulated Kubernetes Service.

use std::process::Command;

use regent_chaos::verdict::Verdict;

use crate::common;

#[test]
fn standard_connection_pools_recover_automatically_and_lose_no_writes() {
    let Some(_lock) = common::lock_and_build("live apps") else { return };
    let verdicts = common::engines().into_iter().map(|engine| {
        let mut apps = Command::new(env!("CARGO_BIN_EXE_regent-chaos"));
        // The `slow` profile's long lease keeps a slow machine from causing unplanned failovers.
        apps.args(["apps", "--engine", engine.as_str(), "--profile", "slow", "--concurrent", "--no-time-limits"]);
        Verdict::of_exit(apps.status().expect("run regent-chaos"))
    });
    verdicts.fold(Verdict::Passed, Verdict::and).assert_passed();
}
