//! The suite's cluster, its record of acknowledged writes, and the checks after each fault.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use regent_core::settings::{Acknowledge, Durability};
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId};
use tokio::time::sleep;

use super::round::Round;
use super::{Fault, Options, client_waits};
use crate::checker::{Oracle, Promotions, largest_gap};
use crate::cluster::{Cluster, Isolation, Profile, find_member};
use crate::ensure_in_time;
use crate::record::WriteLog;
use crate::report::{EventReport, Report, RunConditions};
use crate::verdict::worst_result;
use crate::workload::{
    FIRST_CLIENT_ID, Load, Observer, Session, TABLE_TIMEOUT, Targets, Values, Workload, check_after_timeout, prepare_table,
    verify,
};

/// Time for all members to replicate again after a fault.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(300);
const APPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for each router to accept clients once all members are healthy.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The configuration of a test cluster and its load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestbedSpec {
    pub engine: EngineKind,
    /// The lease and derived timeouts.
    pub profile: Profile,
    pub durability: Durability,
    /// Whether each member has its own network namespace, which allows partitions. Needs root.
    pub namespaces: bool,
    /// Whether each member has its own disk and can lose power. Replicas then acknowledge transactions before syncing them to
    /// disk.
    pub power_cuts: bool,
    /// Number of clients that write continuously, in addition to the one writer that measures downtime.
    pub clients: u32,
    /// How long those clients write before the fault.
    pub warm_up: Duration,
    /// Maximum rows per second of those clients. 0 means unlimited.
    pub max_rate: u32,
    /// See [`regent_core::Settings::max_backlog_ms`]. `None` leaves the default of a new cluster.
    pub max_backlog_ms: Option<u64>,
    /// Whether logs and data are kept.
    pub keep_files: bool,
}

/// The findings of one fault, even if it ended with an error.
#[derive(Default)]
struct FaultRun {
    event: EventReport,
    /// Whether the write gap (time without an acknowledged write) enters the failover statistics.
    gap_in_stats: bool,
    problems: Vec<String>,
}

/// The cluster of a suite.
pub struct Testbed {
    spec: TestbedSpec,
    cluster: Cluster,
    targets: Arc<Targets>,
    write_log: Arc<WriteLog>,
    observer: Option<Observer>,
    seed: u64,
    promotions: Promotions,
    /// Row IDs up to this one were found on all members.
    last_verified_id: u64,
    /// `None` in benchmarks, which measure without the extra writer.
    values: Option<Values>,
}

impl TestbedSpec {
    pub(super) fn for_fault(options: &Options, fault: &Fault) -> Self {
        Self {
            engine: options.engine,
            profile: options.profile,
            durability: fault.durability,
            namespaces: rustix::process::geteuid().is_root(),
            power_cuts: fault.cuts_power,
            clients: options.clients,
            warm_up: Duration::from_secs(options.at_work),
            max_rate: options.rate,
            max_backlog_ms: options.max_backlog_ms,
            keep_files: options.keep,
        }
    }
}

impl FaultRun {
    /// Always adds the event to the report. Returns an error if there was any problem.
    fn add_to_report(self, name: &str, result: Result<()>, report: &mut Report) -> Result<()> {
        let Self { mut event, gap_in_stats, mut problems } = self;
        report.failed += u64::from(!problems.is_empty());
        if let Err(error) = result {
            report.count_error(&error);
            problems.push(format!("{error:#}"));
        }
        name.clone_into(&mut event.kind);
        event.verdict = if problems.is_empty() { "ok".to_owned() } else { problems.join("; ") };
        event.verdict.truncate(event.verdict.char_indices().nth(300).map_or(event.verdict.len(), |(at, _)| at));
        report.add(event, gap_in_stats);
        ensure!(problems.is_empty(), "{name}: {}", problems.join("; "));
        Ok(())
    }
}

