//! Fencing by suspension, with real processes.

#![allow(clippy::disallowed_methods, missing_docs, clippy::unwrap_used)]

#[path = "support/world.rs"]
mod support;

use std::time::Duration;

use regent_supervisor::protocol::{Ask, Done, Expiry, StopMode};
use rustix::process::{Pid, Signal, kill_process};
use support::{Agent, STUBBORN, World, wait_for};

const SUSPEND: Expiry = Expiry::Suspend { limit_ms: 600_000 };
const LONG: Duration = Duration::from_secs(600);

fn pids(world: &World) -> Vec<i32> {
    world.alive().iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect()
}

fn is_stopped(pid: &i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().contains(") T ")
}

/// A server whose lease for epoch 1 is about to expire.
fn expiring(namespace: &'static str, expiry: Expiry) -> (World, Agent) {
    let world = World::new(namespace, STUBBORN);
    let mut agent = world.agent();
    agent.start();
    world.wait_until_alive(6);
    agent.arm_to(expiry, 1, Duration::from_secs(6), 2000).unwrap();
    (world, agent)
}

fn suspended() -> (World, Agent) {
    let (world, agent) = expiring("auto", SUSPEND);
    wait_for("all processes to stop", || pids(&world).iter().all(is_stopped));
    assert!(pids(&world).len() >= 6, "the server was killed");
    (world, agent)
}

#[test]
fn the_next_agent_resumes_the_same_processes() {
    let (world, _first) = suspended();
    let (before, mut agent) = (pids(&world), world.agent());
    assert!(agent.hello.suspended);
    agent.arm_to(SUSPEND, 1, LONG, 100).unwrap();
    wait_for("all processes to run", || !before.iter().any(is_stopped));
    assert_eq!(agent.ask(Ask::Suspend { epoch: 1 }), Ok(Done::Ok));
    wait_for("all processes to stop again", || before.iter().all(is_stopped));
}

#[test]
fn a_suspension_ends_with_a_kill_at_its_limit() {
    let (_world, mut agent) = expiring("auto", Expiry::Suspend { limit_ms: 100 });
    assert!(agent.exited().by_switch);
    assert!(agent.arm_to(SUSPEND, 1, LONG, 100).is_err(), "the epoch has ended");
}

#[test]
fn a_supervisor_without_a_pid_namespace_kills() {
    let (_world, mut agent) = expiring("never", SUSPEND);
    assert!(!agent.hello.can_suspend && agent.exited().by_switch);
}

#[test]
fn a_server_that_another_process_continues_is_killed() {
    let (world, mut agent) = suspended();
    for pid in pids(&world) {
        let _already_killed = kill_process(Pid::from_raw(pid).unwrap(), Signal::CONT);
    }
    assert!(agent.exited().by_switch);
}

#[test]
fn a_suspended_server_never_runs_without_a_lease() {
    for ask in [Ask::Disarm { epoch: 1 }, Ask::Stop { how: StopMode::Term, kill_after_ms: 600_000 }] {
        let (_world, mut agent) = suspended();
        agent.ask(ask).unwrap();
        assert_eq!(agent.exited().signal, Some(9));
    }
}
