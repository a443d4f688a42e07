//! A test cluster of real PostgreSQL servers, and writers that record their acknowledged commits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use regent_core::{EngineKind, MemberId, Position};
use regent_engine::config::Application;
use regent_engine::traits::{Health as _, Reclone as _, Replication as _, SyncReplication as _};
use regent_engine::{Config, Donor, Fault, FrozenState, Host as _, Postgres, Secret, SyncRule, Upstream};
use regent_supervisor::protocol::{Rpc, RpcReply, StopMode};
use regent_testkit::assert_in_time;
use rustix::process::{Pid, Signal, kill_process};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{ConnectOptions as _, Row as _};

use crate::support::ports::Ports;
use crate::support::wait::{TIMEOUT, until};
use crate::support::{TestDir, TestHost};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) type Member = crate::support::member::Member<Postgres>;

pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    /// Index of the primary.
    pub(crate) primary: usize,
    pub(crate) ports: Ports,
    pub(crate) dir: Arc<TestDir>,
}

/// Clients that insert numbers one by one, and record which were acknowledged.
pub(crate) struct Writers {
    pub(crate) stop: Arc<AtomicBool>,
    pub(crate) port: Arc<AtomicU64>,
    pub(crate) acknowledged: Arc<std::sync::Mutex<BTreeSet<i64>>>,
    pub(crate) tasks: Vec<tokio::task::JoinHandle<()>>,
}

pub(crate) fn config(host: &TestHost, id: MemberId, port: u16) -> Config {
    Config {
        application: Some(Application {
            user: "app".to_owned(),
            password: Secret::new("app3"),
            database: "app".to_owned(),
            owner: None,
            reader: None,
        }),
        server_settings: vec![("max_connections".to_owned(), "24".to_owned()), ("wal_keep_size".to_owned(), "64MB".to_owned())],
        ..host.config(id, port, ["ad'min\\1", "re:pl\\i'2"])
    }
}

pub(crate) async fn connect_app(port: u16) -> Result<PgConnection, sqlx::Error> {
    login(port, "app", "app3").await
}

pub(crate) async fn login(port: u16, user: &str, password: &str) -> Result<PgConnection, sqlx::Error> {
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username(user).password(password);
    let options = options.database("app").ssl_mode(PgSslMode::Disable).disable_statement_logging();
    tokio::time::timeout(TIMEOUT, regent_login::connect(&options)).await.unwrap_or(Err(sqlx::Error::PoolTimedOut))
}

/// Connects with Regent's own account.
pub(crate) async fn superuser(port: u16) -> PgConnection {
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username("regent").password("ad'min\\1");
    let overrides = [("statement_timeout", "0"), ("idle_session_timeout", "0"), ("work_mem", "4MB")];
    let options = options.options(overrides).options([("default_transaction_read_only", "off")]);
    regent_login::connect(&options.database("postgres").ssl_mode(PgSslMode::Disable)).await.expect("connect as the superuser")
}

pub(crate) async fn count_rows(port: u16) -> i64 {
    let mut connection = connect_app(port).await.expect("connect as the application");
    sqlx::raw_sql("SELECT count(*) FROM t").fetch_one(&mut connection).await.expect("count").get_unchecked::<i64, _>(0)
}

/// Writes long WAL records, so that a kill cuts replication mid-record. Stops when the server dies, or after two seconds.
pub(crate) async fn bulk_write(port: u16) {
    let Ok(mut connection) = connect_app(port).await else { return };
    let sql = "CREATE TABLE IF NOT EXISTS bulk (x text); ALTER TABLE bulk ALTER x SET STORAGE external; \
               INSERT INTO bulk SELECT repeat(md5(random()::text), 200) FROM generate_series(1, 200)";
    let started = Instant::now();
    while started.elapsed() < SECOND * 2 && sqlx::raw_sql(sql).execute(&mut connection).await.is_ok() {}
}

/// Whether the process exists and is not a zombie.
pub(crate) fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}

pub(crate) fn lsn(position: &Position) -> u64 {
    position.amount()
}

impl Member {
    pub(crate) fn sync_rule(&self, acks: u32, member_count: u64) -> SyncRule {
        SyncRule { required_acks: acks, others: (1..=member_count).map(MemberId).filter(|id| *id != self.id).collect() }
    }

