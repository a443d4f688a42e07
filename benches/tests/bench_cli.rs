//! Command-line tests of `regent-bench`.

use std::process::Command;

#[test]
fn missing_binary_is_reported_with_install_hint() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_regent-bench"));
    let output = command.args(["load", "--engine", "mysql"]).env("PATH", "/nowhere").output().expect("it starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success(), "{stdout}");
    assert!(stdout.contains("no `haproxy` on PATH: `make load` installs it"), "{stdout}");
}
