//! A test cluster of MySQL or MariaDB servers. m1 is the first primary, and the others are its clones.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use regent_core::{EngineKind, MemberId, Position};
use regent_engine::config::Application;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{
    Attached, Config, Donor, EngineError, Fault, FrozenState, Host as _, ReceiverStatus, Secret, Status, SyncRule, Upstream,
};
use regent_supervisor::protocol::{Rpc, RpcReply};
use sqlx::mysql::{MySqlConnection, MySqlSslMode};

use super::TestDir;
use super::member::Member;
use super::ports::Ports;
use super::sql::{Writers, connect, run, wait_for};
use super::wait::{TIMEOUT, until};

/// The engine and the server configuration under test.
pub(crate) struct ServerSpec {
    pub(crate) kind: EngineKind,
    pub(crate) new_engine: fn(Config) -> Result<Arc<dyn DatabaseEngine>, EngineError>,
    pub(crate) admin_password: &'static str,
    pub(crate) replication_password: &'static str,
    pub(crate) ssl: MySqlSslMode,
    pub(crate) server_settings: &'static [(&'static str, &'static str)],
    /// Whether `follow` passes the primary's position, so that histories are compared before replication starts.
    pub(crate) checks_history: bool,
}

pub(crate) struct Cluster {
    pub(crate) members: Vec<Member<Arc<dyn DatabaseEngine>>>,
    pub(crate) ports: Ports,
    spec: &'static ServerSpec,
}

impl Cluster {
    /// A bootstrapped cluster with asynchronous replication and the table `t`.
    pub(crate) async fn serving(spec: &'static ServerSpec, test: &str, count: u64) -> Self {
        let cluster = Self::empty(spec, test, count);
        cluster.bootstrap().await;
        let mut app = cluster.client(0).await;
        run(&mut app, "CREATE TABLE t (id BIGINT PRIMARY KEY, at TIMESTAMP(6) DEFAULT CURRENT_TIMESTAMP(6))")
            .await
            .expect("a table");
        let applied = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'app_db' AND table_name = 't'";
        for index in 1..cluster.members.len() {
            wait_for(&mut cluster.admin(index).await, applied, 1).await;
        }
        cluster
    }

    /// Initialises and promotes m1, and clones the other members from it as replicas.
    pub(crate) async fn bootstrap(&self) {
        let first = &self.members[0];
        first.bootstrap(&self.members).await;
        let status = self.status(0).await;
        assert!(status.position.is_empty(), "initialisation wrote to the binlog: {}", status.position);
        assert!(!status.writable && !status.open && status.receiver.is_none(), "{status:?}");
        first.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote m1");
        for index in 1..self.members.len() {
            self.reclone(index, 0).await;
            self.follow(index, 0, true).await.expect("follow m1");
        }
    }

    /// Members without data.
    pub(crate) fn empty(spec: &'static ServerSpec, test: &str, count: u64) -> Self {
        let dir = TestDir::new(spec.kind, test);
        Self::with_machines(spec, test, (0..count).map(|_| Arc::clone(&dir)).collect())
    }

    /// Members without data, each on its own machine, which `prepare` sets up first.
    pub(crate) fn multi_machine(spec: &'static ServerSpec, test: &str, count: u64, prepare: fn(&TestDir)) -> Self {
        let dir = TestDir::new(spec.kind, test);
        let machines: Vec<Arc<TestDir>> = (0..count).map(|_| dir.another_machine()).collect();
        for machine in &machines {
            prepare(machine);
        }
        Self::with_machines(spec, test, machines)
    }

    fn with_machines(spec: &'static ServerSpec, test: &str, machines: Vec<Arc<TestDir>>) -> Self {
        let ports = Ports::reserve();
        let member = |(index, dir): (usize, Arc<TestDir>)| {
            Member::new(&dir, index, spec.new_engine, |host, id| Config {
                cluster: test.to_owned(),
                admin_port: ports.admin(index),
                application: Some(Application {
                    user: "app".into(),
                    password: Secret::new("app"),
                    database: "app_db".into(),
                    owner: None,
                    reader: None,
                }),
                server_settings: spec
                    .server_settings
                    .iter()
                    .map(|(name, value)| ((*name).into(), host.expand_dir_setting(value)))
                    .collect(),
                ..host.config(id, ports.server(index), [spec.admin_password, spec.replication_password])
            })
        };
        Self { members: machines.into_iter().enumerate().map(member).collect(), ports, spec }
    }

    pub(crate) fn engine(&self, index: usize) -> &dyn DatabaseEngine {
        &*self.members[index].engine
    }

