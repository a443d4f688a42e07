//! Tests the rerun policy of the runner behind `chaos/test.sh`, using this executable's ignored tests as fixtures.

use std::time::Duration;
use std::{env, fs};

use regent_testkit::{InTime as _, assert_in_time, skip, timed_out};

use crate::{Outcome, run_chaos};

/// A test with a scripted outcome. Its nth run takes the outcome from the nth `;`-separated entry of `$STEPS`. It passes when no
/// entry is left.
#[tokio::test]
#[ignore = "a fixture that the tests below run"]
async fn fixture() {
    let (Ok(runs), Ok(steps), Ok(seed)) = (env::var("RUNS"), env::var("STEPS"), env::var("SEED")) else { return };
    let earlier = fs::read_to_string(&runs).unwrap_or_default();
    fs::write(&runs, format!("{earlier}{seed}\n")).expect("count the run");
    match steps.split(';').nth(earlier.lines().count()).unwrap_or("pass") {
        "pass" => {}
        "timeout" => tokio::time::timeout(Duration::ZERO, std::future::pending()).await.in_time("a primary"),
        "skip" => skip("no server"),
        "exit" => std::process::exit(75),
        "loss and timeout" => {
            assert_in_time!(true, "an earlier wait");
            let _failed = tokio::spawn(async { panic!("a row is lost") }).await;
            timed_out("the writer");
        }
        message => panic!("{message}"),
    }
}

#[test]
#[ignore = "a fixture that the tests below run"]
fn fixture_second_test() {
    assert!(env::var_os("SECOND_TEST_FAILS").is_none());
}

fn run_fixture(steps: &str, variables: &[(&str, &str)]) -> Outcome {
    let this = env::current_exe().expect("find this executable");
    let args = ["test-runner", this.to_str().expect("a UTF-8 path"), "--ignored", "reruns::fixture"];
    run_chaos(&args, &[&[("STEPS", steps), ("SEED", "42")], variables].concat())
}

#[test]
fn a_failure_is_never_rerun_whatever_its_message() {
    for message in [
        "3 acknowledged rows are lost: Some(17)",
        "3 of 900 acknowledged rows are lost",
        "3 acknowledged rows are LOST (17 by m1)",
        "the two sites hold different rows",
        "a commit on a former primary was acknowledged",
        "index out of bounds: the len is 0 but the index is 0",
        "3 lost",
        "lost: 2",
        "timed out: a primary",
    ] {
        run_fixture(message, &[]).assert_failed_after(1);
    }
}

#[test]
fn timed_out_test_is_rerun_with_the_same_seed_and_reported_as_unstable() {
    for threads in ["1", "4"] {
        let outcome = run_fixture("timeout", &[("RUST_TEST_THREADS", threads)]);
        assert!(outcome.passed);
        assert_eq!(outcome.seeds, ["42"; 4]);
        assert_eq!(outcome.summary, "UNSTABLE: reruns::fixture passed after a timeout: a primary\n");
    }
}

#[test]
fn timed_out_test_fails_unless_every_rerun_passes() {
    run_fixture("timeout;timeout", &[]).assert_failed_after(2);
    run_fixture("timeout;skip", &[]).assert_failed_after(2);
    run_fixture("timeout;pass;pass;a row is lost", &[]).assert_failed_after(4);
}

#[test]
fn a_timeout_hides_no_other_failure() {
    run_fixture("loss and timeout", &[]).assert_failed_after(1);
    run_fixture("timeout", &[("SECOND_TEST_FAILS", "1")]).assert_failed_after(1);
}

#[test]
fn test_executable_that_exits_early_fails_without_a_rerun() {
    run_fixture("exit", &[]).assert_failed_after(1);
}

#[test]
fn a_skip_fails_unless_it_is_allowed() {
    run_fixture("skip", &[]).assert_failed_after(1);
    let allowed = run_fixture("skip", &[("REGENT_ALLOW_SKIPS", "1")]);
    assert!(allowed.passed);
    assert_eq!(allowed.summary, "SKIPPED: reruns::fixture: no server\n");
}