    /// Signals the postmaster, and then its children.
    pub(crate) fn signal_tree(&self, signal: Signal) -> Vec<u32> {
        let root = self.host.pid().expect("a running server");
        let mut pids = vec![root];
        for entry in std::fs::read_dir("/proc").expect("read /proc").flatten() {
            let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
            let parent = stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(1)).and_then(|p| p.parse::<u32>().ok());
            if let (Some(parent), Ok(pid)) = (parent, entry.file_name().to_string_lossy().parse::<u32>())
                && parent == root
            {
                pids.push(pid);
            }
        }
        for pid in &pids {
            let _ = kill_process(Pid::from_raw(pid.cast_signed()).expect("a pid"), signal);
        }
        pids
    }

    /// Kills the server's whole process tree, as the supervisor does.
    pub(crate) fn kill_tree(&self) {
        let pids = self.signal_tree(Signal::KILL);
        self.host.kill9();
        // Wait for every process: one that is writing exits only after the write, and holds the shared memory until then.
        let started = Instant::now();
        while pids.iter().any(|pid| is_alive(*pid)) {
            assert_in_time!(started.elapsed() < TIMEOUT, "a server process did not exit");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    pub(crate) async fn stop(&self) {
        let done =
            self.host.call_supervisor(Rpc::Stop { how: StopMode::Fast, kill_after_ms: 20_000 }, TIMEOUT).await.expect("stop");
        assert!(matches!(&done, RpcReply::Stopped(Some(exit)) if exit.code == Some(0)), "{done:?}");
    }

    pub(crate) async fn freeze_receiver(&self) -> FrozenState {
        self.engine.freeze_receiver(&self.host, None, TIMEOUT).await.expect("stop the receiver")
    }
}

impl Cluster {
    /// Starts `size` members. The first is the primary, and its commits wait for one replica.
    pub(crate) async fn new(name: &str, size: u64) -> Self {
        Self::with_settings(name, size, |_| Vec::new()).await
    }

    /// Like `new`, with additional database parameters.
    pub(crate) async fn with_settings(name: &str, size: u64, settings: impl Fn(&TestHost) -> Vec<(String, String)>) -> Self {
        let (dir, ports) = (TestDir::new(EngineKind::Postgres, name), Ports::reserve());
        let member = |index| {
            Member::new(&dir, index, Postgres::new, |host, id| {
                let mut config = config(host, id, ports.server(index));
                config.server_settings.extend(settings(host));
                config
            })
        };
        let members = (0..usize::try_from(size).expect("a small cluster")).map(member).collect();
        let cluster = Self { members, primary: 0, ports, dir };
        let first = &cluster.members[0];
        first.bootstrap(&cluster.members).await;
        first.freeze_receiver().await;
        first.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote m1");
        for index in 1..cluster.members.len() {
            cluster.reclone(index).await;
            cluster.follow(index, true).await;
        }
        cluster.wait_attached(0).await;
        first
            .engine
            .set_sync_rule(&first.sync_rule(1.min(u32::try_from(size).expect("a small number") - 1), size), TIMEOUT)
            .await
            .expect("set the sync rule");
        let mut connection = connect_app(first.port).await.expect("connect as the application");
        sqlx::raw_sql("CREATE TABLE t (n bigint PRIMARY KEY)").execute(&mut connection).await.expect("create the table");
        cluster
    }

    pub(crate) fn donor(&self) -> Donor {
        self.members[self.primary].as_donor(None)
    }

    pub(crate) async fn reclone(&self, to: usize) {
        let to = &self.members[to];
        to.engine.reclone(&to.host, &self.donor()).await.expect("copy");
        to.host.swap_in().await;
        to.start(&self.members).await;
    }

    pub(crate) fn upstream(&self, acknowledges: bool) -> Upstream {
        self.members[self.primary].as_upstream(&self.members, u32::from(self.members.len() > 1), acknowledges)
    }

    pub(crate) async fn follow(&self, index: usize, acknowledges: bool) {
        let upstream = self.upstream(acknowledges);
        self.members[index].engine.follow(&upstream, TIMEOUT).await.expect("follow");
    }

    /// Waits until the replicas stream from the primary. Up to `missing` of them may be absent.
    pub(crate) async fn wait_attached(&self, missing: usize) {
        let wanted = self.members.len() - 1 - missing;
        until("attached replicas", async || {
            let attached = self.members[self.primary].engine.connected_replicas(TIMEOUT).await.expect("list replicas");
            let streaming = attached.iter().filter(|replica| replica.streaming).count();
            if streaming >= wanted { Ok(()) } else { Err(format!("{attached:?}\n{}", self.logs())) }
        })
        .await;
    }

    pub(crate) fn logs(&self) -> String {
        self.members.iter().map(|m| format!("--- {}\n{}\n", m.id, m.host.log_tail())).collect()
    }

    pub(crate) fn replicas(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|index| *index != self.primary).collect()
    }

    pub(crate) fn size(&self) -> u64 {
        self.members.len() as u64
    }

    /// Stops the replicas' receivers, promotes the most advanced replica and repoints the rest. Returns the milliseconds until it
    /// was writable.
    pub(crate) async fn fail_over(&mut self) -> f64 {
        let started = Instant::now();
        let others = self.replicas();
        let states = futures_util::future::join_all(others.iter().map(|index| self.members[*index].freeze_receiver())).await;
        let best = (0..states.len()).max_by_key(|index| lsn(&states[*index].position)).expect("a replica");
        for state in &states {
            assert!(states[best].position.contains(&state.position), "{states:?}");
        }
        let frozen = started.elapsed();
        self.primary = others[best];
        let member = &self.members[self.primary];
        member.engine.promote(&member.sync_rule(1, self.size()), TIMEOUT).await.expect("promote");
        let writable = started.elapsed();
        let promoted = member.engine.status(TIMEOUT).await.expect("status").position;
        for state in &states {
            assert!(promoted.contains(&state.position), "{promoted} lacks {}, a minimum promotion position", state.position);
        }
        for index in others.into_iter().filter(|index| *index != self.primary) {
            let mut upstream = self.upstream(true);
            upstream.primary_position = Some(self.members[self.primary].engine.status(TIMEOUT).await.expect("status").position);
            self.members[index].engine.follow(&upstream, TIMEOUT).await.expect("follow");
        }
        self.wait_attached(1).await;
        println!("frozen {frozen:?}, writable {writable:?}, another attached {:?}", started.elapsed());
        writable.as_secs_f64() * 1000.0
    }

    /// Starts a former primary as a replica. Returns false if it had diverged and was recloned.
    pub(crate) async fn rejoin(&self, index: usize) -> bool {
        let member = &self.members[index];
        member.host.start(&member.engine).await;
        let mut upstream = self.upstream(true);
        upstream.primary_position = Some(self.members[self.primary].engine.status(TIMEOUT).await.expect("status").position);
        match member.engine.follow(&upstream, TIMEOUT).await {
            Ok(()) => true,
            Err(error) => {
                assert_eq!(error.fault, Fault::Diverged, "{error}");
                member.stop().await;
                self.reclone(index).await;
                self.follow(index, true).await;
                false
            }
        }
    }
}

