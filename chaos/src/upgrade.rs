//! An upgrade under load: a cluster that an older version started becomes one of this version, as the manual says it is done.
//!
//! ```text
//!   older regent on all members ─► agents, one by one ─► faults under the older supervisors
//!     ─► supervisors and servers, one by one ─► a failover ─► TLS only
//!     ─► all agents back, one by one ─► a failover ─► judge                                              (writers all the time)
//! ```
//!
//! Replicas come first, the primary last. The first agent is taken back once in between: it must read what the newer one has stored.

mod older_supervisors;
mod servers;
mod wired;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::MemberId;
use regent_core::message::ServerStatus;
use regent_core::view::ClusterView;
use tokio::time::sleep;

use crate::checker::largest_gap;
use crate::cluster::{Cluster, member_of, run_shown};
use crate::ensure_in_time;
use crate::judge::Judge;
use crate::options::ClusterOptions;
use crate::record::Record;
use crate::report::{EventReport, Report};
use crate::verdict::{Verdict, worst};
use crate::workload::{FIRST_TABLE, Load, Targets, Workload, check_after_timeout, prepare_table};

/// Longest time until three new members are healthy.
const FIRST_HEALTH: Duration = Duration::from_secs(180);
/// The same after a step, with a copy of the data in it.
const HEALTH: Duration = Duration::from_secs(120);
/// For replicas to apply what they received.
const APPLIED: Duration = Duration::from_secs(60);
/// For writes to go on once a step is done.
const WRITES: Duration = Duration::from_secs(10);
/// Between two looks.
const POLL: Duration = Duration::from_millis(20);

/// Options of `regent-chaos upgrade`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// The version of Regent that it starts with: a commit, whose programs are built once, or a directory with them.
    #[arg(long, required_unless_present = "from_server")]
    pub from: Option<String>,
    /// The version of the database servers that it starts with (`chaos/rootfs/versions.sh --list`); they become the newest.
    #[arg(long, conflicts_with = "from")]
    pub from_server: Option<String>,
}

struct Upgrade {
    cluster: Cluster,
    targets: Arc<Targets>,
    record: Arc<Record>,
    judge: Judge,
    report: Report,
    older: PathBuf,
    newer: PathBuf,
}

/// Runs the scenario. It passes only if the primary changed where it had to and nothing was lost.
///
/// # Errors
/// What went wrong, with the ends of the logs.
pub async fn run(options: &Options) -> Result<Verdict> {
    let engine = options.cluster.engine;
    let Some(from) = &options.from else { return servers::run(options).await };
    let older = programs(from)?;
    println!("Starting {} members of {engine} with the programs in {}.", options.cluster.members, older.display());
    let newer = crate::cluster::regent_program()?;
    let cluster = options.cluster.builder()?.regent(older.join("regent")).start().await.context("start the cluster")?;
    let mut upgrade = Upgrade::of(cluster, &newer).await?;
    let played = upgrade.play(&older).await;
    upgrade.end(played).await
}

/// The directory with `regent` and `regentctl` of a version.
fn programs(from: &str) -> Result<PathBuf> {
    let given = Path::new(from);
    if given.join("regent").is_file() {
        return given.canonicalize().with_context(|| format!("find {from}"));
    }
    let mut script = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("programs.sh"));
    script.arg(from);
    Ok(run_shown(script).with_context(|| format!("build the programs of {from}"))?.trim().into())
}

// === impl Upgrade ===

impl Upgrade {
    async fn of(cluster: Cluster, newer: &Path) -> Result<Self> {
        let newer = cluster.bring(newer, "newer")?;
        let older = cluster.first_program().to_owned();
        let targets = Arc::new(Targets::of(&cluster)?);
        let record = Arc::new(Record::create(cluster.base().join("acknowledgements"))?);
        let report = Report { engine: cluster.engine().to_string(), ..Report::default() };
        Ok(Self { judge: Judge::new(&record), cluster, targets, record, report, older, newer })
    }

