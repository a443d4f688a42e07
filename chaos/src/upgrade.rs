//! Rolling upgrade under load, from an older Regent version to this one, following the manual.
//!
//! ```text
//!   older regent on all members ─► agents, one by one ─► faults under the older supervisors
//!     ─► supervisors and servers, one by one ─► a failover ─► TLS only
//!     ─► roll back all agents, one by one ─► a failover ─► verify                                        (writers all the time)
//! ```
//!
//! Replicas come first, the primary last. The first agent is rolled back once, to check that the older version reads what the
//! newer one stored.
//!
//! The older release keeps its default timings. Each step prints the write gap, the time until all members were healthy, and
//! the primary.
//!
//! The MySQL and MariaDB variants upgrade the servers, the primary last, with a failover between the versions. The first
//! upgraded MySQL server is rolled back once.

mod older_supervisors;
mod replication_tls;
mod servers;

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
use crate::cluster::{Cluster, find_member, run_verbose};
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::record::WriteLog;
use crate::report::{EventReport, Report};
use crate::verdict::{Verdict, worst_result};
use crate::verifier::Verifier;
use crate::workload::{Load, TABLE_TIMEOUT, Targets, Workload, check_after_timeout, prepare_table};

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(180);
/// Time to become healthy after a step, which may include a reclone.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for writes to resume after a step.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Options of `regent-chaos upgrade`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// The Regent version to start with: a commit, whose binaries are built once, or a directory with the binaries.
    #[arg(long, required_unless_present = "from_server")]
    pub from: Option<String>,
    /// The database server version to start with (`chaos/rootfs/versions.sh --list`). Servers are upgraded to the newest.
    #[arg(long, conflicts_with = "from")]
    pub from_server: Option<String>,
}

struct Upgrade {
    cluster: Cluster,
    targets: Arc<Targets>,
    write_log: Arc<WriteLog>,
    verifier: Verifier,
    report: Report,
    older_binary: PathBuf,
    newer_binary: PathBuf,
}

/// Runs the scenario. It fails if a write was lost, or if the primary changed in a step that does not require it.
pub async fn run(options: &Options) -> Result<Verdict> {
    let engine = options.cluster.engine;
    let Some(from) = &options.from else { return servers::run(options).await };
    let older = binary_dir(from)?;
    println!("Starting {} members of {engine} with the binaries in {}.", options.cluster.members, older.display());
    let newer = crate::cluster::regent_binary()?;
    let cluster = options.cluster.builder()?.regent_binary(older.join("regent")).start().await.context("start the cluster")?;
    let mut upgrade = Upgrade::new(cluster, &newer).await?;
    let result = upgrade.run(&older).await;
    upgrade.finish(result).await
}

/// The directory with `regent` and `regentctl` of a version.
fn binary_dir(from: &str) -> Result<PathBuf> {
    let given = Path::new(from);
    if given.join("regent").is_file() {
        return given.canonicalize().with_context(|| format!("find {from}"));
    }
    let mut script = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("programs.sh"));
    script.arg(from);
    Ok(run_verbose(script).with_context(|| format!("build the binaries of {from}"))?.trim().into())
}

