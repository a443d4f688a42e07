//! The dead-man's switch and the process tree, with real processes.

#![allow(clippy::disallowed_methods, missing_docs, clippy::unwrap_used)]

#[path = "support/world.rs"]
mod support;

use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use regent_supervisor::protocol::{Ask, Done, Event, Expiry, FileContent, Start, StopMode};
use regent_testkit::assert_in_time;
use support::{Agent, BUDGET_MS, DEADLINE, STUBBORN, World, both, wait_for};

const MS: fn(u64) -> Duration = Duration::from_millis;

#[test]
fn kill_ends_a_tree_that_forks_hides_and_ignores_signals() {
    both(|namespace| {
        let world = World::new(namespace, STUBBORN);
        let mut agent = world.agent();
        let run = agent.start();
        world.wait_until_alive(6);
        agent.wait_for_line(&world, "ready");
        let exited = match agent.ask(Ask::Kill) {
            Ok(Done::Stopped(Some(exited))) => exited,
            other => panic!("{other:?}"),
        };
        assert_eq!(world.alive(), Vec::<String>::new(), "{namespace}");
        assert_eq!((exited.run, exited.signal, exited.by_switch), (run, Some(9), false));
        assert!(exited.tail.contains("ready"), "{exited:?}");
        assert_eq!(agent.ask(Ask::Kill), Ok(Done::Stopped(None)));
        assert_eq!(agent.start(), run + 1);
    });
}

#[test]
fn a_stop_that_is_ignored_becomes_a_kill() {
    both(|namespace| {
        let world = World::new(namespace, STUBBORN);
        let mut agent = world.agent();
        agent.start();
        world.wait_until_alive(6);
        let asked = Instant::now();
        let stopped = agent.ask(Ask::Stop { how: StopMode::Term, kill_after_ms: 200 });
        assert!(matches!(stopped, Ok(Done::Stopped(Some(_)))), "{stopped:?}");
        assert!(asked.elapsed() >= MS(200));
        assert_eq!(world.alive(), Vec::<String>::new());
    });
}

#[test]
fn an_exit_is_reported_at_once_and_its_orphans_are_gone_before() {
    both(|namespace| {
        let script = "sleep 3001.$1 &\n(setsid sleep 3002.$1 &)\nread line < ../go\necho last words >&2\nexit 7\n";
        let world = World::new(namespace, script);
        let fifo = world.home().join("go");
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        let mut agent = world.agent();
        agent.start();
        world.wait_until_alive(3);
        std::fs::write(&fifo, "go\n").unwrap();
        let ended = Instant::now();
        let exited = agent.exited();
        let took = ended.elapsed();
        assert_eq!(world.alive(), Vec::<String>::new());
        assert_eq!((exited.code, exited.signal), (Some(7), None));
        assert!(exited.tail.contains("last words"));
        assert_in_time!(took < MS(5000), "{took:?}");
        eprintln!("{namespace}: exit reported after {took:?}");
    });
}

#[test]
fn the_switch_kills_before_the_deadline_while_the_agent_is_frozen_or_gone() {
    both(|namespace| {
        for is_gone in [false, true] {
            let world = World::new(namespace, STUBBORN);
            let mut agent = world.agent();
            agent.start();
            world.wait_until_alive(6);
            let deadline = Instant::now() + DEADLINE;
            agent.arm(3, DEADLINE, BUDGET_MS).unwrap();
            let frozen = (!is_gone).then_some(agent);
            wait_for("the kill", || world.alive().is_empty());
            let early = deadline.saturating_duration_since(Instant::now());
            assert!(early > Duration::ZERO, "the tree was empty only after the deadline");
            assert!(early <= MS(BUDGET_MS), "killed {early:?} before the deadline");
            drop(frozen);
            let mut agent = world.agent();
            wait_for("the report", || {
                agent = world.agent();
                agent.hello.last_exit.is_some()
            });
            let last = agent.hello.last_exit.clone().unwrap();
            assert!(last.by_switch && last.epoch == Some(3), "{last:?}");
            assert_eq!((agent.hello.armed, agent.hello.newest_epoch), (None, 3));
            assert!(agent.arm(3, MS(60_000), 300).unwrap_err().contains("is fenced"));
            agent.start();
            agent.arm(4, MS(60_000), 300).unwrap();
            eprintln!("{namespace}, agent gone {is_gone}: empty {early:?} before the deadline");
        }
    });
}

