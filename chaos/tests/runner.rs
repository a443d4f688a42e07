//! The runner of clusters itself, with a stand-in for `regent` that only sleeps: processes, networks and cleaning up.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use regent_chaos::{Cluster, Direction, Isolation, Part, Source};
use regent_core::{EngineKind, MemberId};
use regent_testkit::assert_in_time;

const M1: MemberId = MemberId(1);
const M2: MemberId = MemberId(2);
const M3: MemberId = MemberId(3);

/// Answers to the command lines of `regent`: the supervisor has a "server" of two processes below it.
const STAND_IN: &str = r#"#!/bin/sh
case $1 in
  certs) mkdir -p "$3" ;;
  supervise) sh -c 'sleep 6001 & sleep 6002' & wait ;;
  agent) exec sleep 6000 ;;
esac
"#;

struct Place {
    dir: tempfile::TempDir,
}

impl Place {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("rg").tempdir_in("/tmp").expect("directory");
        for (name, text) in [("regent", STAND_IN), ("mysqld", "#!/bin/sh\n")] {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("program");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("mode");
        }
        Self { dir }
    }

    fn runtime(&self) -> PathBuf {
        self.dir.path().join("r")
    }

    async fn start(&self, isolation: Isolation) -> Cluster {
        let cluster = Cluster::builder(EngineKind::Mysql)
            .isolation(isolation)
            .source(Source::Directory(self.dir.path().to_owned()))
            .regent(self.dir.path().join("regent"))
            .runtime_dir(self.runtime())
            .backoff(Duration::from_millis(20))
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

fn lives(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !stat.is_empty() && !stat.contains(") Z ")
}

fn is_root() -> bool {
    let root = rustix::process::getuid().is_root();
    if !root {
        regent_testkit::skip("network namespaces need root");
    }
    root
}

/// Whether a datagram sent in one namespace arrives in another, by ping.
fn reaches(cluster: &Cluster, from: &str, to: MemberId) -> bool {
    let slot = cluster.base().file_name().expect("slot").to_string_lossy().into_owned();
    let to = cluster.member(to).expect("member").host.to_string();
    let namespace = format!("--net=/run/netns/rg{slot}{from}");
    // A listening port is not needed: a refused connection has arrived, a dropped one runs into the time-out.
    let probe = format!("timeout 2 bash -c ': </dev/tcp/{to}/9' 2>/dev/null; [ $? != 124 ]");
    Command::new("nsenter").args([&namespace, "bash", "-c", &probe]).status().expect("probe").success()
}

#[tokio::test]
async fn a_lost_pod_comes_back_after_its_time_with_new_processes() {
    let place = Place::new();
    let cluster = place.start(Isolation::Loopback).await;
    let before = cluster.server_pids(M1).expect("server");
    let killed = cluster.kill_member(M1, Duration::from_secs(3)).expect("kill");
    assert!(killed.pids.len() >= 5, "{killed:?}");
    wait_for("end of the server", || before.iter().all(|pid| !lives(*pid)));
    assert_eq!(cluster.starts(M1, Part::Agent).expect("starts"), 1);
    wait_for("second agent", || cluster.starts(M1, Part::Agent).is_ok_and(|starts| starts == 2));
    assert_eq!(cluster.starts(M2, Part::Agent).expect("starts"), 1);
    cluster.shut_down().await.expect("clean end");
}

#[tokio::test]
async fn killing_the_server_leaves_agent_and_supervisor_alone() {
    let place = Place::new();
    let cluster = place.start(Isolation::Loopback).await;
    let server = cluster.server_pids(M2).expect("server");
    let killed = cluster.kill_server(M2).expect("kill");
    assert_eq!(killed.pids, server);
    wait_for("end of the server", || server.iter().all(|pid| !lives(*pid)));
    assert_eq!(cluster.starts(M2, Part::Agent).expect("starts"), 1);
}

#[tokio::test]
async fn a_stopped_member_stays_down_until_it_is_started() {
    let place = Place::new();
    let cluster = place.start(Isolation::Loopback).await;
    cluster.stop_member(M3).expect("stop");
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(cluster.starts(M3, Part::Supervisor).expect("starts"), 1);
    cluster.start_member(M3).expect("start");
    wait_for("second supervisor", || cluster.starts(M3, Part::Supervisor).is_ok_and(|starts| starts == 2));
}

#[tokio::test]
async fn a_dropped_cluster_leaves_no_process_and_no_file() {
    let place = Place::new();
    let cluster = place.start(Isolation::Loopback).await;
    let pids = cluster.server_pids(M1).expect("server");
    let base = cluster.base().to_owned();
    assert!(base.join("m1/regent.yaml").exists());
    drop(cluster);
    assert!(!base.exists());
    assert!(pids.iter().all(|pid| !lives(*pid)), "{pids:?}");
}

#[tokio::test]
async fn members_that_share_a_network_cannot_be_cut() {
    let place = Place::new();
    let cluster = place.start(Isolation::Loopback).await;
    let error = cluster.isolate(M1, true).expect_err("refused");
    assert!(error.to_string().contains("Isolation::Namespaces"), "{error}");
}

#[tokio::test]
async fn cuts_drop_exactly_what_they_name_and_heal() {
    if !is_root() {
        return;
    }
    let place = Place::new();
    let cluster = place.start(Isolation::Namespaces).await;
    assert!(reaches(&cluster, "m1", M2) && reaches(&cluster, "m2", M1) && reaches(&cluster, "m1", M3));

    cluster.isolate(M1, false).expect("isolate");
    assert!(!reaches(&cluster, "m1", M2) && !reaches(&cluster, "m2", M1));
    assert!(reaches(&cluster, "m2", M3));
    cluster.heal().expect("heal");
    assert!(reaches(&cluster, "m1", M2));

    // One port only: the probe's port is another.
    cluster.partition_agents(&[M1], &[M2, M3]).expect("cut agents");
    assert!(reaches(&cluster, "m1", M2));
    cluster.heal().expect("heal");

    cluster.partition(&[M1], &[M2], Direction::To).expect("cut one way");
    assert!(!reaches(&cluster, "m1", M2));
    assert!(reaches(&cluster, "m1", M3));
}

#[tokio::test]
async fn a_dropped_cluster_leaves_no_network() {
    if !is_root() {
        return;
    }
    let place = Place::new();
    let cluster = place.start(Isolation::Namespaces).await;
    let slot = cluster.base().file_name().expect("slot").to_string_lossy().into_owned();
    assert!(Path::new(&format!("/run/netns/rg{slot}m1")).exists());
    drop(cluster);
    assert!(!Path::new(&format!("/run/netns/rg{slot}m1")).exists());
    for link in [format!("rg{slot}"), format!("rg{slot}v1"), format!("rg{slot}v3")] {
        assert!(!Path::new("/sys/class/net").join(&link).exists(), "{link} is left");
    }
}

#[tokio::test]
async fn a_member_in_a_root_file_system_sees_its_directories_at_the_same_path() {
    if !is_root() {
        return;
    }
    let place = Place::new();
    let Ok(source) = Source::for_this_machine(EngineKind::Mysql) else {
        regent_testkit::skip("no root file system");
        return;
    };
    let Source::Rootfs(root) = &source else { return };
    let marker = place.dir.path().join("regent");
    // The stand-in looks from inside the root file system.
    let look = "#!/bin/sh\ncase $1 in\n certs) mkdir -p \"$3\" ;;\n agent) exec sleep 6000 ;;\n \
        supervise) chroot \"${11}\" /bin/sh -c 'cd \"$0\" && echo seen >\"$0/seen\" && ls /dev/shm /proc/self && \
        (env -i setsid sleep 6003 &) ; exec sleep 6001' \"$7\" ;;\nesac\n";
    fs::write(&marker, look).expect("stand-in");
    let builder = Cluster::builder(EngineKind::Mysql).source(source.clone()).regent(marker).runtime_dir(place.runtime());
    let cluster = builder.start().await.expect("start");
    let cluster_base = cluster.base().to_string_lossy().into_owned();
    let seen = cluster.base().join("m1/run/seen");
    let deadline = Instant::now() + Duration::from_secs(10);
    while !seen.exists() {
        assert_in_time!(Instant::now() < deadline, "{}", cluster.tails(10));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let strays = || {
        let named = |pid: &i32| fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == b"sleep\x006003\x00");
        let below = |pid: &i32| {
            let cwd = fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
            cwd.to_string_lossy().contains(&*cluster_base)
        };
        let all = fs::read_dir("/proc").expect("proc").flatten();
        all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(|pid| named(pid) && below(pid)).count()
    };
    // Neither the parent nor the environment tells whose they are: only where they work.
    wait_for("three strays", || strays() == 3);
    let inside = root.join(place.runtime().strip_prefix("/").expect("absolute"));
    cluster.shut_down().await.expect("clean end");
    assert_eq!(strays(), 0, "processes outlive their cluster");
    assert!(!inside.exists(), "the cached root file system was changed: {}", inside.display());
}
