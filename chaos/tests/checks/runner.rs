//! Tests the cluster runner's processes, networks and cleanup, with a stub `regent` that only sleeps.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use regent_chaos::{Binaries, Cluster, Component, Direction, Isolation};
use regent_core::{EngineKind, MemberId};
use regent_testkit::assert_in_time;

const M1: MemberId = MemberId(1);
const M2: MemberId = MemberId(2);
const M3: MemberId = MemberId(3);

/// Accepts the subcommands of `regent`. The supervisor starts a fake server with two child processes.
const REGENT_STUB: &str = r#"#!/bin/sh
case $1 in
  certs) mkdir -p "$3" ;;
  supervise) sh -c 'sleep 6001 & sleep 6002' & wait ;;
  agent) exec sleep 6000 ;;
esac
"#;

struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("rg").tempdir_in("/tmp").expect("directory");
        for (name, text) in [("regent", REGENT_STUB), ("mysqld", "#!/bin/sh\n")] {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("program");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("mode");
        }
        Self { dir }
    }

    fn runtime_dir(&self) -> PathBuf {
        self.dir.path().join("r")
    }

    async fn start(&self, isolation: Isolation) -> Cluster {
        let cluster = Cluster::builder(EngineKind::Mysql)
            .isolation(isolation)
            .binaries(Binaries::Directory(self.dir.path().to_owned()))
            .regent_binary(self.dir.path().join("regent"))
            .runtime_dir(self.runtime_dir())
            .restart_delay(Duration::from_millis(20))
            .start()
            .await
            .expect("start");
        for member in cluster.members() {
            wait_for("server", || cluster.server_pids(member.id).is_ok_and(|pids| pids.len() == 3));
        }
        cluster
    }
}