#[test]
fn an_agent_that_floods_and_never_reads_does_not_delay_the_kill() {
    both(|namespace| {
        let world = World::new(namespace, STUBBORN);
        let mut agent = world.agent();
        agent.start();
        world.wait_until_alive(6);
        let deadline = Instant::now() + DEADLINE;
        agent.arm(1, DEADLINE, BUDGET_MS).unwrap();
        let mut stream = UnixStream::connect(world.socket()).unwrap();
        let end = stream.try_clone().unwrap();
        let flood = std::thread::spawn(move || {
            let hello = "{\"id\":1,\"what\":{\"hello\":{\"version\":1}}}\n".repeat(500);
            while stream.write_all(hello.as_bytes()).is_ok() {}
        });
        wait_for("the kill", || world.alive().is_empty());
        assert!(Instant::now() < deadline, "a late kill breaks fencing, so this is a failure and not a timeout");
        end.shutdown(Shutdown::Both).unwrap();
        flood.join().unwrap();
    });
}

#[test]
fn a_renewal_moves_the_deadline_and_a_disarm_takes_it_away() {
    both(|namespace| {
        let world = World::new(namespace, STUBBORN);
        let mut agent = world.agent();
        agent.start();
        world.wait_until_alive(6);
        agent.arm(1, MS(3000), 100).unwrap();
        agent.arm(1, MS(60_000), 100).unwrap();
        std::thread::sleep(MS(3200));
        assert!(world.alive().len() >= 6, "renewed, but killed");
        agent.arm(2, MS(3000), 100).unwrap();
        agent.ask(Ask::Disarm { epoch: 2 }).unwrap();
        std::thread::sleep(MS(3200));
        assert!(world.alive().len() >= 6, "disarmed, but killed");
    });
}

#[test]
fn a_foreign_nonce_an_older_epoch_and_a_past_deadline_are_refused() {
    let world = World::new("auto", STUBBORN);
    let mut agent = world.agent();
    agent.arm(5, MS(60_000), 100).unwrap();
    assert!(agent.arm(4, MS(60_000), 100).unwrap_err().contains("older"));
    assert!(agent.arm(6, MS(50), 100).is_err());
    let (boot_ns, raw_ns) = regent_supervisor::now_ns();
    let nonce = agent.hello.nonce ^ 1;
    let ahead = 60_000_000_000;
    let arm =
        Ask::Arm { nonce, epoch: 7, boot_ns: boot_ns + ahead, raw_ns: raw_ns + ahead, kill_budget_ms: 1, expiry: Expiry::Kill };
    assert!(agent.ask(arm).unwrap_err().contains("nonce"));
    assert!(agent.ask(Ask::Disarm { epoch: 4 }).is_err());
    assert_eq!(world.agent().hello.newest_epoch, 5);
}

#[test]
fn a_killed_supervisor_leaves_no_server_and_the_next_one_has_another_nonce() {
    both(|namespace| {
        let mut world = World::new(namespace, STUBBORN);
        let mut agent = world.agent();
        agent.start();
        world.wait_until_alive(6);
        let nonce = agent.hello.nonce;
        world.kill_supervisor();
        if namespace == "auto" {
            wait_for("the end of the namespace", || world.alive().is_empty());
        }
        world.restart_supervisor();
        let agent = world.agent();
        assert_eq!(world.alive(), Vec::<String>::new(), "{namespace}");
        assert_ne!(agent.hello.nonce, nonce);
        assert_eq!(agent.hello.running, None);
    });
}

#[test]
fn an_agent_that_comes_back_finds_the_same_server_and_nonce() {
    both(|namespace| {
        let world = World::new(namespace, STUBBORN);
        let mut agent = world.agent();
        let run = agent.start();
        agent.arm(2, MS(60_000), 100).unwrap();
        let (nonce, first) = (agent.hello.nonce, agent);
        let again = world.agent();
        assert_eq!(again.hello.nonce, nonce);
        assert_eq!(again.hello.running.map(|(run, _)| run), Some(run));
        assert_eq!(again.hello.armed.map(|(epoch, ..)| epoch), Some(2));
        drop(first);
    });
}

#[test]
fn a_second_supervisor_on_the_same_directory_is_refused_in_one_line() {
    both(|namespace| {
        let world = World::new(namespace, STUBBORN);
        let _agent = world.agent();
        let second = support::command(world.dir.path(), namespace).args(["--", "sh"]).output().unwrap();
        let words = String::from_utf8_lossy(&second.stderr).into_owned();
        assert!(!second.status.success() && words.contains("another supervisor owns") && words.lines().count() == 1, "{words}");
    });
}

