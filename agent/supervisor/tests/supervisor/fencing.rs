//! Tests, with real processes, that the supervisor kills the server's whole process tree on request and at lease expiry (the
//! dead-man's switch).

use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use regent_supervisor::protocol::{Event, Expiry, FileContent, Rpc, RpcReply, Start, StopMode};
use regent_testkit::assert_in_time;

use crate::support;
use crate::support::{Agent, EVASIVE_SERVER, KILL_BUDGET_MS, LEASE_DURATION, TestEnv, each_namespace_mode, wait_for};

const MS: fn(u64) -> Duration = Duration::from_millis;

#[test]
fn kill_ends_a_tree_that_forks_daemonizes_and_ignores_signals() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, EVASIVE_SERVER);
        let mut agent = env.agent();
        let run = agent.start();
        env.wait_until_alive(6);
        agent.wait_for_line(&env, "ready");
        let exited = match agent.call(Rpc::Kill) {
            Ok(RpcReply::Stopped(Some(exited))) => exited,
            other => panic!("{other:?}"),
        };
        assert_eq!(env.live_processes(), Vec::<String>::new(), "{namespace}");
        assert_eq!((exited.run, exited.signal, exited.by_switch), (run, Some(9), false));
        assert!(exited.tail.contains("ready"), "{exited:?}");
        assert_eq!(agent.call(Rpc::Kill), Ok(RpcReply::Stopped(None)));
        assert_eq!(agent.start(), run + 1);
    });
}

#[test]
fn server_that_ignores_sigterm_is_killed_after_the_stop_timeout() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, EVASIVE_SERVER);
        let mut agent = env.agent();
        agent.start();
        env.wait_until_alive(6);
        let started = Instant::now();
        let stopped = agent.call(Rpc::Stop { how: StopMode::Term, kill_after_ms: 200 });
        assert!(matches!(stopped, Ok(RpcReply::Stopped(Some(_)))), "{stopped:?}");
        assert!(started.elapsed() >= MS(200));
        assert_eq!(env.live_processes(), Vec::<String>::new());
    });
}

#[test]
fn exit_is_reported_promptly_and_only_after_orphans_are_killed() {
    each_namespace_mode(|namespace| {
        let script = "sleep 3001.$1 &\n(setsid sleep 3002.$1 &)\nread line < ../go\necho last words >&2\nexit 7\n";
        let env = TestEnv::new(namespace, script);
        let fifo = env.data_parent().join("go");
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        let mut agent = env.agent();
        agent.start();
        env.wait_until_alive(3);
        std::fs::write(&fifo, "go\n").unwrap();
        let ended = Instant::now();
        let exited = agent.wait_for_exit();
        let took = ended.elapsed();
        assert_eq!(env.live_processes(), Vec::<String>::new());
        assert_eq!((exited.code, exited.signal), (Some(7), None));
        assert!(exited.tail.contains("last words"));
        assert_in_time!(took < MS(5000), "{took:?}");
        eprintln!("{namespace}: exit reported after {took:?}");
    });
}

#[test]
fn server_is_killed_before_the_lease_deadline_while_the_agent_is_hung_or_gone() {
    each_namespace_mode(|namespace| {
        for is_gone in [false, true] {
            let env = TestEnv::new(namespace, EVASIVE_SERVER);
            let mut agent = env.agent();
            agent.start();
            env.wait_until_alive(6);
            let deadline = Instant::now() + LEASE_DURATION;
            agent.arm(3, LEASE_DURATION, KILL_BUDGET_MS).unwrap();
            let hung_agent = (!is_gone).then_some(agent);
            wait_for("the kill", || env.live_processes().is_empty());
            let early = deadline.saturating_duration_since(Instant::now());
            assert!(early > Duration::ZERO, "server processes outlived the deadline");
            assert!(early <= MS(KILL_BUDGET_MS), "killed {early:?} before the deadline");
            drop(hung_agent);
            let mut agent = env.agent();
            wait_for("the exit report", || {
                agent = env.agent();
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
fn agent_that_floods_the_socket_and_reads_no_replies_does_not_delay_fencing() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, EVASIVE_SERVER);
        let mut agent = env.agent();
        agent.start();
        env.wait_until_alive(6);
        let deadline = Instant::now() + LEASE_DURATION;
        agent.arm(1, LEASE_DURATION, KILL_BUDGET_MS).unwrap();
        let mut stream = UnixStream::connect(env.socket()).unwrap();
        let end = stream.try_clone().unwrap();
        let flood = std::thread::spawn(move || {
            let hello = "{\"id\":1,\"what\":{\"hello\":{\"version\":1}}}\n".repeat(500);
            while stream.write_all(hello.as_bytes()).is_ok() {}
        });
        wait_for("the kill", || env.live_processes().is_empty());
        assert!(Instant::now() < deadline, "a late kill breaks fencing, so this is a failure and not a timeout");
        end.shutdown(Shutdown::Both).unwrap();
        flood.join().unwrap();
    });
}

#[test]
fn renewal_extends_the_deadline_and_disarm_cancels_it() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, EVASIVE_SERVER);
        let mut agent = env.agent();
        agent.start();
        env.wait_until_alive(6);
        agent.arm(1, MS(3000), 100).unwrap();
        agent.arm(1, MS(60_000), 100).unwrap();
        std::thread::sleep(MS(3200));
        assert!(env.live_processes().len() >= 6, "renewed, but killed");
        agent.arm(2, MS(3000), 100).unwrap();
        agent.call(Rpc::Disarm { epoch: 2 }).unwrap();
        std::thread::sleep(MS(3200));
        assert!(env.live_processes().len() >= 6, "disarmed, but killed");
    });
}

