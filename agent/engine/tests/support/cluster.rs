//! Members of one test on the engines of MySQL's family: m1 is the first primary, the others are its copies.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use regent_core::{EngineKind, MemberId, Position};
use regent_engine::config::Application;
use regent_engine::{
    Attached, Config, Donor, Engine, EngineError, Fault, Held, Host as _, ReceiverStatus, Secret, Status, SyncRule, Upstream,
};
use regent_supervisor::protocol::{Ask, Done};
use sqlx::mysql::{MySqlConnection, MySqlSslMode};
use tokio_util::sync::CancellationToken;

use super::ports::Ports;
use super::sql::{Writers, becomes, connect, run};
use super::wait::{LONG, until};
use super::wired::introduce;
use super::{TestDir, TestHost};

/// What tells the engines apart.
pub(crate) struct Recipe {
    pub(crate) kind: EngineKind,
    pub(crate) engine: fn(Config) -> Result<Arc<dyn Engine>, EngineError>,
    pub(crate) admin_password: &'static str,
    pub(crate) replication_password: &'static str,
    pub(crate) ssl: MySqlSslMode,
    pub(crate) server_settings: &'static [(&'static str, &'static str)],
    /// Whether a follower is told what the primary holds, so that histories are compared before it receives.
    pub(crate) compares: bool,
}

/// One member: its machine and its engine.
pub(crate) struct Member {
    pub(crate) host: TestHost,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) config: Config,
}

pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    pub(crate) ports: Ports,
    recipe: &'static Recipe,
}

// === impl Cluster ===

impl Cluster {
    /// m1 initialised and serving without a wait, the others copied from it and following it.
    pub(crate) async fn serving(recipe: &'static Recipe, test: &str, count: u64) -> Self {
        let cluster = Self::empty(recipe, test, count);
        cluster.begin().await;
        let mut app = cluster.client(0).await;
        run(&mut app, "CREATE TABLE t (id BIGINT PRIMARY KEY, at TIMESTAMP(6) DEFAULT CURRENT_TIMESTAMP(6))")
            .await
            .expect("a table");
        let applied = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'app_db' AND table_name = 't'";
        for index in 1..cluster.members.len() {
            becomes(&mut cluster.admin(index).await, applied, 1).await;
        }
        cluster
    }

    /// The same with members that are empty yet.
    pub(crate) async fn begin(&self) {
        let ids: Vec<MemberId> = self.members.iter().map(|member| member.config.member).collect();
        let first = &self.members[0];
        first.engine.initialise(&first.host, &ids).await.expect("initialise");
        self.start(0).await;
        let status = self.status(0).await;
        assert!(status.position.is_empty(), "initialising left a trace: {}", status.position);
        assert!(!status.writable && !status.open && status.receiver.is_none(), "{status:?}");
        first.engine.promote(&SyncRule::none(), LONG).await.expect("promote m1");
        for index in 1..self.members.len() {
            self.copy_member(index, 0).await;
            self.follow(index, 0, true).await.expect("follow m1");
        }
    }

    /// Members without data.
    pub(crate) fn empty(recipe: &'static Recipe, test: &str, count: u64) -> Self {
        let dir = TestDir::new(recipe.kind, test);
        Self::on(recipe, test, (0..count).map(|_| Arc::clone(&dir)).collect())
    }

    /// The same, each on a machine of its own, which is made ready first.
    pub(crate) fn apart(recipe: &'static Recipe, test: &str, count: u64, ready: fn(&TestDir)) -> Self {
        let dir = TestDir::new(recipe.kind, test);
        let machines: Vec<Arc<TestDir>> = (0..count).map(|_| dir.another_machine()).collect();
        for machine in &machines {
            ready(machine);
        }
        Self::on(recipe, test, machines)
    }

    fn on(recipe: &'static Recipe, test: &str, machines: Vec<Arc<TestDir>>) -> Self {
        let ports = Ports::take();
        let member = |(index, dir): (u64, Arc<TestDir>)| {
            let host = TestHost::new(&dir, &format!("m{}", index + 1));
            let at = usize::try_from(index).expect("small");
            let config = Config {
                cluster: test.to_owned(),
                admin_port: ports.admin(at),
                application: Some(Application {
                    user: "app".into(),
                    password: Secret::new("app"),
                    database: "app_db".into(),
                    owner: None,
                    reader: None,
                }),
                server_settings: recipe
                    .server_settings
                    .iter()
                    .map(|(name, value)| ((*name).into(), host.elsewhere(value)))
                    .collect(),
                ..host.config(MemberId(index + 1), ports.server(at), [recipe.admin_password, recipe.replication_password])
            };
            Member { host, engine: (recipe.engine)(config.clone()).expect("an engine"), config }
        };
        Self { members: (0_u64..).zip(machines).map(member).collect(), ports, recipe }
    }

    pub(crate) fn engine(&self, index: usize) -> &dyn Engine {
        &*self.members[index].engine
    }

