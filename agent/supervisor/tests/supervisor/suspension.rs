//! Fencing by suspension, with real processes.

use std::time::Duration;

use regent_supervisor::protocol::{Expiry, Rpc, RpcReply, StopMode};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Agent, EVASIVE_SERVER, TestEnv, wait_for};

const SUSPEND: Expiry = Expiry::Suspend { limit_ms: 600_000 };
const LONG_LEASE: Duration = Duration::from_secs(600);

fn pids(env: &TestEnv) -> Vec<i32> {
    env.live_processes().iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect()
}

fn is_stopped(pid: &i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().contains(") T ")
}

/// A server whose lease for epoch 1 is about to expire.
fn expiring_server(namespace: &'static str, expiry: Expiry) -> (TestEnv, Agent) {
    let env = TestEnv::new(namespace, EVASIVE_SERVER);
    let mut agent = env.agent();
    agent.start();
    env.wait_until_alive(6);
    agent.arm_with(expiry, 1, Duration::from_secs(6), 2000).unwrap();
    (env, agent)
}

fn suspended_server() -> (TestEnv, Agent) {
    let (env, agent) = expiring_server("auto", SUSPEND);
    wait_for("all processes to stop", || pids(&env).iter().all(is_stopped));
    assert!(pids(&env).len() >= 6, "the server was killed");
    (env, agent)
}

#[test]
fn restarted_agent_resumes_the_suspended_server_processes() {
    let (env, _first) = suspended_server();
    let (before, mut agent) = (pids(&env), env.agent());
    assert!(agent.hello.suspended);
    agent.arm_with(SUSPEND, 1, LONG_LEASE, 100).unwrap();
    wait_for("all processes to run", || !before.iter().any(is_stopped));
    assert_eq!(agent.call(Rpc::Suspend { epoch: 1 }), Ok(RpcReply::Ok));
    wait_for("all processes to stop again", || before.iter().all(is_stopped));
}

#[test]
fn suspended_server_is_killed_at_the_suspension_time_limit() {
    let (_env, mut agent) = expiring_server("auto", Expiry::Suspend { limit_ms: 100 });
    assert!(agent.wait_for_exit().by_switch);
    assert!(agent.arm_with(SUSPEND, 1, LONG_LEASE, 100).is_err(), "the epoch has ended");
}

#[test]
fn supervisor_without_a_pid_namespace_kills_instead_of_suspending() {
    let (_env, mut agent) = expiring_server("never", SUSPEND);
    assert!(!agent.hello.can_suspend && agent.wait_for_exit().by_switch);
}

#[test]
fn suspended_server_is_killed_on_an_external_sigcont() {
    let (env, mut agent) = suspended_server();
    for pid in pids(&env) {
        let _already_killed = kill_process(Pid::from_raw(pid).unwrap(), Signal::CONT);
    }
    assert!(agent.wait_for_exit().by_switch);
}

#[test]
fn a_suspended_server_never_runs_without_a_lease() {
    for rpc in [Rpc::Disarm { epoch: 1 }, Rpc::Stop { how: StopMode::Term, kill_after_ms: 600_000 }] {
        let (_env, mut agent) = suspended_server();
        agent.call(rpc).unwrap();
        assert_eq!(agent.wait_for_exit().signal, Some(9));
    }
}