fn wait_for(what: &str, mut accept: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !accept() {
        assert_in_time!(Instant::now() < deadline, "no {what} within 10 s");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn is_alive(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !stat.is_empty() && !stat.contains(") Z ")
}

fn root_or_skip() -> bool {
    let root = rustix::process::getuid().is_root();
    if !root {
        regent_testkit::skip("network namespaces need root");
    }
    root
}

/// Whether a TCP connection attempt from one namespace gets a reply from another.
fn can_reach(cluster: &Cluster, from: &str, to: MemberId) -> bool {
    let slot = cluster.base_dir().file_name().expect("slot").to_string_lossy().into_owned();
    let to = cluster.member(to).expect("member").host.to_string();
    let namespace = format!("--net=/run/netns/rg{slot}{from}");
    // No listener is needed: a refused connection proves that the packet arrived, while a dropped packet causes a timeout.
    let probe = format!("timeout 2 bash -c ': </dev/tcp/{to}/9' 2>/dev/null; [ $? != 124 ]");
    Command::new("nsenter").args([&namespace, "bash", "-c", &probe]).status().expect("probe").success()
}

#[tokio::test]
async fn killed_member_restarts_with_new_processes_after_downtime() {
    let fixture = Fixture::new();
    let cluster = fixture.start(Isolation::Loopback).await;
    let before = cluster.server_pids(M1).expect("server");
    let killed = cluster.kill_member(M1, Duration::from_secs(3)).expect("kill");
    assert!(killed.pids.len() >= 5, "{killed:?}");
    wait_for("server exit", || before.iter().all(|pid| !is_alive(*pid)));
    assert_eq!(cluster.start_count(M1, Component::Agent).expect("starts"), 1);
    wait_for("agent restart", || cluster.start_count(M1, Component::Agent).is_ok_and(|starts| starts == 2));
    assert_eq!(cluster.start_count(M2, Component::Agent).expect("starts"), 1);
    cluster.shut_down().await.expect("shut down");
}

#[tokio::test]
async fn kill_server_signals_only_the_server_processes() {
    let fixture = Fixture::new();
    let cluster = fixture.start(Isolation::Loopback).await;
    let server = cluster.server_pids(M2).expect("server");
    let killed = cluster.kill_server(M2).expect("kill");
    assert_eq!(killed.pids, server);
    wait_for("server exit", || server.iter().all(|pid| !is_alive(*pid)));
    assert_eq!(cluster.start_count(M2, Component::Agent).expect("starts"), 1);
}

#[tokio::test]
async fn a_stopped_member_stays_down_until_it_is_started() {
    let fixture = Fixture::new();
    let cluster = fixture.start(Isolation::Loopback).await;
    cluster.stop_member(M3).expect("stop");
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(cluster.start_count(M3, Component::Supervisor).expect("starts"), 1);
    cluster.start_member(M3).expect("start");
    wait_for("supervisor restart", || cluster.start_count(M3, Component::Supervisor).is_ok_and(|starts| starts == 2));
}

#[tokio::test]
async fn a_dropped_cluster_leaves_no_process_and_no_file() {
    let fixture = Fixture::new();
    let cluster = fixture.start(Isolation::Loopback).await;
    let pids = cluster.server_pids(M1).expect("server");
    let base = cluster.base_dir().to_owned();
    assert!(base.join("m1/regent.yaml").exists());
    drop(cluster);
    assert!(!base.exists());
    assert!(pids.iter().all(|pid| !is_alive(*pid)), "{pids:?}");
}

#[tokio::test]
async fn partition_requires_network_namespaces() {
    let fixture = Fixture::new();
    let cluster = fixture.start(Isolation::Loopback).await;
    let error = cluster.isolate(M1, true).expect_err("refused");
    assert!(error.to_string().contains("Isolation::Namespaces"), "{error}");
}

#[tokio::test]
async fn partitions_block_only_the_named_traffic_and_heal() {
    if !root_or_skip() {
        return;
    }
    let fixture = Fixture::new();
    let cluster = fixture.start(Isolation::Namespaces).await;
    assert!(can_reach(&cluster, "m1", M2) && can_reach(&cluster, "m2", M1) && can_reach(&cluster, "m1", M3));

    cluster.isolate(M1, false).expect("isolate");
    assert!(!can_reach(&cluster, "m1", M2) && !can_reach(&cluster, "m2", M1));
    assert!(can_reach(&cluster, "m2", M3));
    cluster.heal_partitions().expect("heal");
    assert!(can_reach(&cluster, "m1", M2));

    // This blocks only the agents' port, which the probe does not use.
    cluster.partition_agents(&[M1], &[M2, M3]).expect("partition the agents");
    assert!(can_reach(&cluster, "m1", M2));
    cluster.heal_partitions().expect("heal");

    cluster.partition(&[M1], &[M2], Direction::OneWay).expect("create a one-way partition");
    assert!(!can_reach(&cluster, "m1", M2));
    assert!(can_reach(&cluster, "m1", M3));
}

#[tokio::test]
async fn dropping_a_cluster_removes_its_network_namespaces_and_links() {
    if !root_or_skip() {
        return;
    }
    let fixture = Fixture::new();
    let cluster = fixture.start(Isolation::Namespaces).await;
    let slot = cluster.base_dir().file_name().expect("slot").to_string_lossy().into_owned();
    assert!(Path::new(&format!("/run/netns/rg{slot}m1")).exists());
    drop(cluster);
    assert!(!Path::new(&format!("/run/netns/rg{slot}m1")).exists());
    for link in [format!("rg{slot}"), format!("rg{slot}v1"), format!("rg{slot}v3")] {
        assert!(!Path::new("/sys/class/net").join(&link).exists(), "{link} was not removed");
    }
}

#[tokio::test]
async fn chrooted_member_sees_its_directories_at_the_same_path() {
    if !root_or_skip() {
        return;
    }
    let fixture = Fixture::new();
    let Ok(binaries) = Binaries::for_this_machine(EngineKind::Mysql) else {
        regent_testkit::skip("no root file system");
        return;
    };
    let Binaries::Rootfs(root) = &binaries else { return };
    let stub = fixture.dir.path().join("regent");
    // The stub checks the paths from inside the root file system.
    let script = "#!/bin/sh\ncase $1 in\n certs) mkdir -p \"$3\" ;;\n agent) exec sleep 6000 ;;\n \
        supervise) chroot \"${11}\" /bin/sh -c 'cd \"$0\" && echo seen >\"$0/seen\" && ls /dev/shm /proc/self && \
        (env -i setsid sleep 6003 &) ; exec sleep 6001' \"$7\" ;;\nesac\n";
    fs::write(&stub, script).expect("write the stub");
    let builder =
        Cluster::builder(EngineKind::Mysql).binaries(binaries.clone()).regent_binary(stub).runtime_dir(fixture.runtime_dir());
    let cluster = builder.start().await.expect("start");
    let cluster_base = cluster.base_dir().to_string_lossy().into_owned();
    let marker = cluster.base_dir().join("m1/run/seen");
    let deadline = Instant::now() + Duration::from_secs(10);
    while !marker.exists() {
        assert_in_time!(Instant::now() < deadline, "{}", cluster.log_tails(10));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let orphans = || {
        let is_sleep = |pid: &i32| fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == b"sleep\x006003\x00");
        let in_cluster = |pid: &i32| {
            let cwd = fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
            cwd.to_string_lossy().contains(&*cluster_base)
        };
        let all = fs::read_dir("/proc").expect("proc").flatten();
        all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(|pid| is_sleep(pid) && in_cluster(pid)).count()
    };
    // Only their working directory links these processes to the cluster, not their parent or environment.
    wait_for("set of three orphans", || orphans() == 3);
    let inside = root.join(fixture.runtime_dir().strip_prefix("/").expect("absolute"));
    cluster.shut_down().await.expect("shut down");
    assert_eq!(orphans(), 0, "processes outlive their cluster");
    assert!(!inside.exists(), "the cached root file system was changed: {}", inside.display());
}