impl Testbed {
    /// Starts a cluster and waits until it is healthy.
    pub async fn build(spec: TestbedSpec, seed: u64) -> Result<Self> {
        let isolation = if spec.namespaces { Isolation::Namespaces } else { Isolation::Loopback };
        let builder = Cluster::builder(spec.engine).profile(spec.profile).durability(spec.durability);
        let builder = match spec.power_cuts {
            true => builder.separate_disks(true).settings(|settings| settings.acknowledge = Acknowledge::Memory),
            false => builder,
        };
        let builder = builder.max_backlog_ms(spec.max_backlog_ms);
        let cluster = builder.isolation(isolation).keep_files(spec.keep_files).start().await?;
        if let Err(error) = cluster.wait_healthy(BOOTSTRAP_TIMEOUT).await {
            eprintln!("{}", cluster.log_tails(30));
            return Err(error);
        }
        let targets = Arc::new(Targets::of(&cluster)?);
        let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("ack-record"))?);
        prepare_table(&targets, TABLE_TIMEOUT).await?;
        let observer = Some(Observer::start(&targets, &write_log));
        Ok(Self {
            spec,
            cluster,
            targets,
            write_log,
            observer,
            seed,
            promotions: Promotions::default(),
            last_verified_id: 0,
            values: None,
        })
    }

    /// Adds a writer that shows reordered transactions. An asynchronous cluster may lose writes, so it has no exact values.
    pub(super) fn checking_values(self) -> Self {
        let values = (self.spec.durability != Durability::Async).then(|| Values::new(&self.targets, &self.write_log));
        Self { values, ..self }
    }

    #[must_use]
    pub fn spec(&self) -> &TestbedSpec {
        &self.spec
    }

    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The total load: the writer that measures downtime, plus all additional clients.
    fn load(&self) -> Load {
        Load { writers: Load::light().writers + self.spec.clients, ..Load::light() }
    }

    /// The machine, versions and settings of this run, for the report.
    pub async fn conditions(&self) -> RunConditions {
        let mut conditions = RunConditions::detect().with_run(self.cluster.settings(), self.load(), self.seed);
        conditions.members = self.cluster.members().len();
        conditions.isolation = if self.spec.namespaces { "network namespaces" } else { "one loopback" }.to_owned();
        conditions.server_version = crate::workload::server_version(&self.targets).await.unwrap_or_default();
        conditions
    }

    /// Injects one fault and verifies the outcome. The event is always reported, because a missing event would count as passed.
    pub async fn run_fault(&mut self, fault: &Fault, report: &mut Report) -> Result<()> {
        let mut run = FaultRun::default();
        let result = self.inject_and_verify(fault, &mut run, report).await;
        run.add_to_report(fault.name, result, report)
    }

    /// Runs one fault under load until the cluster is healthy. Fails on a timeout, or if the result could not be verified.
    async fn inject_and_verify(&mut self, fault: &Fault, run: &mut FaultRun, report: &mut Report) -> Result<()> {
        let before = self.cluster.wait_healthy(HEALTH_TIMEOUT).await.context("wait for a healthy cluster before the fault")?;
        run.problems.extend(self.record_promotions(&before, report));
        let updates = match &self.values {
            Some(values) => Some(values.start().await?),
            None => None,
        };
        let (start_ns, acked) = (self.write_log.now_ns(), self.write_log.totals().acked);
        let workload = Workload::start(&self.targets, &self.write_log, Load::light().allow_for_contention(self.spec.clients))?;
        let mut rng = rng_for(self.seed, fault, report);
        let mut round = Round::new(fault.name, &self.cluster, &self.targets, &self.write_log, &mut rng, before.clone());
        let mut connect_ns = None;
        let outcome = async {
            round.warm_up().await?;
            if self.spec.clients > 0 {
                connect_ns = Some(self.write_log.now_ns());
                round.add_load(
                    Load::clients(self.spec.clients).max_rate(self.spec.max_rate).allow_for_contention(self.spec.clients),
                )?;
                sleep(self.spec.warm_up).await;
                round.fault_at = Instant::now();
            }
            (fault.run)(&mut round).await?;
            let after = self.cluster.wait_healthy(HEALTH_TIMEOUT).await.context("wait until all members are healthy again")?;
            round.event.healthy_again_ms = Some(round.fault_at.elapsed().as_secs_f64() * 1000.0);
            round.wait_for_write(Duration::from_secs(10)).await?;
            anyhow::Ok(after)
        };
        let outcome = outcome.await;
        drop(updates);
        let (event, gap_in_stats, fault_ns, load) = round.finish();
        (run.event, run.gap_in_stats) = (event, gap_in_stats);
        let stopped = match load {
            Some(extra) => extra.stop().await.and(workload.stop().await),
            None => workload.stop().await,
        };
        let now_ns = self.write_log.now_ns();
        run.event.acknowledged = Some(self.write_log.totals().acked - acked);
        let mut acks = self.write_log.acks_since(start_ns);
        run.event.phases_ms.extend(client_waits::summarize(&acks, connect_ns, fault_ns, now_ns));
        acks.retain(|ack| ack.writer < FIRST_CLIENT_ID);
        run.event.gap_ms = largest_gap(&acks, fault_ns, now_ns).duration_ms(now_ns);
        let outcome = outcome.and_then(|after| stopped.map(|()| after));
        // Fetch a view even after a failure: the split-brain check needs no healthy cluster, but must know every promotion before
        // the last write.
        let last = self.cluster.view().await;
        for view in outcome.iter().chain(&last) {
            run.problems.extend(self.record_promotions(view, report));
        }
        run.problems.extend(self.check_single_writer(&before, start_ns, report)?);
        let after = check_after_timeout(outcome, &self.cluster, &self.write_log).await?;
        fill_event_details(&mut run.event, &before, &after);
        run.problems.extend(self.check_rows(&after, &before, &mut run.event, report).await?);
        run.problems.extend(reported_data_differences(&after));
        self.check_routers().await
    }

    /// Compares all rows once more and shuts the cluster down.
    pub async fn shut_down(mut self, report: &mut Report) -> Result<()> {
        if let Some(observer) = self.observer.take() {
            for overlap in observer.stop().await {
                report.both_writable_ms = report.both_writable_ms.max((overlap.to_ns - overlap.from_ns) as f64 / 1e6);
            }
        }
        report.acknowledged += self.write_log.totals().acked;
        let compared = self.compare_all(report).await;
        if compared.is_err() {
            self.cluster.keep_files();
        }
        worst_result(compared, self.cluster.shut_down().await)
    }

    /// Compares all rows of the run, not only those of the last round. Skips an unhealthy cluster, whose failure was already
    /// reported.
    async fn compare_all(&self, report: &mut Report) -> Result<()> {
        if self.spec.durability == Durability::Async || self.cluster.wait_healthy(Duration::from_secs(5)).await.is_err() {
            return Ok(());
        }
        let members: Vec<u64> = self.cluster.database_members().map(|member| member.id.0).collect();
        let verified = verify(&self.targets, &self.write_log, &members, 0, APPLY_TIMEOUT).await?;
        report.lost = report.lost.max(verified.iter().map(|one| one.presence.lost).max().unwrap_or_default());
        let wrong = verified.iter().find(|one| one.differs || one.presence.lost + one.presence.phantom > 0);
        wrong.map_or(Ok(()), |wrong| bail!("rows of earlier rounds are gone or changed: {wrong:?}"))
    }

    /// Each member's cluster view and log tail, to diagnose a failure.
    pub async fn diagnostics(&self) -> String {
        let mut text = format!("files: {}\n", self.cluster.base_dir().display());
        for member in self.cluster.members() {
            let view = self.cluster.view_of(member.id).await;
            let view = view.map_or_else(|error| format!("{error:#}"), |view| serde_json::to_string(&view).unwrap_or_default());
            text.push_str(&format!("{} sees: {view}\n", member.name));
        }
        text + &self.cluster.log_tails(40)
    }

    /// Compares the rows of all members with the acknowledged writes.
    async fn check_rows(
        &mut self,
        after: &ClusterView,
        before: &ClusterView,
        event: &mut EventReport,
        report: &mut Report,
    ) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        let primary = after.primary.context("a healthy cluster has a primary")?;
        let mut members = vec![primary.0];
        members.extend(self.cluster.database_members().map(|member| member.id.0).filter(|id| *id != primary.0));
        let verified = verify(&self.targets, &self.write_log, &members, self.last_verified_id, APPLY_TIMEOUT).await?;
        let lost = verified.iter().map(|one| one.presence.lost).max().unwrap_or_default();
        let phantom = verified.iter().map(|one| one.presence.phantom + one.presence.duplicate).max().unwrap_or_default();
        event.lost = Some(lost);
        let allowed = self.spec.durability == Durability::Async && lost <= reported_loss(before, after);
        if lost > 0 && !allowed {
            report.lost += lost;
            problems.push(format!("{lost} acknowledged writes lost: {:?}", verified));
        }
        if phantom > 0 {
            report.phantom += phantom;
            problems.push(format!("{phantom} rows that must not be there: {verified:?}"));
        }
        if let Some(other) = verified.iter().find(|one| one.differs) {
            let (actual, expected) = (&other.presence, &verified[0].presence);
            problems.push(format!("m{} holds other rows than the primary: {actual:?}, the primary: {expected:?}", other.member));
        }
        if let Some(values) = &self.values {
            problems.extend(values.check(&members, u64::MAX).await.err().map(|error| format!("{error:#}")));
        }
        self.last_verified_id = self.write_log.newest_id();
        Ok(problems)
    }

    /// Checks that every router reaches the primary. Writers would not notice a broken router, because they try the next one
    /// after any error.
    async fn check_routers(&self) -> Result<()> {
        let deadline = Instant::now() + ROUTER_TIMEOUT;
        for target in &self.targets.members {
            while let Err(error) = self.check_router(target.router).await {
                ensure_in_time!(
                    Instant::now() < deadline,
                    "the router of m{} does not lead to the primary: {error:#}",
                    target.member
                );
                sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    async fn check_router(&self, router: SocketAddr) -> Result<()> {
        let primary = self.cluster.view().await?.primary;
        let server =
            Session::open(&self.targets, router, ROUTER_TIMEOUT).await?.identify(&self.targets, router, ROUTER_TIMEOUT).await?;
        ensure!(Some(MemberId(server.member)) == primary, "it leads to m{}", server.member);
        Ok(())
    }

    /// Checks this round's writes for split brain: two servers that acknowledged writes at the same time.
    fn check_single_writer(&self, before: &ClusterView, start_ns: u64, report: &mut Report) -> Result<Vec<String>> {
        let mut attempts = Vec::new();
        for attempt in self.write_log.attempts()? {
            let attempt = attempt?;
            if attempt.sent_ns >= start_ns {
                attempts.push(attempt);
            }
        }
        let oracle = Oracle::check(&self.promotions.since(before.epoch.0), attempts);
        report.double_writers += oracle.double_writers();
        Ok(oracle.conflicts().iter().map(|conflict| format!("{}: {conflict:?}", conflict.reason)).take(2).collect())
    }

    /// Records the view's promotions, and reports each epoch that had two primaries.
    fn record_promotions(&mut self, view: &ClusterView, report: &mut Report) -> Vec<String> {
        let mut problems = Vec::new();
        for entry in &view.history {
            if !self.promotions.add(entry.epoch.0, entry.member.0) {
                report.double_writers += 1;
                problems.push(format!("{} names two members: {:?}", entry.epoch, view.history));
            }
        }
        problems
    }
}

/// Creates a random generator for one round, so that a fault that is rerun alone draws the same numbers as in the whole suite.
fn rng_for(seed: u64, fault: &Fault, report: &Report) -> StdRng {
    let repetition = report.events.iter().filter(|event| event.kind == fault.name).count();
    let mut hasher = DefaultHasher::new();
    (seed, fault.name, repetition).hash(&mut hasher);
    StdRng::seed_from_u64(hasher.finish())
}

/// Copies the new primary, the promotion phases and the rejoin method from the cluster's status.
fn fill_event_details(event: &mut EventReport, before: &ClusterView, after: &ClusterView) {
    event.successor = after.primary.map(|id| id.to_string()).unwrap_or_default();
    if let Some(entry) = after.history.iter().rev().find(|entry| entry.epoch > before.epoch) {
        event.phases_ms.extend(entry.phases_ms.clone());
    }
    if let Some(member) = before.primary.and_then(|id| find_member(after, id)) {
        event.rejoin_method = member.rejoin.clone();
    }
}

/// Replicas that Regent reports as differing from the primary. The harness has just found them equal, so each is a false alarm or
/// a difference that the harness cannot see.
fn reported_data_differences(view: &ClusterView) -> Vec<String> {
    let problem = |member: &regent_core::view::MemberView| {
        let verify = member.verify.as_ref()?;
        (!verify.differences.is_empty()).then(|| format!("{} says that its data differ: {:?}", member.name, verify.differences))
    };
    view.members.iter().filter_map(problem).collect()
}

/// The data loss that the cluster reports since `before`, in transactions. For PostgreSQL it is in bytes of WAL, which is an
/// upper bound on the number of lost writes.
fn reported_loss(before: &ClusterView, after: &ClusterView) -> u64 {
    after.history.iter().filter(|entry| entry.epoch > before.epoch).map(|entry| entry.lost).sum()
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::suite::FAULTS;
    use crate::verdict::{Timeout, Verdict};

    #[test]
    fn round_with_a_timeout_and_another_problem_counts_as_failed() {
        let verdict = |problems: &[&str], result| {
            let run = FaultRun { problems: problems.iter().map(ToString::to_string).collect(), ..FaultRun::default() };
            let mut report = Report::default();
            assert!(run.add_to_report("server killed", result, &mut report).is_err());
            report.verdict()
        };
        let timed_out = || Err(Timeout("no primary".into()).into());
        assert!(matches!(verdict(&[], timed_out()), Verdict::TimedOut(_)));
        assert!(matches!(verdict(&["m2 holds other rows"], timed_out()), Verdict::Failed(_)));
        assert!(matches!(verdict(&["m2 says that its data differ"], Ok(())), Verdict::Failed(_)));
        assert!(matches!(verdict(&[], Err(anyhow!("m1 acknowledged a write without a quorum"))), Verdict::Failed(_)));
    }

    #[test]
    fn fault_rng_is_independent_of_other_faults() {
        let mut report = Report::default();
        report.add(EventReport { kind: FAULTS[0].name.into(), ..EventReport::default() }, true);
        assert_eq!(rng_for(7, &FAULTS[1], &report), rng_for(7, &FAULTS[1], &Report::default()));
        assert_ne!(rng_for(7, &FAULTS[0], &report), rng_for(7, &FAULTS[0], &Report::default()));
    }

    #[test]
    fn unverifiable_fault_is_reported_and_fails_the_run() {
        let mut report = Report::default();
        let result = FaultRun::default().add_to_report("server killed", Err(anyhow!("m2 cannot be read")), &mut report);
        assert!(result.is_err() && !report.passed());
        let event = report.events.first().expect("the fault is reported");
        assert_eq!((event.kind.as_str(), event.verdict.as_str()), ("server killed", "m2 cannot be read"));
    }
}