    /// The verdict, with the ends of the logs where something failed.
    async fn end(self, played: Result<()>) -> Result<Verdict> {
        let failed = played.is_err() || !self.report.passed();
        if failed {
            eprintln!("{}", self.cluster.tails(40));
            self.cluster.keep_files();
        }
        let ended = self.cluster.shut_down().await;
        Ok(self.report.verdict().and(Verdict::of(worst(played, ended))))
    }

    async fn play(&mut self, older: &Path) -> Result<()> {
        let view = self.cluster.wait_healthy(FIRST_HEALTH).await?;
        self.judge.learn(&view, &mut self.report);
        prepare_table(&self.targets, FIRST_TABLE).await?;
        let writers = Workload::start(&self.targets, &self.record, Load::light())?;
        let steps = self.steps(&view).await;
        let stopped = writers.stop().await;
        check_after_timeout(worst(steps, stopped), &self.cluster, &self.record).await?;
        // Whoever still has the older tool sees the cluster.
        let address = self.cluster.members().first().context("a member")?.api_address();
        let mut tool = Command::new(older.join("regentctl"));
        tool.args(["--address", &address, "list"]);
        run_shown(tool).context("ask the new agents with the older regentctl")?;
        self.judge().await
    }

    async fn steps(&mut self, view: &ClusterView) -> Result<()> {
        let primary = view.primary.context("a healthy cluster has a primary")?;
        let order = self.order(primary);
        let (older, newer) = (self.older.clone(), self.newer.clone());
        let first = *order.first().context("a member")?;
        self.agent("newer agent", first, &newer).await?;
        self.agent("older agent again", first, &older).await?;
        for id in &order {
            self.agent("newer agent", *id, &newer).await?;
        }
        self.under_older_supervisors().await?;
        let primary = self.cluster.view().await?.primary.context("a healthy cluster has a primary")?;
        for id in self.order(primary) {
            self.member(id).await?;
        }
        self.failover().await?;
        let primary = self.cluster.view().await?.primary.context("a healthy cluster has a primary")?;
        let took = wired::closes(&self.cluster, primary).await?;
        println!("members are let in by TLS only   after {:.1} s", took.as_secs_f64());
        // The cluster view omits `server_tls`, but `hands_over` came with the same release.
        self.back(primary, view.members.iter().any(|member| member.hands_over)).await
    }

    /// Replicas first, the primary last.
    fn order(&self, primary: MemberId) -> Vec<MemberId> {
        let mut order: Vec<MemberId> = self.cluster.members().iter().map(|member| member.id).collect();
        order.sort_by_key(|id| *id == primary);
        order
    }

    /// The older agents again, which may know nothing of TLS between servers: nobody is shut out, now or by the next primary.
    async fn back(&mut self, primary: MemberId, know_tls: bool) -> Result<()> {
        let older = self.older.clone();
        for id in self.order(primary) {
            if id == primary && !know_tls {
                let took = wired::opens(&self.cluster, primary).await?;
                println!("members are let in without TLS   after {:.1} s", took.as_secs_f64());
            }
            self.agent("older agent again", id, &older).await?;
        }
        self.failover().await
    }

    /// Another agent beside a server that runs on: nobody else is appointed.
    async fn agent(&mut self, what: &str, id: MemberId, program: &Path) -> Result<()> {
        let before = self.cluster.view().await?;
        let (at, at_ns) = (Instant::now(), self.record.now_ns());
        if program == self.older {
            self.cluster.take_agent_back(id, program)?;
        } else {
            self.cluster.replace_agent(id, program)?;
        }
        self.answers(id, program, true).await?;
        if before.primary == Some(id) {
            // A lease that was lost would be over by now, and the server killed.
            sleep(self.cluster.settings().lease() + Duration::from_secs(1)).await;
        }
        let after = self.cluster.wait_healthy(HEALTH).await?;
        self.done(what, id, &after, at, at_ns).await?;
        let (was, is) = ((before.primary, before.epoch), (after.primary, after.epoch));
        ensure!(was == is, "{what} of {id}: the primary changed from {was:?} to {is:?}: {}", after.status);
        Ok(())
    }