    /// Stops receiving, once `reach` is held.
    pub(crate) async fn freeze(&self, index: usize, reach: Option<&Position>) -> Held {
        let member = &self.members[index];
        member.engine.freeze(&member.host, reach, LONG).await.expect("freeze")
    }

    /// Freezes again until it could be promoted: it may still apply what it has received.
    pub(crate) async fn fit(&self, index: usize) {
        until("a replica that has applied everything", async || match self.freeze(index, None).await.unfit {
            None => Ok(()),
            Some(unfit) => Err(format!("{unfit:?}")),
        })
        .await;
    }

    /// Freezes, and how long that took.
    pub(crate) async fn timed_freeze(&self, index: usize) -> (Held, Duration) {
        let begun = Instant::now();
        let held = self.freeze(index, None).await;
        (held, begun.elapsed())
    }

    /// Why the member does not stop its writes within three seconds. A busy machine may bring the answer home too late: then
    /// it is asked again.
    pub(crate) async fn refused_demotion(&self, index: usize) -> EngineError {
        for _ in 0..5 {
            let error = self.engine(index).demote(Duration::from_secs(3)).await.expect_err("a demotion behind a lock");
            if error.fault != Fault::Timeout {
                return error;
            }
        }
        panic!("five answers in a row came too late");
    }

    /// Starts the server and lets the engine make good what a start would lose.
    pub(crate) async fn start(&self, index: usize) {
        let member = &self.members[index];
        member.host.start(&*member.engine).await;
        let begun = Instant::now();
        member.engine.recover(&member.host, LONG).await.expect("recover");
        println!("m{}: recovered in {:.1?}", index + 1, begun.elapsed());
        let others = self.members.iter().filter(|other| other.config.member != member.config.member);
        introduce((member.config.member, &*member.engine, &member.host), others.map(|other| (other.engine.wire(), &other.host)))
            .await;
    }

    /// Copies the donor, by its donation and a FIFO where the engine has one, and starts the copy.
    pub(crate) async fn copy_member(&self, index: usize, donor: usize) {
        let (member, from) = (&self.members[index], &self.members[donor]);
        let begun = Instant::now();
        let fifo = from.config.run_dir.join(format!("to-m{}", index + 1));
        let mut told = self.donor(donor);
        match from.engine.donation(&fifo) {
            None => member.engine.reclone(&member.host, &told).await.expect("reclone"),
            Some(job) => {
                let outside = from.host.outside(&fifo);
                if !outside.exists() {
                    assert!(Command::new("mkfifo").args(["-m", "666"]).arg(&outside).status().expect("mkfifo").success());
                }
                told.stream = Some(fifo);
                let donation = from.host.ask(Ask::Run(job), LONG * 4);
                let (given, taken) = tokio::join!(donation, member.engine.reclone(&member.host, &told));
                match given.expect("donate") {
                    Done::JobDone { code: 0, .. } => {}
                    other => panic!("the donation failed: {other:?}"),
                }
                taken.expect("reclone");
            }
        }
        member.host.swap_in().await;
        let copied = begun.elapsed();
        self.start(index).await;
        println!("m{}: copied in {copied:.1?}, started after {:.1?}", index + 1, begun.elapsed());
    }

    pub(crate) fn donor(&self, index: usize) -> Donor {
        let config = &self.members[index].config;
        Donor {
            member: config.member,
            host: "127.0.0.1".into(),
            port: config.port,
            bytes: Some(80 << 20),
            keeps_log: true,
            stream: None,
        }
    }

    pub(crate) fn upstream(&self, primary: usize, acknowledges: bool) -> Upstream {
        let config = &self.members[primary].config;
        Upstream {
            member: config.member,
            host: "127.0.0.1".into(),
            port: config.port,
            acknowledges,
            unsynced: false,
            members: self.members.iter().map(|member| member.config.member).collect(),
            required_acks: 1,
            primary_position: None,
            heartbeat_ms: 500,
            superseded: CancellationToken::new(),
        }
    }

    /// Commits on `primary` wait for one of the others.
    pub(crate) fn rule(&self, primary: usize) -> SyncRule {
        let others = self.members.iter().map(|member| member.config.member).filter(|id| id.0 != primary as u64 + 1).collect();
        SyncRule { required_acks: 1, others }
    }

    pub(crate) async fn follow(&self, index: usize, primary: usize, acknowledges: bool) -> Result<(), EngineError> {
        let mut upstream = self.upstream(primary, acknowledges);
        if self.recipe.compares {
            upstream.primary_position = Some(self.position(primary).await);
        }
        self.engine(index).follow(&upstream, LONG).await
    }

    /// Puts the wait for one replica in force on m1, and waits until every replica can acknowledge.
    pub(crate) async fn semi_sync(&self) {
        self.engine(0).set_rule(&self.rule(0), LONG).await.expect("set the rule");
        self.engine(0).confirm_rule(LONG).await.expect("confirm the rule");
        let replicas: Vec<MemberId> = self.members[1..].iter().map(|member| member.config.member).collect();
        self.attached(0, &replicas.iter().map(|id| (id.0, true)).collect::<Vec<_>>()).await;
    }

