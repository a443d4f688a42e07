//! The servers under load, and the four ways to them.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::{Account, Cluster, Part};
use regent_chaos::workload::{Identity, Session, Targets, server_version};
use regent_core::{EngineKind, Epoch, MemberId};
use tokio::time::{sleep, timeout};

use super::balancer::Balancer;
use super::marks::Marks;
use super::tool::Tool;
use super::{Disks, LoadOptions};
use crate::floor::{Servers, Setup};
use crate::footprint::cpu_time;

/// For a cluster to be whole.
const HEALTHY: Duration = Duration::from_secs(120);
/// For a way to lead to the primary.
const OPEN: Duration = Duration::from_secs(20);
/// Size of a member's volume in memory, MiB: a limit, not what it takes.
const VOLUME: u32 = 4096;

/// Arguments of MySQL and MariaDB that both clusters share. PostgreSQL's have the same memory by the script.
const SAME: [&str; 6] =
    ["--innodb-", "--performance-schema", "--table-", "--temptable-", "--key-buffer-size", "--skip-name-resolve"];
/// How their replicas apply.
const APPLIERS: [&str; 2] = ["--replica-parallel-", "--slave-parallel-"];
/// PostgreSQL's replicas come by TLS where there is a certificate.
const PROTECTED: [&str; 6] = [
    "--ssl=on",
    "--ssl-cert-file=/regent/m1.pem",
    "--ssl-key-file=/regent/m1.key",
    "--wal-log-hints=on",
    "--hot-standby-feedback=on",
    "--wal-receiver-status-interval=1s",
];

/// Replication as the manual sets it up.
pub(super) const PLAIN: &str = "plain";
/// Regent's primary itself.
pub(super) const REGENT: &str = "regent";
/// Regent's primary through HAProxy.
pub(super) const HAPROXY: &str = "haproxy";
/// Regent's primary through its router.
pub(super) const ROUTER: &str = "router";

/// A way to a database.
pub(super) struct Side {
    pub(super) name: &'static str,
    /// On 127.0.0.1.
    pub(super) port: u16,
    /// Ports of its replicas.
    replicas: Vec<u16>,
    pub(super) account: Account,
    /// The others use this one's tables.
    pub(super) own_tables: bool,
    /// Who passes the bytes on.
    pub(super) proxy: Option<Proxy>,
}

/// Threads that pass bytes on.
pub(super) struct Proxy {
    pub(super) pid: i32,
    /// What their names begin with.
    pub(super) threads: &'static str,
}

/// Both clusters at once, so that neither has the machine's better hour.
pub(super) struct Stage {
    engine: EngineKind,
    balancer: Balancer,
    cluster: Cluster,
    plain: Servers,
    plain_account: Account,
}

/// As the cluster's application has one. PostgreSQL would check none of a superuser's rights, in any statement.
async fn plain_account(plain: &Servers, engine: EngineKind) -> Result<Account> {
    let named = |name: &str| Account { user: name.to_owned(), password: name.to_owned(), database: name.to_owned() };
    if engine != EngineKind::Postgres {
        return Ok(named("floor"));
    }
    let mut session = plain.session(0).await?;
    for sql in ["CREATE USER app PASSWORD 'app'", "CREATE DATABASE app OWNER app"] {
        timeout(OPEN, session.execute(sql.to_owned())).await.context(sql)?.context(sql)?;
    }
    Ok(named("app"))
}

/// What the plain servers have of the cluster's: the settings that have nothing to do with replication (memory, logs, what is counted), and
/// those that cost time if they are to be `alike`.
fn plain_setup(cluster: &Cluster, options: &LoadOptions) -> Result<Setup> {
    let pid = cluster.thaw(MemberId(1), Part::ServerMain)?.pids.first().copied().context("find a server's process")?;
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).context("read a server's command line")?;
    let names = || SAME.iter().chain(APPLIERS.iter().filter(|_| options.alike));
    let same = |arg: &&str| names().any(|name| arg.starts_with(name)) && !arg.contains('/');
    let mut setup = Setup { arguments: line.split('\0').filter(same).map(str::to_owned).collect(), ..Setup::default() };
    if options.alike && options.engine == EngineKind::Postgres {
        setup.checksums = true;
        setup.files = ["m1.pem", "m1.key"].map(|name| cluster.base().join("tls").join(name)).into();
        setup.arguments.extend(PROTECTED.map(str::to_owned));
    }
    Ok(setup)
}

// === impl Side ===

impl Side {
    /// Processor time that its proxy has taken.
    pub(super) fn proxy_time(&self) -> Result<Option<Duration>> {
        self.proxy.as_ref().map(|proxy| cpu_time(proxy.pid, proxy.threads)).transpose()
    }
}