    /// Stops the replica's receiver as for a failover, after it has reached `target`.
    pub(crate) async fn freeze_receiver(&self, index: usize, target: Option<&Position>) -> FrozenState {
        let member = &self.members[index];
        member.engine.freeze_receiver(&member.host, target, TIMEOUT).await.expect("stop the receiver")
    }

    /// Stops the receiver, and waits until the replica has applied its relay log and can be promoted.
    pub(crate) async fn wait_promotable(&self, index: usize) {
        until("a replica that has applied everything", async || match self.freeze_receiver(index, None).await.unfit {
            None => Ok(()),
            Some(unfit) => Err(format!("{unfit:?}")),
        })
        .await;
    }

    pub(crate) async fn timed_freeze_receiver(&self, index: usize) -> (FrozenState, Duration) {
        let started = Instant::now();
        let frozen = self.freeze_receiver(index, None).await;
        (frozen, started.elapsed())
    }

    /// Attempts a demotion that a lock blocks, with a deadline of three seconds, and returns the error. Retries after a timeout,
    /// which a busy machine can cause.
    pub(crate) async fn refused_demotion(&self, index: usize) -> EngineError {
        for _ in 0..5 {
            let error = self.engine(index).demote(Duration::from_secs(3)).await.expect_err("demote while a lock is held");
            if error.fault != Fault::Timeout {
                return error;
            }
        }
        panic!("five demotions in a row timed out");
    }

    pub(crate) async fn start(&self, index: usize) {
        self.members[index].start(&self.members).await;
    }

    /// Clones the donor, through a FIFO if the engine streams clones, and starts the clone.
    pub(crate) async fn reclone(&self, index: usize, donor: usize) {
        let (member, from) = (&self.members[index], &self.members[donor]);
        let started = Instant::now();
        let fifo = from.config.run_dir.join(format!("to-m{}", index + 1));
        let mut source = self.donor(donor);
        match from.engine.clone_donor_job(&fifo) {
            None => member.engine.reclone(&member.host, &source).await.expect("reclone"),
            Some(job) => {
                let path = from.host.real_path(&fifo);
                if !path.exists() {
                    assert!(Command::new("mkfifo").args(["-m", "666"]).arg(&path).status().expect("mkfifo").success());
                }
                source.stream = Some(fifo);
                let donor_job = from.host.call_supervisor(Rpc::Run(job), TIMEOUT * 4);
                let (sent, received) = tokio::join!(donor_job, member.engine.reclone(&member.host, &source));
                match sent.expect("run the donor job") {
                    RpcReply::JobDone { code: 0, .. } => {}
                    other => panic!("the donor job failed: {other:?}"),
                }
                received.expect("reclone");
            }
        }
        member.host.swap_in().await;
        let copied = started.elapsed();
        self.start(index).await;
        println!("m{}: copied in {copied:.1?}, started after {:.1?}", index + 1, started.elapsed());
    }

    pub(crate) fn donor(&self, index: usize) -> Donor {
        self.members[index].as_donor(Some(80 << 20))
    }

    pub(crate) fn upstream(&self, primary: usize, acknowledges: bool) -> Upstream {
        self.members[primary].as_upstream(&self.members, 1, acknowledges)
    }

    /// The rule that makes commits on `primary` wait for one replica.
    pub(crate) fn sync_rule(&self, primary: usize) -> SyncRule {
        let others = self.members.iter().map(|member| member.config.member).filter(|id| id.0 != primary as u64 + 1).collect();
        SyncRule { required_acks: 1, others }
    }

    pub(crate) async fn follow(&self, index: usize, primary: usize, acknowledges: bool) -> Result<(), EngineError> {
        let mut upstream = self.upstream(primary, acknowledges);
        if self.spec.checks_history {
            upstream.primary_position = Some(self.position(primary).await);
        }
        self.engine(index).follow(&upstream, TIMEOUT).await
    }

    /// Makes commits on m1 wait for one replica, and waits until every replica can acknowledge.
    pub(crate) async fn enable_semi_sync(&self) {
        self.engine(0).set_sync_rule(&self.sync_rule(0), TIMEOUT).await.expect("set the sync rule");
        self.engine(0).confirm_sync_rule(TIMEOUT).await.expect("confirm the sync rule");
        let replicas: Vec<MemberId> = self.members[1..].iter().map(|member| member.config.member).collect();
        self.wait_attached(0, &replicas.iter().map(|id| (id.0, true)).collect::<Vec<_>>()).await;
    }

