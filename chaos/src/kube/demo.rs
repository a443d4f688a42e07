//! Runs the Kubernetes scenario, from setup to verdict.
//!
//! On another cluster:
//!
//! * `kill-server` and `api-down-kill` need `sh` in the database image.
//! * `kill-container` and `kill-agent` run that image as a privileged pod on the primary's node.
//! * `power-off` and `power-cut` need `--node-switch`, and take down everything on the node.
//! * `api-down` and `api-down-kill` need `--api-switch`, which must stop all API servers.
//! * `upgrade-agent` needs another Regent image in `--next-image`, and `new-version` the database image under a tag that ends
//!   in `.99`.
//! * `drain` evicts only the pods of the tested database here.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use regent_core::EngineKind;
use regent_core::view::ClusterView;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::addresses::AddressHistory;
use super::controller_killer::ControllerKiller;
use super::endpoint_slice::SliceWatch;
use super::kubectl::Kubectl;
use super::metrics::Metrics;
use super::round::Round;
use super::service_probe::ServiceProbe;
use super::testbed::{Pod, Testbed};
use super::{Fault, Options, apply, confirmation, memory};
use crate::record::{Attempt, WriteLog};
use crate::report::{EventReport, Report, RunConditions, events_table, summary_table, write_json};
use crate::verdict::Verdict;
use crate::verifier::Verifier;
use crate::workload::{Load, TABLE, Targets, Workload, clear_table, prepare_table, server_id_from_ip, server_version};

/// Time for new pods to form a healthy cluster.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for every member to apply what it has received.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// Time for the Service to route to the first primary.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(300);

/// The final table is printed for at most this many rounds. The JSON report has all of them.
const ROWS_MAX: usize = 60;

/// Number of write gaps (periods without an acknowledged write) to print in addition to the longest.
const MAX_OTHER_GAPS: usize = 5;

struct Demo {
    testbed: Testbed,
    write_log: Arc<WriteLog>,
    targets: Arc<Targets>,
    slice_watch: SliceWatch,
    probe: ServiceProbe,
    stop: CancellationToken,
    report: Report,
    verifier: Verifier,
    addresses: AddressHistory,
    random: StdRng,
    dir: RunDir,
}

/// The run's temporary directory. It is removed on drop, unless `keep` is set.
struct RunDir {
    path: std::path::PathBuf,
    keep: bool,
}

/// Runs the scenario. It passes only if no write was lost or duplicated and no round timed out.
pub async fn run(options: Options) -> Result<Verdict> {
    let kubectl = Kubectl::new(&options.namespace)?;
    let faults = confirmation::confirmed_faults(&kubectl, &options).await?;
    let testbed = match &options.apply {
        Some(file) if !options.dry_run => apply::create_database(kubectl, file, &options).await?,
        _ => Testbed::find(kubectl, &options).await?,
    };
    if options.dry_run {
        return print_plan(&testbed, &faults, &options).await;
    }
    let seed = options.seed.unwrap_or_else(rand::random);
    let mut demo = Demo::start(testbed, seed).await?;
    let killer =
        options.kill_controllers.then(|| ControllerKiller::start(demo.testbed.kubectl.in_namespace(&options.system), seed));
    let writers = Workload::start(&demo.targets, &demo.write_log, Load::light())?;
    println!(
        "A writer sends one row every 2 ms through the ClusterIP of {}-primary, {}.\n",
        options.cluster, demo.testbed.service
    );
    // Cycle through the faults instead of repeating each one. Each fault then hits the state that the previous one left, and the
    // faults that recreate pods reset the kubelet's restart backoff.
    'all: for number in 1..=options.rounds {
        for fault in &faults {
            if !demo.run_round(*fault, number, &options).await {
                break 'all;
            }
        }
    }
    if let Some(killer) = killer {
        println!("Controllers that were killed meanwhile: {}.", killer.count());
    }
    let writer_result = writers.stop().await;
    if demo.stop.is_cancelled() {
        bail!("interrupted by a signal: no rows were compared, and the faults were reverted");
    }
    // Treat even a timeout as a failure here, because a lost write would go unnoticed if the rows were not compared.
    let verdict = demo.finish(&options).await.unwrap_or_else(|error| Verdict::Failed(format!("{error:#}")));
    Ok(verdict.and(Verdict::of(writer_result)))
}

