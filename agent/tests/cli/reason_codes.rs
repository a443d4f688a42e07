//! A failed command ends its output with exactly one reason code.

use std::process::Command;

use regent_core::Reason;

#[track_caller]
fn assert_fails(args: &[&str], status: i32, reason: Reason) {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("broken.yaml"), "clutser: shop\n").expect("a file");
    let mut command = Command::new(env!("CARGO_BIN_EXE_regent"));
    let output = command.args(args).current_dir(dir.path()).env_remove("REGENT_CONFIG").output().expect("regent runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{args:?}: {stderr}");
    assert_eq!(stderr.lines().next_back().and_then(Reason::of), Some(reason), "{args:?}: {stderr}");
    assert_eq!(Reason::CATALOG.iter().filter(|(other, ..)| other.is_in(&stderr)).count(), 1, "{args:?}: {stderr}");
}

#[test]
fn invalid_configuration_has_the_same_reason_code_in_every_command() {
    for file in ["missing.yaml", "broken.yaml"] {
        for command in ["agent", "run", "check", "backup", "migrate", "move-in"] {
            assert_fails(&[command, "--config", file], 1, Reason::ConfigInvalid);
        }
        for command in ["restore", "adopt", "upgrade"] {
            assert_fails(&[command, "--config", file, "--undo"], 1, Reason::ConfigInvalid);
        }
    }
}

#[test]
fn wrong_usage_is_an_invalid_request() {
    assert_fails(&["check", "--no-such-flag"], 2, Reason::InvalidRequest);
    assert_fails(&["run", "--kubernetes"], 1, Reason::InvalidRequest);
}

#[test]
fn error_without_a_reason_code_gets_the_default_of_its_command() {
    assert_fails(&["certs", "--dir", "broken.yaml/tls", "--cluster", "shop", "--member", "1=m1"], 1, Reason::SetupFailed);
}