impl Upgrade {
    async fn new(cluster: Cluster, newer: &Path) -> Result<Self> {
        let newer = cluster.install_binary(newer, "newer")?;
        let older = cluster.initial_binary().to_owned();
        let targets = Arc::new(Targets::of(&cluster)?);
        let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("acknowledgements"))?);
        let report = Report { engine: cluster.engine().to_string(), ..Report::default() };
        Ok(Self {
            verifier: Verifier::new(&write_log),
            cluster,
            targets,
            write_log,
            report,
            older_binary: older,
            newer_binary: newer,
        })
    }

    /// Shuts the cluster down and returns the verdict. Prints the log tails on failure.
    async fn finish(self, result: Result<()>) -> Result<Verdict> {
        let failed = result.is_err() || !self.report.passed();
        if failed {
            eprintln!("{}", self.cluster.log_tails(40));
            self.cluster.keep_files();
        }
        let shutdown = self.cluster.shut_down().await;
        Ok(self.report.verdict().and(Verdict::of(worst_result(result, shutdown))))
    }

    async fn run(&mut self, older: &Path) -> Result<()> {
        let view = self.cluster.wait_healthy(BOOTSTRAP_TIMEOUT).await?;
        self.verifier.record_promotions(&view, &mut self.report);
        prepare_table(&self.targets, TABLE_TIMEOUT).await?;
        let writers = Workload::start(&self.targets, &self.write_log, Load::light())?;
        let steps = self.run_steps(&view).await;
        let stopped = writers.stop().await;
        check_after_timeout(worst_result(steps, stopped), &self.cluster, &self.write_log).await?;
        // The older `regentctl` must still be able to list the cluster.
        let address = self.cluster.members().first().context("a member")?.api_address();
        let mut tool = Command::new(older.join("regentctl"));
        tool.args(["--address", &address, "list"]);
        run_verbose(tool).context("ask the new agents with the older regentctl")?;
        self.verify().await
    }

    async fn run_steps(&mut self, view: &ClusterView) -> Result<()> {
        let primary = view.primary.context("a healthy cluster has a primary")?;
        let order = self.upgrade_order(primary);
        let (older, newer) = (self.older_binary.clone(), self.newer_binary.clone());
        let first = *order.first().context("a member")?;
        self.replace_agent("newer agent", first, &newer).await?;
        self.replace_agent("older agent again", first, &older).await?;
        for id in &order {
            self.replace_agent("newer agent", *id, &newer).await?;
        }
        self.run_mixed_version_faults().await?;
        let primary = self.cluster.view().await?.primary.context("a healthy cluster has a primary")?;
        for id in self.upgrade_order(primary) {
            self.upgrade_member(id).await?;
        }
        self.failover().await?;
        let primary = self.cluster.view().await?.primary.context("a healthy cluster has a primary")?;
        let elapsed = replication_tls::wait_tls_required(&self.cluster, primary).await?;
        println!("TLS is required for members      after {:.1} s", elapsed.as_secs_f64());
        // Infer whether the older agents support replication TLS from `hands_over` (support for site switchovers), which came
        // with the same release. The cluster view omits `server_tls`.
        self.roll_back(primary, view.members.iter().any(|member| member.hands_over)).await
    }

    /// Replicas first, the primary last.
    fn upgrade_order(&self, primary: MemberId) -> Vec<MemberId> {
        let mut order: Vec<MemberId> = self.cluster.members().iter().map(|member| member.id).collect();
        order.sort_by_key(|id| *id == primary);
        order
    }

    /// Rolls back to the older agents, and then causes a failover. `supports_tls` says whether those agents support replication
    /// TLS. If they lack it, both the current primary and its successor must accept members without TLS.
    async fn roll_back(&mut self, primary: MemberId, supports_tls: bool) -> Result<()> {
        let older = self.older_binary.clone();
        for id in self.upgrade_order(primary) {
            if id == primary && !supports_tls {
                let elapsed = replication_tls::wait_tls_optional(&self.cluster, primary).await?;
                println!("TLS is optional for members      after {:.1} s", elapsed.as_secs_f64());
            }
            self.replace_agent("older agent again", id, &older).await?;
        }
        self.failover().await
    }

    /// Replaces the agent while its server keeps running. The primary must not change.
    async fn replace_agent(&mut self, step: &str, id: MemberId, binary: &Path) -> Result<()> {
        let before = self.cluster.view().await?;
        let (at, at_ns) = (Instant::now(), self.write_log.now_ns());
        if binary == self.older_binary {
            self.cluster.downgrade_agent(id, binary)?;
        } else {
            self.cluster.replace_agent(id, binary)?;
        }
        self.wait_ready(id, binary, true).await?;
        if before.primary == Some(id) {
            // Wait until an unrenewed lease would have expired and the server been killed.
            sleep(self.cluster.settings().lease() + Duration::from_secs(1)).await;
        }
        let after = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.finish_step(step, id, &after, at, at_ns).await?;
        let (old, new) = ((before.primary, before.epoch), (after.primary, after.epoch));
        ensure!(old == new, "{step} of {id}: the primary changed from {old:?} to {new:?}: {}", after.status);
        Ok(())
    }

    /// Replaces the supervisor, which restarts the server. A primary switches over first.
    async fn upgrade_member(&mut self, id: MemberId) -> Result<()> {
        let (at, at_ns) = (Instant::now(), self.write_log.now_ns());
        let newer = self.newer_binary.clone();
        self.cluster.replace_member(id, &newer).await?;
        self.wait_ready(id, &newer, false).await?;
        let after = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.finish_step("newer member", id, &after, at, at_ns).await
    }

    async fn failover(&mut self) -> Result<()> {
        let before = self.cluster.view().await?;
        let primary = before.primary.context("a healthy cluster has a primary")?;
        let at_ns = self.write_log.now_ns();
        let killed = self.cluster.kill_server(primary)?;
        self.cluster.wait_primary_after(before.epoch, self.cluster.failover_timeout()).await?;
        let after = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.finish_step("server killed", primary, &after, killed.signalled_at, at_ns).await
    }

    /// Waits until the member's agent runs `binary`, knows the Raft leader, and reports its server (if any) as running. Unless
    /// `agent_only` is set, the supervisor must run `binary` too. Asks the member itself, because the views of other members may
    /// predate the restart.
    async fn wait_ready(&self, id: MemberId, binary: &Path, agent_only: bool) -> Result<()> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        let witness = self.cluster.member(id)?.witness;
        let is_running = |view: &ClusterView| find_member(view, id).is_some_and(|member| member.server == ServerStatus::Running);
        let is_ready = |view: ClusterView| view.leader.is_some() && (witness || is_running(&view));
        while !self.cluster.runs_binary(id, binary, agent_only)? || !self.cluster.view_of(id).await.is_ok_and(is_ready) {
            ensure_in_time!(Instant::now() < deadline, "{id} does not answer with {}", binary.display());
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until writes resume, and adds the step to the report.
    async fn finish_step(
        &mut self,
        step: &str,
        id: MemberId,
        after: &ClusterView,
        started_at: Instant,
        started_ns: u64,
    ) -> Result<()> {
        let recovery_s = started_at.elapsed().as_secs_f64();
        let healthy_ns = self.write_log.now_ns();
        let deadline = Instant::now() + WRITE_TIMEOUT;
        while self.write_log.last_ack().is_none_or(|ack| ack.at_ns < healthy_ns) {
            ensure_in_time!(Instant::now() < deadline, "{step} of {id}: writes are no longer acknowledged");
            sleep(POLL_INTERVAL).await;
        }
        let now_ns = self.write_log.now_ns();
        let gap_ms = largest_gap(&self.write_log.acks_since(started_ns), started_ns, now_ns).duration_ms(now_ns);
        self.verifier.record_promotions(after, &mut self.report);
        let event = EventReport { kind: step.to_owned(), member: id.to_string(), gap_ms, ..EventReport::default() };
        self.report.add(event, true);
        self.verifier.count_writes(&mut self.report);
        let primary = after.primary.map(|id| id.to_string()).unwrap_or_default();
        println!("{step:<18} {id}   gap {gap_ms:7.1} ms   healthy after {recovery_s:5.1} s   primary {primary}");
        Ok(())
    }

    async fn verify(&mut self) -> Result<()> {
        self.verifier.count_writes(&mut self.report);
        self.verifier.check_single_writer(self.write_log.attempts()?.collect::<Result<_, _>>()?, &mut self.report);
        let members: Vec<u64> = self.cluster.database_members().map(|member| member.id.0).collect();
        self.verifier.compare_rows(&self.targets, &members, APPLY_TIMEOUT, &mut self.report).await?;
        let Report { acknowledged, lost, phantom, double_writers, .. } = &self.report;
        println!("{acknowledged} writes acknowledged: {lost} lost, {phantom} phantom, {double_writers} by a second writer");
        Ok(())
    }
}