/// Returns a token that SIGINT or SIGTERM cancels.
fn stop_signals() -> Result<CancellationToken> {
    let stop = CancellationToken::new();
    let (trigger, mut terminate) = (stop.clone(), signal(SignalKind::terminate()).context("listen to SIGTERM")?);
    tokio::spawn(async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
        eprintln!("Interrupted: reverting the faults.");
        trigger.cancel();
    });
    Ok(stop)
}

async fn print_plan(testbed: &Testbed, faults: &[Fault], options: &Options) -> Result<Verdict> {
    let pods = testbed.pods().await?;
    let view = testbed.view(&pods).await?;
    println!("{} of {}, clients at {}:", testbed.cluster, testbed.engine, testbed.service);
    for pod in &pods {
        let member = view.members.iter().find(|member| member.name == pod.name);
        let role = member.map_or_else(|| "no member".into(), |member| format!("{:?}", member.role).to_lowercase());
        println!("  {} on {}: {role}{}", pod.name, pod.node, if pod.ready { "" } else { ", not ready" });
    }
    println!("{} times in this order, with a healthy cluster before each:", options.rounds);
    faults.iter().for_each(|fault| println!("{}", fault.help_line()));
    println!("A run creates, empties and fills the table {TABLE} in the application's database. This dry run changed nothing.");
    Ok(Verdict::Passed)
}

impl Demo {
    async fn start(testbed: Testbed, seed: u64) -> Result<Self> {
        let started = Instant::now();
        let (pods, view) = testbed.wait_healthy(BOOTSTRAP_TIMEOUT, |_| None).await?;
        println!(
            "All {} members of {} are healthy after {:.1} s.",
            testbed.replicas(),
            testbed.cluster,
            started.elapsed().as_secs_f64()
        );
        let targets = Arc::new(testbed.targets(&pods, &view));
        prepare_table(&targets, SERVICE_TIMEOUT).await?;
        clear_table(&targets, SERVICE_TIMEOUT).await?;
        let dir = RunDir::create()?;
        let write_log = Arc::new(WriteLog::create(dir.path.join("acknowledgements"))?);
        let mut conditions = RunConditions::detect().with_run(&testbed.settings, Load::light(), seed);
        conditions.server_version = server_version(&targets).await.unwrap_or_default();
        conditions.members = testbed.replicas();
        conditions.isolation = "pods of a Kubernetes, client outside of their nodes, through the ClusterIP".to_owned();
        let report = Report { engine: testbed.engine.to_string(), conditions, ..Report::default() };
        let slice_watch = SliceWatch::start(testbed.kubectl.namespace(), &testbed.cluster, &write_log);
        let probe = ServiceProbe::start(slice_watch.changes(), Arc::clone(&targets), testbed.service, Arc::clone(&write_log));
        let mut demo = Self {
            slice_watch,
            probe,
            stop: stop_signals()?,
            testbed,
            verifier: Verifier::new(&write_log),
            write_log,
            targets,
            report,
            addresses: AddressHistory::default(),
            random: StdRng::seed_from_u64(seed),
            dir,
        };
        demo.record_topology(&pods, &view, 0);
        Ok(demo)
    }