impl Writers {
    pub(crate) fn new(port: u16, clients: i64) -> Self {
        let (stop, port) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(u64::from(port))));
        let acknowledged = Arc::new(std::sync::Mutex::new(BTreeSet::new()));
        let tasks = (0..clients)
            .map(|writer| {
                let (stop, port, acknowledged) = (Arc::clone(&stop), Arc::clone(&port), Arc::clone(&acknowledged));
                let first = i64::try_from(std::time::UNIX_EPOCH.elapsed().expect("a clock").as_micros()).expect("fits") * 100;
                tokio::spawn(async move {
                    let mut number = first + writer;
                    while !stop.load(Ordering::Relaxed) {
                        let port = u16::try_from(port.load(Ordering::Relaxed)).expect("a port");
                        let Ok(mut connection) = connect_app(port).await else {
                            tokio::time::sleep(Duration::from_millis(5)).await;
                            continue;
                        };
                        while !stop.load(Ordering::Relaxed) {
                            number += 100;
                            let sql = format!("INSERT INTO t VALUES ({number})");
                            let write = sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut connection);
                            match tokio::time::timeout(TIMEOUT, write).await {
                                Ok(Ok(_)) => acknowledged.lock().expect("lock").insert(number),
                                _ => break,
                            };
                        }
                    }
                })
            })
            .collect();
        Self { stop, port, acknowledged, tasks }
    }

    pub(crate) fn count(&self) -> usize {
        self.acknowledged.lock().expect("lock").len()
    }

    /// Waits for `more` acknowledged writes.
    pub(crate) async fn wait_for_writes(&self, more: usize, what: &str) {
        let start = self.count();
        until(what, async || match self.count() - start {
            written if written >= more => Ok(()),
            written => Err(format!("{written} of {more} writes")),
        })
        .await;
    }

    /// Stops the writers, and asserts that every acknowledged number is in the database.
    pub(crate) async fn stop_and_verify(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("a writer");
        }
        let mut connection =
            connect_app(u16::try_from(self.port.load(Ordering::Relaxed)).expect("a port")).await.expect("connect");
        let rows = sqlx::raw_sql("SELECT n FROM t").fetch_all(&mut connection).await.expect("read");
        let stored: BTreeSet<i64> = rows.iter().map(|row| row.get_unchecked::<i64, _>(0)).collect();
        let acknowledged = self.acknowledged.lock().expect("lock");
        let lost: Vec<&i64> = acknowledged.difference(&stored).collect();
        assert!(lost.is_empty(), "{} of {} acknowledged writes are lost: {lost:?}", lost.len(), acknowledged.len());
        acknowledged.len()
    }
}
