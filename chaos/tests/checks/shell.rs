//! Negative controls for the checkers of the shell scenarios.

use std::process::Command;

use regent_chaos::verdict::Verdict;

/// Runs `script` as a scenario would, after a writer was told that rows 1, 2 and 10 are committed.
fn run(script: &str) -> Verdict {
    let directory = tempfile::tempdir().expect("create a directory");
    std::fs::write(directory.path().join("acks"), "1 0.1\n2 0.2\n10 0.3\n").expect("write the acknowledgements");
    let prelude = r#"set -euo pipefail; . "$0/kube/life.sh"; . "$0/kube/writer.sh"
        state=. name=test began=0 heard=acks goes_on=writing helpers=(); mkdir log; touch writing; look() { :; }"#;
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("{prelude}\n{script}"), env!("CARGO_MANIFEST_DIR")]).current_dir(&directory);
    let output = bash.output().expect("run bash");
    match Verdict::of_exit(output.status) {
        Verdict::Failed(_) => Verdict::Failed(String::from_utf8_lossy(&output.stderr).into_owned()),
        other => other,
    }
}

#[track_caller]
fn assert_fails(script: &str, expected: &str) {
    let verdict = run(script);
    assert!(matches!(&verdict, Verdict::Failed(message) if message.contains(expected)), "{verdict}");
}

#[test]
fn the_writer_catches_lost_rows() {
    assert_eq!(run("end_writes seq 11"), Verdict::Passed);
    assert_fails("end_writes seq 9", "1 of 3 acknowledged rows are lost");
    assert_fails("end_writes true", "3 of 3 acknowledged rows are lost");
}

#[test]
fn the_writer_fails_if_it_has_nothing_to_compare() {
    assert_fails("end_writes false", "cannot read");
    assert_fails(": >acks; end_writes seq 11", "no write was acknowledged");
}

#[test]
fn no_answer_is_a_timeout_and_a_wrong_answer_is_a_failure() {
    assert_eq!(run("within 0 rows prints 4 echo 4"), Verdict::Passed);
    assert!(matches!(run("rm writing; within 0 rows prints 4 false"), Verdict::TimedOut(_)));
    assert_fails("within 0 rows prints 4 echo 3", "expected '4', got '3'");
    assert_fails("once() { rm writing && echo 3; }; within 2 rows prints 4 once", "wrong answer");
}

#[test]
fn a_timeout_under_the_writer_does_not_hide_lost_rows() {
    assert!(matches!(run("sql() { seq 10; }; within 0 health false"), Verdict::TimedOut(_)));
    assert_fails("sql() { seq 9; }; within 0 health false", "1 of 3 acknowledged rows are lost");
}