    /// Injects one fault and records the result. Returns whether the cluster is healthy again.
    async fn run_round(&mut self, fault: Fault, number: u32, options: &Options) -> bool {
        let pause = Duration::from_millis(self.random.random_range(1500..3000));
        tokio::time::sleep(pause).await;
        let event = EventReport { kind: fault.to_string(), verdict: "ok".into(), ..EventReport::default() };
        let (testbed, write_log, slice_watch, probe) = (&self.testbed, &*self.write_log, &self.slice_watch, &self.probe);
        let (fault_ns, other_gaps) = (write_log.now_ns(), Vec::new());
        let mut round =
            Round { testbed, write_log, slice_watch, probe, options, stop: &self.stop, fault, event, fault_ns, other_gaps };
        let result = round.run().await;
        let Round { mut event, fault_ns, other_gaps, .. } = round;
        if let Ok((pods, view)) = self.testbed.wait_healthy(Duration::ZERO, |_| None).await {
            self.record_topology(&pods, &view, fault_ns);
        }
        if let Err(error) = &result {
            event.verdict = Verdict::of_error(error).to_string();
            self.report.count_error(error);
            if !self.stop.is_cancelled() {
                self.save_logs().await;
            }
        }
        println!("{number}/{} {}", options.rounds, round_summary(&event, &other_gaps));
        self.report.add(event, result.is_ok());
        self.verifier.count_writes(&mut self.report);
        if let (Some(path), true) = (&options.report, result.is_ok()) {
            // A soak test takes hours, so save the results after every round.
            if let Err(error) = write_json(&Metrics::new(&self.report, &BTreeMap::new()), path) {
                eprintln!("{error:#}");
            }
        }
        result.is_ok()
    }

    /// Saves the containers' latest logs, for debugging a failed round.
    async fn save_logs(&self) {
        let Ok(pods) = self.testbed.pods().await else { return };
        for pod in pods {
            for container in [memory::AGENT_CONTAINER, &self.testbed.container] {
                let args = ["logs", &pod.name, "-c", container, "--tail=2000"];
                // A restarted container also has the log of its previous run.
                let previous = self.testbed.kubectl.run(&[&args[..], &["--previous"]].concat()).await.unwrap_or_default();
                let text = self.testbed.kubectl.run(&args).await.unwrap_or_else(|error| format!("{error:#}\n"));
                let path = self.dir.path.join(format!("{}-{container}.log", pod.name));
                if let Err(error) = std::fs::write(&path, previous + &text) {
                    eprintln!("{} cannot be written: {error}", path.display());
                }
            }
        }
    }

    /// Records the promotions and the members' current addresses.
    fn record_topology(&mut self, pods: &[Pod], view: &ClusterView, since_ns: u64) {
        self.verifier.record_promotions(view, &mut self.report);
        let owner = |pod: &Pod| {
            let member = view.members.iter().find(|member| member.name == pod.name)?;
            let Some(IpAddr::V4(address)) = pod.address else { return None };
            Some((server_id_from_ip(address), member.id.0))
        };
        self.addresses.record(since_ns, pods.iter().filter_map(owner).collect());
    }