#[test]
fn a_signal_asks_the_agent_to_hand_over_and_never_reaches_the_server() {
    both(|namespace| {
        let mut world = World::new(
            namespace,
            "trap 'echo got a signal >&2; exit 3' TERM INT\necho ready >&2\nwhile :; do sleep 0.05; done\n",
        );
        let mut agent = world.agent();
        agent.start();
        agent.wait_for_line(&world, "ready");
        let pid = rustix::process::Pid::from_child(&world.supervisor);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        assert_eq!(agent.receive(), Event::ShutdownRequested);
        assert!(agent.ask(Ask::Exit).is_err(), "the server runs");
        let stopped = agent.ask(Ask::Stop { how: StopMode::Term, kill_after_ms: 5000 });
        assert!(matches!(stopped, Ok(Done::Stopped(Some(ref exited))) if exited.code == Some(3)), "{stopped:?}");
        agent.ask(Ask::Exit).unwrap();
        assert!(world.supervisor.wait().unwrap().success());
    });
}

#[test]
fn an_agent_that_was_restarted_in_the_middle_of_a_hand_over_is_asked_again() {
    both(|namespace| {
        let mut world = World::new(namespace, STUBBORN);
        let mut agent = world.agent();
        agent.start();
        let pid = rustix::process::Pid::from_child(&world.supervisor);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        assert_eq!(agent.receive(), Event::ShutdownRequested);
        drop(agent);
        let mut next = world.agent();
        assert_eq!(next.receive(), Event::ShutdownRequested);
        assert!(next.ask(Ask::Kill).is_ok());
        next.ask(Ask::Exit).unwrap();
        assert!(world.supervisor.wait().unwrap().success());
    });
}

#[test]
fn a_signal_without_an_agent_kills_and_ends() {
    both(|namespace| {
        let mut world = World::new(namespace, STUBBORN);
        let mut agent = world.agent();
        agent.start();
        world.wait_until_alive(6);
        drop(agent);
        std::thread::sleep(MS(50));
        let pid = rustix::process::Pid::from_child(&world.supervisor);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        assert!(world.supervisor.wait().unwrap().success());
        assert_eq!(world.alive(), Vec::<String>::new());
    });
}

#[test]
fn a_start_writes_its_files_and_removes_stale_ones_inside_the_data_directory_only() {
    let world = World::new("auto", STUBBORN);
    let data = world.home().join("data");
    std::fs::write(data.join("stale.lock"), "").unwrap();
    std::fs::write(world.dir.path().join("run/mysql.sock.lock"), "").unwrap();
    let mut agent = world.agent();
    let start = Start {
        files: vec![FileContent { path: "standby.signal".into(), text: "x".into() }],
        remove: vec!["stale.lock".into(), world.dir.path().join("run/mysql.sock.lock"), "not-there".into()],
        env: vec![("GREETING".into(), "hi".into())],
        ..Start::default()
    };
    assert!(matches!(agent.ask(Ask::Start(start)), Ok(Done::Started { .. })));
    assert_eq!(std::fs::read_to_string(data.join("standby.signal")).unwrap(), "x");
    assert!(!data.join("stale.lock").exists() && !world.dir.path().join("run/mysql.sock.lock").exists());
    agent.ask(Ask::Kill).unwrap();
    for path in ["../escape", "/etc/escape"] {
        let start = Start { files: vec![FileContent { path: path.into(), text: "x".into() }], ..Start::default() };
        assert!(agent.ask(Ask::Start(start)).is_err());
    }
}

#[test]
fn a_disk_probe_tells_how_long_it_took() {
    let world = World::new("auto", STUBBORN);
    let mut agent = world.agent();
    assert!(matches!(agent.ask(Ask::ProbeDisk), Ok(Done::Probed { us: 1.., free_bytes: 1.., size_bytes: 1.. })));
}

#[test]
fn threads_that_stand_in_line_for_the_processors_are_a_crowd_and_those_that_sleep_are_none() {
    let many = 8 * std::thread::available_parallelism().unwrap().get();
    for (work, is_there) in [("sleep 3001.$1", false), ("nice -n 19 sh -c 'while :; do :; done'", true)] {
        let world = World::new("auto", &format!("for n in $(seq {many}); do {work} & done\necho ready >&2\nwait\n"));
        let mut agent = world.agent();
        agent.start();
        agent.wait_for_line(&world, "ready");
        wait_for(work, || {
            let Ok(Done::Crowd { is_there: seen, idle_mark, .. }) = agent.ask(Ask::Crowd) else { return false };
            let is_stalled = idle_mark.is_some()
                && matches!(agent.ask(Ask::Crowd), Ok(Done::Crowd { idle_mark: again, .. }) if again == idle_mark);
            (seen, is_stalled) == (is_there, !is_there)
        });
        assert!(matches!(agent.ask(Ask::Kill), Ok(Done::Stopped(Some(_)))));
    }
}

impl Agent {
    /// The server has written this.
    fn wait_for_line(&self, world: &World, line: &str) {
        wait_for(line, || std::fs::read_to_string(world.dir.path().join("log")).unwrap().contains(line));
    }
}