    /// Restarts a former primary as a replica, and reclones it if it has diverged.
    pub(crate) async fn rejoin(&self, index: usize, primary: usize) {
        self.start(index).await;
        let status = self.status(index).await;
        assert!(!status.writable && !status.open, "a former primary starts fenced: {status:?}");
        match self.follow(index, primary, true).await {
            Ok(()) => println!("the former primary follows"),
            Err(error) => {
                assert_eq!(error.fault, Fault::Diverged, "{error}");
                println!("the former primary has diverged: {error}");
                self.members[index].host.kill9();
                self.reclone(index, primary).await;
                self.follow(index, primary, true).await.expect("follow after the reclone");
            }
        }
    }

    pub(crate) async fn status(&self, index: usize) -> Status {
        self.engine(index).status(TIMEOUT).await.expect("status")
    }

    pub(crate) async fn position(&self, index: usize) -> Position {
        self.status(index).await.position
    }

    pub(crate) async fn wait_position(&self, index: usize, position: &Position) {
        until("a position", async || match self.position(index).await {
            current if current.contains(position) => Ok(()),
            current => Err(format!("m{} holds {current}, not all of {position}", index + 1)),
        })
        .await;
    }

    /// Waits until exactly these replicas (member ID, acknowledges) stream from `primary`. Polling is needed because the primary
    /// keeps listing a closed connection for a moment.
    pub(crate) async fn wait_attached(&self, primary: usize, wanted: &[(u64, bool)]) {
        let stream = |(id, acknowledges): &(u64, bool)| Attached {
            member: MemberId(*id),
            acknowledges: *acknowledges,
            streaming: true,
            seeks: false,
        };
        let wanted: Vec<Attached> = wanted.iter().map(stream).collect();
        until("the attached replicas", async || {
            let mut found = self.engine(primary).connected_replicas(TIMEOUT).await.expect("list replicas");
            found.sort_by_key(|replica| replica.member);
            if found == wanted { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }

    /// Waits until a commit on the member waits for replicas.
    pub(crate) async fn wait_blocked_commit(&self, index: usize) {
        until("a commit that waits", async || match self.status(index).await {
            status if status.waiting_commits == 1 => Ok(()),
            status => Err(format!("{status:?}")),
        })
        .await;
    }

    /// Waits until `wanted` accepts the member's receiver status, which is `None` if no replication source is configured.
    pub(crate) async fn wait_receiver(&self, index: usize, wanted: impl Fn(Option<&ReceiverStatus>) -> bool) {
        until("a receiver", async || match self.status(index).await.receiver {
            receiver if wanted(receiver.as_ref()) => Ok(()),
            receiver => Err(format!("{receiver:?}")),
        })
        .await;
    }

    /// Clients that write on the member until they fail.
    pub(crate) fn writers(&self, index: usize, count: u64) -> Writers {
        Writers::new(&self.members[index].config, self.spec.ssl, count)
    }

    /// Connects as the application.
    pub(crate) async fn try_client(&self, index: usize) -> Result<MySqlConnection, sqlx::Error> {
        connect(&self.members[index].config, self.spec.ssl, "app", "app", true).await
    }

    pub(crate) async fn client(&self, index: usize) -> MySqlConnection {
        self.try_client(index).await.expect("connect as the application")
    }

    /// Connects as the administrator, on the admin port.
    pub(crate) async fn admin(&self, index: usize) -> MySqlConnection {
        self.try_admin(index, false).await.expect("connect as the administrator")
    }

    pub(crate) async fn try_admin(&self, index: usize, client_port: bool) -> Result<MySqlConnection, sqlx::Error> {
        connect(&self.members[index].config, self.spec.ssl, "regent", self.spec.admin_password, client_port).await
    }

    /// Opens connections until the server refuses.
    pub(crate) async fn exhaust_connections(&self, index: usize) -> Vec<MySqlConnection> {
        let mut clients = Vec::new();
        loop {
            match self.try_client(index).await {
                Ok(client) => clients.push(client),
                Err(error) if error.to_string().contains("Too many connections") => return clients,
                Err(error) => panic!("after {} connections: {error}", clients.len()),
            }
            assert!(clients.len() < 100, "max_connections was not enforced");
        }
    }

    /// Takes the connection reserved for administrators. Retries, because the server briefly still counts a refused client.
    pub(crate) async fn reserved_connection(&self, index: usize) -> MySqlConnection {
        until("the administrators' connection", async || self.try_admin(index, true).await.map_err(|error| error.to_string()))
            .await
    }
}

/// Timing tests use the fastest of several runs, because a busy machine is sometimes slow.
pub(crate) fn fastest(times: &[Duration]) -> Duration {
    *times.iter().min().expect("a time")
}