    /// Compares every member's rows with the acknowledged writes, and prints the result.
    async fn finish(mut self, options: &Options) -> Result<Verdict> {
        self.verifier.count_writes(&mut self.report);
        let totals = self.write_log.totals();
        println!("\nThe writer has stopped. Comparing {} acknowledged writes with every member.", totals.acked);
        let pods = self.testbed.pods().await?;
        let view = self.testbed.view(&pods).await?;
        self.record_topology(&pods, &view, self.write_log.now_ns());
        let targets = self.testbed.targets(&pods, &view);
        // After a failed round, only the primary is checked, if there is one.
        let round_failed = self.report.timed_out + self.report.failed > 0;
        let members: Vec<u64> = match round_failed {
            false => targets.members.iter().map(|target| target.member).collect(),
            true => view.primary.map(|id| id.0).into_iter().collect(),
        };
        self.verifier
            .compare_rows(&targets, &members, CATCH_UP_TIMEOUT, &mut self.report)
            .await
            .context("compare the members")?;
        let attempts = self.write_log.attempts()?.map(|attempt| attempt.map(|one| self.resolve_member(one)));
        self.verifier.check_single_writer(attempts.collect::<Result<_, _>>()?, &mut self.report);
        if self.report.events.len() <= ROWS_MAX {
            println!("\n{}", events_table(&self.report.events));
        }
        println!("\n{}\n{}", summary_table(&self.report), self.report.summary());
        let memory = memory::agent_usage(&self.testbed, &pods).await.unwrap_or_else(|error| {
            println!("Memory of the agents: unavailable: {error:#}");
            BTreeMap::new()
        });
        let metrics = Metrics::new(&self.report, &memory);
        println!("{}", metrics.summary_lines().join("\n"));
        println!("{} writes of unknown outcome. {}", totals.unknown, self.report.conditions.summary());
        if let Some(path) = &options.report {
            write_json(&metrics, path)?;
            println!("The report is in {}.", path.display());
        }
        // A failed round has already saved the logs.
        if options.keep_logs || (!self.report.passed() && !round_failed) {
            self.save_logs().await;
        }
        self.dir.keep = options.keep_logs || !self.report.passed();
        Ok(self.report.verdict())
    }

    /// Replaces the IP address by which a PostgreSQL server identifies itself with the member ID, which the single-writer check
    /// needs.
    fn resolve_member(&self, mut attempt: Attempt) -> Attempt {
        if let (EngineKind::Postgres, Some(server)) = (self.testbed.engine, &mut attempt.server) {
            server.member = self.addresses.owner(server.member, attempt.sent_ns).unwrap_or(server.member);
        }
        attempt
    }
}

fn round_summary(event: &EventReport, other_gaps: &[(f64, f64)]) -> String {
    let EventReport { kind, member, successor, gap_ms, verdict, .. } = event;
    let transition = if member == successor { format!("{member} stays primary") } else { format!("{member} -> {successor}") };
    let mut longest: Vec<&(f64, f64)> = other_gaps.iter().collect();
    longest.sort_by(|a, b| b.1.total_cmp(&a.1));
    let rest = longest.len().saturating_sub(MAX_OTHER_GAPS);
    longest.truncate(MAX_OTHER_GAPS);
    let mut more: Vec<String> = longest.iter().map(|(at, ms)| format!(" and {ms:.0} ms at +{:.1} s", at / 1000.0)).collect();
    more.extend((rest > 0).then(|| format!(" and {rest} shorter times")));
    let recovery = event.healthy_again_ms.map_or_else(|| "never".to_owned(), |ms| format!("{:.1} s", ms / 1000.0));
    format!(
        "{kind:<15} {transition}; no write acknowledged for {gap_ms:.0} ms{}; healthy after {recovery}; {verdict}",
        more.concat()
    )
}

impl RunDir {
    fn create() -> Result<Self> {
        let parent = std::env::var_os("REGENT_LOG_DIR").map_or_else(std::env::temp_dir, Into::into);
        let path = parent.join(format!("regent-kube-demo-{}", std::process::id()));
        std::fs::create_dir_all(&path).with_context(|| format!("create the folder {}", path.display()))?;
        Ok(Self { path, keep: true })
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        if self.keep {
            eprintln!("The record of all writes, and the containers' logs, are kept in {}.", self.path.display());
        } else if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("{} could not be removed: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_summary_shows_successor_and_every_gap() {
        let event = EventReport {
            kind: "force-delete".into(),
            member: "demo-0".into(),
            successor: "demo-1".into(),
            gap_ms: 120.4,
            healthy_again_ms: Some(4200.0),
            verdict: "ok".into(),
            ..EventReport::default()
        };
        let summary = round_summary(&event, &[(2000.0, 100.0)]);
        assert!(
            summary.contains("demo-0 -> demo-1; no write acknowledged for 120 ms and 100 ms at +2.0 s; healthy after 4.2 s; ok"),
            "{summary}"
        );
    }
}
