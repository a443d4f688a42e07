//! `regent-bench sessions`: memory use of agent and supervisor with many members, a long promotion history and many router
//! sessions.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_chaos::cluster::{Cluster, Isolation, Profile};
use regent_chaos::report::{RunConditions, write_json};
use regent_chaos::suite::switch_over;
use regent_chaos::workload::{Session, Targets, install_logging};
use regent_core::{EngineKind, MemberId};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

use crate::footprint::{self, MemberCost};

/// How long to wait for a healthy cluster. It is long because members clone one after the other.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(600);
/// Applies to each login and each statement.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long resource use is measured, first without sessions and then with them.
const SAMPLE_PERIOD: Duration = Duration::from_secs(10);

/// Measures the memory of agents and supervisors with many members, a long history, and idle sessions at one router.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SessionsOptions {
    /// mysql, mariadb or postgres.
    #[arg(long, env = "ENGINE", default_value = "mysql")]
    engine: EngineKind,
    /// The timings: default, classic (lease 3 s), fast (1 s) or slow (10 s).
    #[arg(long, env = "PROFILE", default_value = "default")]
    profile: Profile,
    /// Members, each with a server.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=30))]
    members: u8,
    /// Switchovers before the sessions are opened. Each adds a history entry.
    #[arg(long, default_value_t = 0)]
    switchovers: u32,
    /// Sessions at one router. Its agent needs two open files for each.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    sessions: u32,
    /// Writes the results to this file as JSON.
    #[arg(long, env = "REPORT")]
    report: Option<PathBuf>,
}

/// Memory and CPU use with and without open sessions. Each value is the maximum over all members.
#[derive(Clone, Debug, Serialize)]
struct SessionResults {
    members: u8,
    #[serde(rename = "history")]
    history_entries: usize,
    sessions: u32,
    without_sessions: MemberCost,
    with_sessions: MemberCost,
    conditions: RunConditions,
}

/// The `max_connections` for this many clients, plus agents and replicas.
pub(crate) fn max_connections(clients: u32) -> u32 {
    (clients + 100).max(200)
}

/// Raises the open-file limit, usually 1024, to its maximum. Children inherit it.
pub(crate) fn raise_file_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).context("allow more open files")
}

/// Measures, prints, and writes the report.
pub(crate) async fn run(options: &SessionsOptions) -> Result<()> {
    install_logging();
    raise_file_limit()?;
    println!("{}: starts {} members", options.engine, options.members);
    let builder = Cluster::builder(options.engine).profile(options.profile).isolation(Isolation::Namespaces);
    let builder = builder.members(options.members.into()).server_setting("max_connections", max_connections(options.sessions));
    let cluster = builder.start().await.context("start the cluster")?;
    let results = Box::pin(measure(options, &cluster)).await.inspect_err(|_| eprintln!("{}", cluster.log_tails(6)))?;
    println!("\n{} members, {} entries of history; the highest of any member:", results.members, results.history_entries);
    for (sessions, cost) in [(0, results.without_sessions), (results.sessions, results.with_sessions)] {
        let [agent, supervisor] = [cost.agent_private_bytes, cost.supervisor_private_bytes].map(|bytes| bytes as f64 / 1e6);
        let cpu = cost.idle_cpu_percent;
        println!("{sessions:>6} sessions: agent {agent:.1} MB, supervisor {supervisor:.1} MB, {cpu:.2} % of a core");
    }
    let path = options.report.as_ref().filter(|path| !path.as_os_str().is_empty());
    path.map_or(Ok(()), |path| write_json(&results, path))
}

async fn measure(options: &SessionsOptions, cluster: &Cluster) -> Result<SessionResults> {
    let conditions = RunConditions::detect();
    let mut view = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    for round in 1..=options.switchovers {
        switch_over(cluster, None).await?;
        cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await?;
        view = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        if round % 10 == 0 {
            println!("{round} switchovers");
        }
    }
    let without_sessions = MemberCost::highest(&footprint::measure(cluster, SAMPLE_PERIOD).await?);
    // Measure the worst case: use the router of the Raft leader, whose agent holds the most state.
    let mut open = open_sessions(cluster, view.leader.context("find the leader")?, options.sessions).await?;
    let with_sessions = MemberCost::highest(&footprint::measure(cluster, SAMPLE_PERIOD).await?);
    for session in &mut open {
        session.query_number("SELECT COUNT(*)", REPLY_TIMEOUT).await.context("an idle session was lost")?;
    }
    let SessionsOptions { members, sessions, .. } = *options;
    Ok(SessionResults { members, history_entries: view.history.len(), sessions, without_sessions, with_sessions, conditions })
}

/// Opens `count` sessions through one member's router and runs a query in each.
async fn open_sessions(cluster: &Cluster, id: MemberId, count: u32) -> Result<Vec<Session>> {
    let (targets, member) = (Targets::of(cluster)?, cluster.member(id)?);
    let router = SocketAddr::new(member.host, member.ports.read_write);
    let mut open = Vec::new();
    for number in 1..=count {
        let mut session =
            Session::open(&targets, router, REPLY_TIMEOUT).await.with_context(|| format!("open session {number}"))?;
        session.query_number("SELECT COUNT(*)", REPLY_TIMEOUT).await.with_context(|| format!("ask in session {number}"))?;
        open.push(session);
        if number % 1000 == 0 {
            println!("{number} sessions");
        }
    }
    Ok(open)
}