    /// Another supervisor, with which the server is started anew; a primary hands over first.
    async fn member(&mut self, id: MemberId) -> Result<()> {
        let (at, at_ns) = (Instant::now(), self.record.now_ns());
        let newer = self.newer.clone();
        self.cluster.replace_member(id, &newer).await?;
        self.answers(id, &newer, false).await?;
        let after = self.cluster.wait_healthy(HEALTH).await?;
        self.done("newer member", id, &after, at, at_ns).await
    }

    async fn failover(&mut self) -> Result<()> {
        let before = self.cluster.view().await?;
        let primary = before.primary.context("a healthy cluster has a primary")?;
        let at_ns = self.record.now_ns();
        let killed = self.cluster.kill_server(primary)?;
        self.cluster.wait_served_after(before.epoch, self.cluster.patience()).await?;
        let after = self.cluster.wait_healthy(HEALTH).await?;
        self.done("server killed", primary, &after, killed.at, at_ns).await
    }

    /// Waits until the agent of a member runs `program`, as does its supervisor if asked for, and knows its server and the leader:
    /// what the others say of it may be older than the step.
    async fn answers(&self, id: MemberId, program: &Path, agent_only: bool) -> Result<()> {
        let deadline = Instant::now() + HEALTH;
        let witness = self.cluster.member(id)?.witness;
        let runs = |view: &ClusterView| member_of(view, id).is_some_and(|member| member.server == ServerStatus::Running);
        let settled = |view: ClusterView| view.leader.is_some() && (witness || runs(&view));
        while !self.cluster.runs(id, program, agent_only)? || !self.cluster.view_of(id).await.is_ok_and(settled) {
            ensure_in_time!(Instant::now() < deadline, "{id} does not answer with {}", program.display());
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Enters a step into the report, once writes go on.
    async fn done(&mut self, what: &str, id: MemberId, after: &ClusterView, at: Instant, at_ns: u64) -> Result<()> {
        let healthy = at.elapsed().as_secs_f64();
        let healthy_ns = self.record.now_ns();
        let deadline = Instant::now() + WRITES;
        while self.record.last_ack().is_none_or(|ack| ack.at_ns < healthy_ns) {
            ensure_in_time!(Instant::now() < deadline, "{what} of {id}: nobody acknowledges writes any more");
            sleep(POLL).await;
        }
        let now_ns = self.record.now_ns();
        let gap_ms = largest_gap(&self.record.acks_since(at_ns), at_ns, now_ns).ms(now_ns);
        self.judge.learn(after, &mut self.report);
        let event = EventReport { kind: what.to_owned(), member: id.to_string(), gap_ms, ..EventReport::default() };
        self.report.add(event, true);
        self.judge.count(&mut self.report);
        let primary = after.primary.map(|id| id.to_string()).unwrap_or_default();
        println!("{what:<18} {id}   gap {gap_ms:7.1} ms   healthy after {healthy:5.1} s   primary {primary}");
        Ok(())
    }

    async fn judge(&mut self) -> Result<()> {
        self.judge.count(&mut self.report);
        self.judge.find_writers(self.record.attempts()?.collect::<Result<_, _>>()?, &mut self.report);
        let members: Vec<u64> = self.cluster.databases().map(|member| member.id.0).collect();
        self.judge.compare(&self.targets, &members, APPLIED, &mut self.report).await?;
        let Report { acknowledged, lost, phantom, double_writers, .. } = &self.report;
        println!("{acknowledged} writes acknowledged: {lost} lost, {phantom} phantom, {double_writers} by a second writer");
        Ok(())
    }
}
