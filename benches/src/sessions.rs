//! `regent-bench sessions`: what agent and supervisor need in a large cluster with a long history, and for each session of the router.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_chaos::cluster::{Cluster, Isolation, Profile};
use regent_chaos::report::{Conditions, write_json};
use regent_chaos::suite::switch_over;
use regent_chaos::workload::{Session, Targets, install_logging};
use regent_core::{EngineKind, MemberId};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

use crate::footprint::{self, MemberCost};

/// For a cluster to be whole: its members copy one after the other.
const HEALTHY: Duration = Duration::from_secs(600);
/// For a login, and for a statement.
const ANSWER: Duration = Duration::from_secs(30);
/// How long each state is watched.
const WATCH: Duration = Duration::from_secs(10);

/// Measures the memory of agents and supervisors with many members, a long history, and idle sessions at one router.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SessionsOptions {
    /// mysql, mariadb or postgres.
    #[arg(long, env = "ENGINE", default_value = "mysql")]
    engine: EngineKind,
    /// default (lease 3 s), fast (1 s) or slow (10 s).
    #[arg(long, env = "PROFILE", default_value = "default")]
    profile: Profile,
    /// Members, each with a server.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=30))]
    members: u8,
    /// Switchovers before the sessions come: each is an entry of the history.
    #[arg(long, default_value_t = 0)]
    switchovers: u32,
    /// Sessions at one router. Its agent needs two open files for each.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    sessions: u32,
    /// Writes all figures to this file, as JSON.
    #[arg(long, env = "REPORT")]
    report: Option<PathBuf>,
}

/// Of all members the highest of each figure.
#[derive(Clone, Debug, Serialize)]
struct Figures {
    members: u8,
    history: usize,
    sessions: u32,
    without_sessions: MemberCost,
    with_sessions: MemberCost,
    conditions: Conditions,
}

/// Connections that a server has to take for so many clients, beside agents and replicas.
pub(crate) fn places(clients: u32) -> u32 {
    (clients + 100).max(200)
}

/// The usual limit is 1024 until a process asks for more; children inherit it.
pub(crate) fn allow_open_files() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).context("allow more open files")
}

/// Measures, prints, and writes the report.
pub(crate) async fn run(options: &SessionsOptions) -> Result<()> {
    install_logging();
    allow_open_files()?;
    println!("{}: starts {} members", options.engine, options.members);
    let builder = Cluster::builder(options.engine).profile(options.profile).isolation(Isolation::Namespaces);
    let builder = builder.members(options.members.into()).server_setting("max_connections", places(options.sessions));
    let cluster = builder.start().await.context("start the cluster")?;
    let figures = Box::pin(measure(options, &cluster)).await.inspect_err(|_| eprintln!("{}", cluster.tails(6)))?;
    println!("\n{} members, {} entries of history; the highest of any member:", figures.members, figures.history);
    for (sessions, cost) in [(0, figures.without_sessions), (figures.sessions, figures.with_sessions)] {
        let [agent, supervisor] = [cost.agent_private_bytes, cost.supervisor_private_bytes].map(|bytes| bytes as f64 / 1e6);
        let cpu = cost.idle_cpu_percent;
        println!("{sessions:>6} sessions: agent {agent:.1} MB, supervisor {supervisor:.1} MB, {cpu:.2} % of a core");
    }
    let path = options.report.as_ref().filter(|path| !path.as_os_str().is_empty());
    path.map_or(Ok(()), |path| write_json(&figures, path))
}

async fn measure(options: &SessionsOptions, cluster: &Cluster) -> Result<Figures> {
    let conditions = Conditions::here();
    let mut view = cluster.wait_healthy(HEALTHY).await?;
    for round in 1..=options.switchovers {
        switch_over(cluster, None).await?;
        cluster.wait_served_after(view.epoch, HEALTHY).await?;
        view = cluster.wait_healthy(HEALTHY).await?;
        if round % 10 == 0 {
            println!("{round} switchovers");
        }
    }
    let without_sessions = MemberCost::highest(&footprint::measure(cluster, WATCH).await?);
    // The leader's agent has most to keep.
    let mut open = open(cluster, view.leader.context("find the leader")?, options.sessions).await?;
    let with_sessions = MemberCost::highest(&footprint::measure(cluster, WATCH).await?);
    for session in &mut open {
        session.number("SELECT COUNT(*)", ANSWER).await.context("an idle session was lost")?;
    }
    let SessionsOptions { members, sessions, .. } = *options;
    Ok(Figures { members, history: view.history.len(), sessions, without_sessions, with_sessions, conditions })
}

/// Sessions through the router of one member, each of which has asked something.
async fn open(cluster: &Cluster, at: MemberId, count: u32) -> Result<Vec<Session>> {
    let (targets, member) = (Targets::of(cluster)?, cluster.member(at)?);
    let router = SocketAddr::new(member.host, member.ports.read_write);
    let mut open = Vec::new();
    for number in 1..=count {
        let mut session = Session::open(&targets, router, ANSWER).await.with_context(|| format!("open session {number}"))?;
        session.number("SELECT COUNT(*)", ANSWER).await.with_context(|| format!("ask in session {number}"))?;
        open.push(session);
        if number % 1000 == 0 {
            println!("{number} sessions");
        }
    }
    Ok(open)
}