// === impl Stage ===

impl Stage {
    /// Starts three servers without agents, three with them, and HAProxy before the latter.
    pub(super) async fn build(options: &LoadOptions, tool: &Tool) -> Result<Self> {
        let engine = options.engine;
        println!("starts plain replication, a cluster and HAProxy; {} rows for {}", tool.rows(), tool.name());
        let volume = (options.disks == Disks::Memory).then_some(VOLUME);
        // In turns the clients of both proxies are there at once.
        let places = crate::sessions::places(2 * options.clients.iter().copied().max().unwrap_or_default());
        let mut builder = Cluster::builder(engine).server_setting("max_connections", places);
        for (name, value) in &options.set {
            builder = builder.server_setting(name, value);
        }
        for id in 1..=3 {
            builder = volume.into_iter().fold(builder, |builder, mib| builder.small_volume(MemberId(id), mib));
        }
        let cluster = builder.start().await.context("start the cluster")?;
        cluster.wait_healthy(HEALTHY).await?;
        let mut setup = Setup { volume_mib: volume, ..plain_setup(&cluster, options)? };
        setup.arguments.push(format!("--max-connections={places}"));
        let plain = Servers::prepare(engine, setup).await.context("start plain replication")?;
        if options.alike && engine == EngineKind::Postgres {
            let sql = "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE ssl AND state <> 'backup'";
            let protected = plain.session(0).await?.number(sql, OPEN).await?;
            ensure!(protected == 2, "{protected} of the 2 plain replicas come by TLS: they are not alike");
        }
        let balancer = Balancer::start(&cluster)?;
        let plain_account = plain_account(&plain, engine).await?;
        Ok(Self { engine, balancer, cluster, plain, plain_account })
    }

    /// The four ways, once each leads to a primary; those of a pair are neighbours.
    pub(super) async fn sides(&self) -> Result<Vec<Side>> {
        self.cluster.wait_healthy(HEALTHY).await?;
        let primary = self.cluster.primary().await?;
        let member = self.cluster.member(primary)?;
        let agent = self.cluster.thaw(primary, Part::Agent)?.pids.first().copied().context("find the primary's agent")?;
        let account = self.cluster.application().clone();
        let floor = self.plain_account.clone();
        let others = || self.cluster.databases().filter(|other| other.id != primary).map(|other| other.ports.database).collect();
        let replicas = vec![self.plain.port(1), self.plain.port(2)];
        let way = |name, port, proxy| Side {
            name,
            port,
            replicas: others(),
            account: account.clone(),
            own_tables: name == REGENT,
            proxy,
        };
        let sides = vec![
            Side { name: PLAIN, port: self.plain.port(0), replicas, account: floor, own_tables: true, proxy: None },
            way(REGENT, member.ports.database, None),
            way(HAPROXY, self.balancer.port, Some(Proxy { pid: self.balancer.pid(), threads: "" })),
            way(ROUTER, member.ports.read_write, Some(Proxy { pid: agent, threads: "router" })),
        ];
        for side in &sides {
            self.open(side, side.port).await?;
        }
        Ok(sides)
    }

    /// Waits until a way leads somewhere. MySQL remembers the account then, and takes it without encryption.
    async fn open(&self, side: &Side, port: u16) -> Result<Session> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let Account { user, password, database } = side.account.clone();
        let targets = Targets { engine: self.engine, user, password, database, members: Vec::new(), identity: Identity::Port };
        let until = Instant::now() + OPEN;
        loop {
            match Session::open(&targets, address, Duration::from_secs(5)).await {
                Ok(session) => return Ok(session),
                Err(error) => ensure!(Instant::now() < until, "{} leads to no server within {OPEN:?}: {error}", side.name),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Sessions by which to see that the replicas of a side have caught up.
    pub(super) async fn marks(&self, side: &Side) -> Result<Marks> {
        let mut replicas = Vec::new();
        for port in &side.replicas {
            replicas.push(self.open(side, *port).await?);
        }
        Marks::new(self.open(side, side.port).await?, replicas).await
    }

    /// What the agents have said last.
    pub(super) fn story(&self) -> String {
        self.cluster.tails(12)
    }

    /// Of the cluster with agents.
    pub(super) async fn epoch(&self) -> Result<Epoch> {
        Ok(self.cluster.view().await?.epoch)
    }

    /// As a server says it.
    pub(super) async fn server_version(&self) -> String {
        let Ok(targets) = Targets::of(&self.cluster) else { return String::new() };
        server_version(&targets).await.unwrap_or_default()
    }
}
