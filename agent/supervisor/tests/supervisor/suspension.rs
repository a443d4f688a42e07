//! Fencing by suspension, with real processes.

use std::time::Duration;

use regent_supervisor::protocol::{Expiry, Rpc, RpcReply, StopMode};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Agent, EVASIVE_SERVER, TestEnv, wait_for};

const SUSPEND: Expiry = Expiry::Suspend { limit_ms: 600_000 };
const LONG_LEASE: Duration = Duration::from_secs(600);

fn pids(env: &TestEnv) -> Vec<i32> {
    env.alive().iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect()
}

fn is_stopped(pid: &i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().contains(") T ")
}

/// A server whose lease for epoch 1 is about to expire.
fn expiring(namespace: &'static str, expiry: Expiry) -> (TestEnv, Agent) {
    let env = TestEnv::new(namespace, EVASIVE_SERVER);
    let mut agent = env.agent();
    agent.start();
    env.wait_until_alive(6);
    agent.arm_with(expiry, 1, Duration::from_secs(6), 2000).unwrap();
    (env, agent)
}

fn suspended() -> (TestEnv, Agent) {
    let (env, agent) = expiring("auto", SUSPEND);
    wait_for("all processes to stop", || pids(&env).iter().all(is_stopped));
    assert!(pids(&env).len() >= 6, "the server was killed");
    (env, agent)
}

#[test]
fn the_next_agent_resumes_the_same_processes() {
    let (env, _first) = suspended();
    let (before, mut agent) = (pids(&env), env.agent());
    assert!(agent.hello.suspended);
    agent.arm_with(SUSPEND, 1, LONG_LEASE, 100).unwrap();
    wait_for("all processes to run", || !before.iter().any(is_stopped));
    assert_eq!(agent.call(Rpc::Suspend { epoch: 1 }), Ok(RpcReply::Ok));
    wait_for("all processes to stop again", || before.iter().all(is_stopped));
}

#[test]
fn a_suspension_ends_with_a_kill_at_its_limit() {
    let (_env, mut agent) = expiring("auto", Expiry::Suspend { limit_ms: 100 });
    assert!(agent.exited().by_switch);
    assert!(agent.arm_with(SUSPEND, 1, LONG_LEASE, 100).is_err(), "the epoch has ended");
}

#[test]
fn a_supervisor_without_a_pid_namespace_kills() {
    let (_env, mut agent) = expiring("never", SUSPEND);
    assert!(!agent.hello.can_suspend && agent.exited().by_switch);
}

#[test]
fn suspended_server_is_killed_on_an_external_sigcont() {
    let (env, mut agent) = suspended();
    for pid in pids(&env) {
        let _already_killed = kill_process(Pid::from_raw(pid).unwrap(), Signal::CONT);
    }
    assert!(agent.exited().by_switch);
}

#[test]
fn a_suspended_server_never_runs_without_a_lease() {
    for rpc in [Rpc::Disarm { epoch: 1 }, Rpc::Stop { how: StopMode::Term, kill_after_ms: 600_000 }] {
        let (_env, mut agent) = suspended();
        agent.call(rpc).unwrap();
        assert_eq!(agent.exited().signal, Some(9));
    }
}
