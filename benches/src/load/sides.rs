//! The servers under load, and the four endpoints ("sides") that are compared.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::{Account, Cluster, Component};
use regent_chaos::workload::{IdentifyBy, Session, Targets, server_version};
use regent_core::{EngineKind, Epoch, MemberId};
use tokio::time::{sleep, timeout};

use super::balancer::Balancer;
use super::markers::Markers;
use super::tool::Tool;
use super::{Disks, LoadOptions};
use crate::baseline::{Servers, Setup};
use crate::footprint::cpu_time;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The size limit of a member's tmpfs volume. It is not allocated up front.
const VOLUME_MIB: u32 = 4096;

/// Prefixes of the MySQL and MariaDB arguments that are copied from Regent's servers to the plain ones. Plain PostgreSQL servers
/// already get the same memory settings.
const SHARED_ARGS: [&str; 6] =
    ["--innodb-", "--performance-schema", "--table-", "--temptable-", "--key-buffer-size", "--skip-name-resolve"];
/// Prefixes of the arguments for parallel apply.
const APPLIER_ARGS: [&str; 2] = ["--replica-parallel-", "--slave-parallel-"];
/// Regent's replication settings, which `--alike` gives to the plain servers too. Replicas use TLS if the server has a certificate.
const POSTGRES_ARGS: [&str; 6] = [
    "--ssl=on",
    "--ssl-cert-file=/regent/m1.pem",
    "--ssl-key-file=/regent/m1.key",
    "--wal-log-hints=on",
    "--hot-standby-feedback=on",
    "--wal-receiver-status-interval=1s",
];

/// Standard replication without Regent.
pub(super) const PLAIN: &str = "plain";
/// Regent's primary itself.
pub(super) const REGENT: &str = "regent";
/// Regent's primary through HAProxy.
pub(super) const HAPROXY: &str = "haproxy";
/// Regent's primary through its router.
pub(super) const ROUTER: &str = "router";

/// An endpoint that the benchmark connects to.
pub(super) struct Side {
    pub(super) name: &'static str,
    /// The port that the benchmark connects to, on 127.0.0.1.
    pub(super) port: u16,
    /// Ports of its replicas.
    replicas: Vec<u16>,
    pub(super) account: Account,
    /// False for the proxies, which use the tables of Regent's primary.
    pub(super) owns_tables: bool,
    pub(super) proxy: Option<Proxy>,
}

/// The threads that forward client traffic.
pub(super) struct Proxy {
    pub(super) pid: i32,
    pub(super) thread_prefix: &'static str,
}

/// A Regent cluster and a cluster with plain replication. Both run at once, so that changes in the machine's speed affect them
/// equally.
pub(super) struct LoadTestbed {
    engine: EngineKind,
    balancer: Balancer,
    cluster: Cluster,
    plain: Servers,
    plain_account: Account,
}

/// The benchmark's account on the plain servers. On PostgreSQL it is unprivileged like Regent's application account, because a
/// superuser would skip all privilege checks.
async fn plain_account(plain: &Servers, engine: EngineKind) -> Result<Account> {
    let named = |name: &str| Account { user: name.to_owned(), password: name.to_owned(), database: name.to_owned() };
    if engine != EngineKind::Postgres {
        return Ok(named("floor"));
    }
    let mut session = plain.session(0).await?;
    for sql in ["CREATE USER app PASSWORD 'app'", "CREATE DATABASE app OWNER app"] {
        timeout(CONNECT_TIMEOUT, session.execute(sql.to_owned())).await.context(sql)?.context(sql)?;
    }
    Ok(named("app"))
}

/// Copies the cluster's settings that are unrelated to replication (memory, logs, statistics) for the plain servers. With
/// `--alike`, also copies the replication settings that affect performance.
fn plain_setup(cluster: &Cluster, options: &LoadOptions) -> Result<Setup> {
    let pid = cluster.thaw(MemberId(1), Component::ServerMain)?.pids.first().copied().context("find a server's process")?;
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).context("read a server's command line")?;
    let names = || SHARED_ARGS.iter().chain(APPLIER_ARGS.iter().filter(|_| options.alike));
    let is_shared = |arg: &&str| names().any(|name| arg.starts_with(name)) && !arg.contains('/');
    let mut setup = Setup { arguments: line.split('\0').filter(is_shared).map(str::to_owned).collect(), ..Setup::default() };
    if options.alike && options.engine == EngineKind::Postgres {
        setup.checksums = true;
        setup.files = ["m1.pem", "m1.key"].map(|name| cluster.base_dir().join("tls").join(name)).into();
        setup.arguments.extend(POSTGRES_ARGS.map(str::to_owned));
    }
    Ok(setup)
}