    /// A former primary comes back: follows, or is copied anew when it holds what nobody acknowledged.
    pub(crate) async fn rejoin(&self, index: usize, primary: usize) {
        self.start(index).await;
        let status = self.status(index).await;
        assert!(!status.writable && !status.open, "a former primary serves nobody: {status:?}");
        match self.follow(index, primary, true).await {
            Ok(()) => println!("the former primary follows"),
            Err(error) => {
                assert_eq!(error.fault, Fault::Diverged, "{error}");
                println!("the former primary has diverged: {error}");
                self.members[index].host.kill9();
                self.copy_member(index, primary).await;
                self.follow(index, primary, true).await.expect("follow after the copy");
            }
        }
    }

    pub(crate) async fn status(&self, index: usize) -> Status {
        self.engine(index).status(LONG).await.expect("status")
    }

    pub(crate) async fn position(&self, index: usize) -> Position {
        self.status(index).await.position
    }

    /// Waits until the member holds `position`.
    pub(crate) async fn holds(&self, index: usize, position: &Position) {
        until("a position", async || match self.position(index).await {
            held if held.contains(position) => Ok(()),
            held => Err(format!("m{} holds {held}, not all of {position}", index + 1)),
        })
        .await;
    }

    /// Waits until exactly these (member, acknowledges) stream from `primary`: a server forgets a former stream a moment later.
    pub(crate) async fn attached(&self, primary: usize, wanted: &[(u64, bool)]) {
        let stream = |(id, acknowledges): &(u64, bool)| Attached {
            member: MemberId(*id),
            acknowledges: *acknowledges,
            streaming: true,
            seeks: false,
        };
        let wanted: Vec<Attached> = wanted.iter().map(stream).collect();
        until("the attached replicas", async || {
            let mut found = self.engine(primary).attached(LONG).await.expect("attached");
            found.sort_by_key(|replica| replica.member);
            if found == wanted { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }

    /// Waits until a commit on the member waits for replicas.
    pub(crate) async fn commit_waits(&self, index: usize) {
        until("a commit that waits", async || match self.status(index).await {
            status if status.waiting_commits == 1 => Ok(()),
            status => Err(format!("{status:?}")),
        })
        .await;
    }

    /// Waits until the member's receiver, or its absence, is as wanted.
    pub(crate) async fn receiver(&self, index: usize, wanted: impl Fn(Option<&ReceiverStatus>) -> bool) {
        until("a receiver", async || match self.status(index).await.receiver {
            receiver if wanted(receiver.as_ref()) => Ok(()),
            receiver => Err(format!("{receiver:?}")),
        })
        .await;
    }

    /// Clients that write on the member until they fail.
    pub(crate) fn writers(&self, index: usize, many: u64) -> Writers {
        Writers::new(&self.members[index].config, self.recipe.ssl, many)
    }

    /// A connection of the application's, or why there is none.
    pub(crate) async fn try_client(&self, index: usize) -> Result<MySqlConnection, sqlx::Error> {
        connect(&self.members[index].config, self.recipe.ssl, "app", "app", true).await
    }

    /// The application's connection.
    pub(crate) async fn client(&self, index: usize) -> MySqlConnection {
        self.try_client(index).await.expect("connect as the application")
    }

    /// The administrator's, on its own port.
    pub(crate) async fn admin(&self, index: usize) -> MySqlConnection {
        self.try_admin(index, false).await.expect("connect as the administrator")
    }

    pub(crate) async fn try_admin(&self, index: usize, client_port: bool) -> Result<MySqlConnection, sqlx::Error> {
        connect(&self.members[index].config, self.recipe.ssl, "regent", self.recipe.admin_password, client_port).await
    }

    /// As many connections as the server takes.
    pub(crate) async fn all_connections(&self, index: usize) -> Vec<MySqlConnection> {
        let mut clients = Vec::new();
        loop {
            match self.try_client(index).await {
                Ok(client) => clients.push(client),
                Err(error) if error.to_string().contains("Too many connections") => return clients,
                Err(error) => panic!("after {} connections: {error}", clients.len()),
            }
            assert!(clients.len() < 100, "no limit");
        }
    }

    /// The last connection, which only an administrator gets. The server counts the client that it has just refused for a
    /// moment longer.
    pub(crate) async fn reserved_connection(&self, index: usize) -> MySqlConnection {
        until("the administrators' connection", async || self.try_admin(index, true).await.map_err(|error| error.to_string()))
            .await
    }
}

/// A member's moment of a test that looks at time: the smallest of several, because a busy machine is late now and then.
pub(crate) fn best(times: &[Duration]) -> Duration {
    *times.iter().min().expect("a time")
}
