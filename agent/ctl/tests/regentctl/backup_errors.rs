//! Errors of `regentctl backup`.

use std::process::{Command, Output};
use std::sync::Arc;

use regent_api::{Api, ApiOptions, Metrics};

use crate::fake::FakeAgent;

fn regentctl(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_regentctl")).args(arguments).env("HOME", "/nowhere").output().expect("regentctl runs")
}

#[test]
fn backup_fails_on_unknown_subcommand_or_without_a_primary() {
    assert_eq!(regentctl(&["backup", "lst"]).status.code(), Some(2));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
    let fake = FakeAgent::new();
    fake.with_state(|state| state.cluster.primary = None);
    let metrics = Arc::new(Metrics::register(&Metrics::registry("shop", "db-1").expect("labels")).expect("register the metrics"));
    let api = {
        let _guard = runtime.enter();
        let options = ApiOptions::new("127.0.0.1:0".parse().expect("address"));
        Api::start(options, Arc::new(fake), metrics).expect("the API starts")
    };
    let output = regentctl(&["--address", &api.address().to_string(), "backup", "status"]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(1) && stderr.contains("no writable primary"), "{stderr}");
}