impl Side {
    /// The CPU time that its proxy has used.
    pub(super) fn proxy_cpu_time(&self) -> Result<Option<Duration>> {
        self.proxy.as_ref().map(|proxy| cpu_time(proxy.pid, proxy.thread_prefix)).transpose()
    }
}

impl LoadTestbed {
    /// Starts three servers without agents, three with agents, and HAProxy in front of the latter.
    pub(super) async fn build(options: &LoadOptions, tool: &Tool) -> Result<Self> {
        let engine = options.engine;
        println!("starts plain replication, a cluster and HAProxy; {} rows for {}", tool.rows(), tool.name());
        let volume = (options.disks == Disks::Memory).then_some(VOLUME_MIB);
        // Allow twice as many connections as clients, because in interleaved runs the clients of both proxies are connected at
        // once.
        let max_connections = crate::sessions::max_connections(2 * options.clients.iter().copied().max().unwrap_or_default());
        let mut builder = Cluster::builder(engine).server_setting("max_connections", max_connections);
        for (name, value) in &options.set {
            builder = builder.server_setting(name, value);
        }
        for id in 1..=3 {
            builder = volume.into_iter().fold(builder, |builder, mib| builder.small_volume(MemberId(id), mib));
        }
        let cluster = builder.start().await.context("start the cluster")?;
        cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        let mut setup = Setup { volume_mib: volume, ..plain_setup(&cluster, options)? };
        setup.arguments.push(format!("--max-connections={max_connections}"));
        let plain = Servers::prepare(engine, setup).await.context("start plain replication")?;
        if options.alike && engine == EngineKind::Postgres {
            let sql = "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE ssl AND state <> 'backup'";
            let with_tls = plain.session(0).await?.query_number(sql, CONNECT_TIMEOUT).await?;
            ensure!(with_tls == 2, "{with_tls} of the 2 plain replicas use TLS, so the sides are not comparable");
        }
        let balancer = Balancer::start(&cluster)?;
        let plain_account = plain_account(&plain, engine).await?;
        Ok(Self { engine, balancer, cluster, plain, plain_account })
    }

    /// Returns the four sides once each reaches a primary. The sides of a pair are adjacent.
    pub(super) async fn sides(&self) -> Result<Vec<Side>> {
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        let primary = self.cluster.primary().await?;
        let member = self.cluster.member(primary)?;
        let agent = self.cluster.thaw(primary, Component::Agent)?.pids.first().copied().context("find the primary's agent")?;
        let account = self.cluster.app_account().clone();
        let plain_account = self.plain_account.clone();
        let replica_ports =
            || self.cluster.database_members().filter(|other| other.id != primary).map(|other| other.ports.database).collect();
        let replicas = vec![self.plain.port(1), self.plain.port(2)];
        let regent_side = |name, port, proxy| Side {
            name,
            port,
            replicas: replica_ports(),
            account: account.clone(),
            owns_tables: name == REGENT,
            proxy,
        };
        let sides = vec![
            Side { name: PLAIN, port: self.plain.port(0), replicas, account: plain_account, owns_tables: true, proxy: None },
            regent_side(REGENT, member.ports.database, None),
            regent_side(HAPROXY, self.balancer.port, Some(Proxy { pid: self.balancer.pid(), thread_prefix: "" })),
            regent_side(ROUTER, member.ports.read_write, Some(Proxy { pid: agent, thread_prefix: "router" })),
        ];
        for side in &sides {
            self.open(side, side.port).await?;
        }
        Ok(sides)
    }

    /// Connects with retries. A successful login also makes MySQL cache the password, so that the benchmark can log in without TLS.
    async fn open(&self, side: &Side, port: u16) -> Result<Session> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let Account { user, password, database } = side.account.clone();
        let targets =
            Targets { engine: self.engine, user, password, database, members: Vec::new(), identify_by: IdentifyBy::Port };
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        loop {
            match Session::open(&targets, address, Duration::from_secs(5)).await {
                Ok(session) => return Ok(session),
                Err(error) => {
                    ensure!(Instant::now() < deadline, "{} leads to no server within {CONNECT_TIMEOUT:?}: {error}", side.name)
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Opens the sessions that check whether a side's replicas have caught up.
    pub(super) async fn markers(&self, side: &Side) -> Result<Markers> {
        let mut replicas = Vec::new();
        for port in &side.replicas {
            replicas.push(self.open(side, *port).await?);
        }
        Markers::new(self.open(side, side.port).await?, replicas).await
    }

    pub(super) fn log_tails(&self) -> String {
        self.cluster.log_tails(12)
    }

    /// The Regent cluster's epoch.
    pub(super) async fn epoch(&self) -> Result<Epoch> {
        Ok(self.cluster.view().await?.epoch)
    }

    pub(super) async fn server_version(&self) -> String {
        let Ok(targets) = Targets::of(&self.cluster) else { return String::new() };
        server_version(&targets).await.unwrap_or_default()
    }
}