#[test]
fn arming_with_a_wrong_nonce_an_older_epoch_or_a_past_deadline_is_refused() {
    let env = TestEnv::new("auto", EVASIVE_SERVER);
    let mut agent = env.agent();
    agent.arm(5, MS(60_000), 100).unwrap();
    assert!(agent.arm(4, MS(60_000), 100).unwrap_err().contains("older"));
    assert!(agent.arm(6, MS(50), 100).is_err());
    let (boot_ns, raw_ns) = regent_supervisor::now_ns();
    let nonce = agent.hello.nonce ^ 1;
    let ahead = 60_000_000_000;
    let arm =
        Rpc::Arm { nonce, epoch: 7, boot_ns: boot_ns + ahead, raw_ns: raw_ns + ahead, kill_budget_ms: 1, expiry: Expiry::Kill };
    assert!(agent.call(arm).unwrap_err().contains("nonce"));
    assert!(agent.call(Rpc::Disarm { epoch: 4 }).is_err());
    assert_eq!(env.agent().hello.newest_epoch, 5);
}

#[test]
fn supervisor_restarted_after_a_kill_has_a_new_nonce_and_no_leftover_server() {
    each_namespace_mode(|namespace| {
        let mut env = TestEnv::new(namespace, EVASIVE_SERVER);
        let mut agent = env.agent();
        agent.start();
        env.wait_until_alive(6);
        let nonce = agent.hello.nonce;
        env.kill_supervisor();
        if namespace == "auto" {
            wait_for("the end of the namespace", || env.live_processes().is_empty());
        }
        env.restart_supervisor();
        let agent = env.agent();
        assert_eq!(env.live_processes(), Vec::<String>::new(), "{namespace}");
        assert_ne!(agent.hello.nonce, nonce);
        assert_eq!(agent.hello.running, None);
    });
}

#[test]
fn reconnecting_agent_finds_the_same_server_and_nonce() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, EVASIVE_SERVER);
        let mut agent = env.agent();
        let run = agent.start();
        agent.arm(2, MS(60_000), 100).unwrap();
        let (nonce, first) = (agent.hello.nonce, agent);
        let again = env.agent();
        assert_eq!(again.hello.nonce, nonce);
        assert_eq!(again.hello.running.map(|(run, _)| run), Some(run));
        assert_eq!(again.hello.armed.map(|(epoch, ..)| epoch), Some(2));
        drop(first);
    });
}

#[test]
fn second_supervisor_on_the_same_directory_exits_with_a_one_line_error() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, EVASIVE_SERVER);
        let _agent = env.agent();
        let second = support::command(env.dir.path(), namespace).args(["--", "sh"]).output().unwrap();
        let stderr = String::from_utf8_lossy(&second.stderr).into_owned();
        assert!(
            !second.status.success() && stderr.contains("another supervisor owns") && stderr.lines().count() == 1,
            "{stderr}"
        );
    });
}

#[test]
fn sigterm_requests_a_switchover_and_never_reaches_the_server() {
    each_namespace_mode(|namespace| {
        let mut env = TestEnv::new(
            namespace,
            "trap 'echo got a signal >&2; exit 3' TERM INT\necho ready >&2\nwhile :; do sleep 0.05; done\n",
        );
        let mut agent = env.agent();
        agent.start();
        agent.wait_for_line(&env, "ready");
        let pid = rustix::process::Pid::from_child(&env.supervisor);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        assert_eq!(agent.receive(), Event::ShutdownRequested);
        assert!(agent.call(Rpc::Exit).is_err(), "Exit is refused while the server runs");
        let stopped = agent.call(Rpc::Stop { how: StopMode::Term, kill_after_ms: 5000 });
        assert!(matches!(stopped, Ok(RpcReply::Stopped(Some(ref exited))) if exited.code == Some(3)), "{stopped:?}");
        agent.call(Rpc::Exit).unwrap();
        assert!(env.supervisor.wait().unwrap().success());
    });
}

#[test]
fn shutdown_request_is_repeated_to_a_restarted_agent() {
    each_namespace_mode(|namespace| {
        let mut env = TestEnv::new(namespace, EVASIVE_SERVER);
        let mut agent = env.agent();
        agent.start();
        let pid = rustix::process::Pid::from_child(&env.supervisor);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        assert_eq!(agent.receive(), Event::ShutdownRequested);
        drop(agent);
        let mut next = env.agent();
        assert_eq!(next.receive(), Event::ShutdownRequested);
        assert!(next.call(Rpc::Kill).is_ok());
        next.call(Rpc::Exit).unwrap();
        assert!(env.supervisor.wait().unwrap().success());
    });
}

#[test]
fn sigterm_without_an_agent_kills_the_server_and_exits() {
    each_namespace_mode(|namespace| {
        let mut env = TestEnv::new(namespace, EVASIVE_SERVER);
        let mut agent = env.agent();
        agent.start();
        env.wait_until_alive(6);
        drop(agent);
        std::thread::sleep(MS(50));
        let pid = rustix::process::Pid::from_child(&env.supervisor);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        assert!(env.supervisor.wait().unwrap().success());
        assert_eq!(env.live_processes(), Vec::<String>::new());
    });
}

#[test]
fn server_start_writes_files_only_inside_the_data_directory_and_removes_stale_locks() {
    let env = TestEnv::new("auto", EVASIVE_SERVER);
    let data = env.data_parent().join("data");
    std::fs::write(data.join("stale.lock"), "").unwrap();
    std::fs::write(env.dir.path().join("run/mysql.sock.lock"), "").unwrap();
    let mut agent = env.agent();
    let start = Start {
        files: vec![FileContent { path: "standby.signal".into(), text: "x".into() }],
        remove: vec!["stale.lock".into(), env.dir.path().join("run/mysql.sock.lock"), "not-there".into()],
        env: vec![("GREETING".into(), "hi".into())],
        ..Start::default()
    };
    assert!(matches!(agent.call(Rpc::Start(start)), Ok(RpcReply::Started { .. })));
    assert_eq!(std::fs::read_to_string(data.join("standby.signal")).unwrap(), "x");
    assert!(!data.join("stale.lock").exists() && !env.dir.path().join("run/mysql.sock.lock").exists());
    agent.call(Rpc::Kill).unwrap();
    for path in ["../escape", "/etc/escape"] {
        let start = Start { files: vec![FileContent { path: path.into(), text: "x".into() }], ..Start::default() };
        assert!(agent.call(Rpc::Start(start)).is_err());
    }
}

#[test]
fn disk_probe_reports_its_duration() {
    let env = TestEnv::new("auto", EVASIVE_SERVER);
    let mut agent = env.agent();
    assert!(matches!(agent.call(Rpc::ProbeDisk), Ok(RpcReply::Probed { us: 1.., free_bytes: 1.., size_bytes: 1.. })));
}

#[test]
fn runnable_threads_count_as_cpu_saturation_and_sleeping_ones_do_not() {
    let process_count = 8 * std::thread::available_parallelism().unwrap().get();
    for (work, saturated) in [("sleep 3001.$1", false), ("nice -n 19 sh -c 'while :; do :; done'", true)] {
        let env = TestEnv::new("auto", &format!("for n in $(seq {process_count}); do {work} & done\necho ready >&2\nwait\n"));
        let mut agent = env.agent();
        agent.start();
        agent.wait_for_line(&env, "ready");
        wait_for(work, || {
            let Ok(RpcReply::Crowd { is_there: observed, idle_mark, .. }) = agent.call(Rpc::Crowd) else { return false };
            let is_stalled = idle_mark.is_some()
                && matches!(agent.call(Rpc::Crowd), Ok(RpcReply::Crowd { idle_mark: again, .. }) if again == idle_mark);
            (observed, is_stalled) == (saturated, !saturated)
        });
        assert!(matches!(agent.call(Rpc::Kill), Ok(RpcReply::Stopped(Some(_)))));
    }
}

impl Agent {
    /// Waits until the server has logged `line`.
    fn wait_for_line(&self, env: &TestEnv, line: &str) {
        wait_for(line, || std::fs::read_to_string(env.dir.path().join("log")).unwrap().contains(line));
    }
}
