//! A cluster with its record, and what was judged so far.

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
use super::{Fault, Options, crowd};
use crate::checker::{Appointments, Oracle, largest_gap};
use crate::cluster::{Cluster, Isolation, Profile, member_of};
use crate::ensure_in_time;
use crate::record::Record;
use crate::report::{Conditions, EventReport, Report};
use crate::verdict::worst;
use crate::workload::{
    CLIENTS, FIRST_TABLE, Load, Observer, Session, Targets, Workload, check_after_timeout, prepare_table, verify,
};

/// For all members to stream again after anything.
const HEALTHY: Duration = Duration::from_secs(60);
/// For a cluster to come up.
const CREATED: Duration = Duration::from_secs(300);
/// For replicas to apply what they received.
const APPLIED: Duration = Duration::from_secs(120);
/// For each router to let clients in, once all members are healthy.
const ROUTED: Duration = Duration::from_secs(10);
/// Between two attempts to use a router.
const AGAIN: Duration = Duration::from_millis(50);

/// What a cluster is to be like.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Its servers.
    pub engine: EngineKind,
    /// Lease and what follows from it.
    pub profile: Profile,
    /// What commits wait for.
    pub durability: Durability,
    /// Whether each member has a network of its own, that can be cut. Needs root.
    pub namespaces: bool,
    /// Whether each member has a disk of its own and can lose power, and replicas acknowledge from memory.
    pub power: bool,
    /// How many clients write without pause, beside the one that measures.
    pub clients: u32,
    /// For so long before the fault.
    pub at_work: Duration,
    /// Their rows in a second, at most; 0 for no limit.
    pub rate: u32,
    /// See [`regent_core::Settings::max_backlog_ms`].
    pub max_backlog_ms: u64,
    /// Whether logs and data are kept.
    pub keep: bool,
}

/// What is known of a fault that was played, however it ended.
#[derive(Default)]
struct Played {
    event: EventReport,
    /// Whether the gap says something about failover.
    counts: bool,
    problems: Vec<String>,
}

/// The cluster of a suite.
pub struct Stage {
    shape: Shape,
    cluster: Cluster,
    targets: Arc<Targets>,
    record: Arc<Record>,
    observer: Option<Observer>,
    seed: u64,
    appointments: Appointments,
    /// Ids up to here were found on all members.
    verified: u64,
}

// === impl Shape ===

impl Shape {
    pub(super) fn of(options: &Options, fault: &Fault) -> Self {
        Self {
            engine: options.engine,
            profile: options.profile,
            durability: fault.durability,
            namespaces: rustix::process::geteuid().is_root(),
            power: fault.power,
            clients: options.clients,
            at_work: Duration::from_secs(options.at_work),
            rate: options.rate,
            max_backlog_ms: options.max_backlog_ms,
            keep: options.keep,
        }
    }
}

// === impl Played ===

impl Played {
    /// Enters the event into the report, however it ended; an error if anything was wrong.
    fn enter(self, name: &str, ended: Result<()>, report: &mut Report) -> Result<()> {
        let Self { mut event, counts, mut problems } = self;
        report.failed += u64::from(!problems.is_empty());
        if let Err(error) = ended {
            report.count_error(&error);
            problems.push(format!("{error:#}"));
        }
        name.clone_into(&mut event.kind);
        event.verdict = if problems.is_empty() { "ok".to_owned() } else { problems.join("; ") };
        event.verdict.truncate(event.verdict.char_indices().nth(300).map_or(event.verdict.len(), |(at, _)| at));
        report.add(event, counts);
        ensure!(problems.is_empty(), "{name}: {}", problems.join("; "));
        Ok(())
    }
}

// === impl Stage ===

impl Stage {
    /// Starts a cluster and waits until it is healthy.
    ///
    /// # Errors
    /// What kept it from it.
    pub async fn build(shape: Shape, seed: u64) -> Result<Self> {
        let isolation = if shape.namespaces { Isolation::Namespaces } else { Isolation::Loopback };
        let builder = Cluster::builder(shape.engine).profile(shape.profile).durability(shape.durability);
        let builder = match shape.power {
            true => builder.disks(true).settings(|settings| settings.acknowledge = Acknowledge::Memory),
            false => builder,
        };
        let builder = builder.settings(|settings| settings.max_backlog_ms = shape.max_backlog_ms);
        let cluster = builder.isolation(isolation).keep(shape.keep).start().await?;
        if let Err(error) = cluster.wait_healthy(CREATED).await {
            eprintln!("{}", cluster.tails(30));
            return Err(error);
        }
        let targets = Arc::new(Targets::of(&cluster)?);
        let record = Arc::new(Record::create(cluster.base().join("ack-record"))?);
        prepare_table(&targets, FIRST_TABLE).await?;
        let observer = Some(Observer::start(&targets, &record));
        Ok(Self { shape, cluster, targets, record, observer, seed, appointments: Appointments::default(), verified: 0 })
    }

    /// What it was built as.
    #[must_use]
    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    /// The cluster.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Its ack record.
    #[must_use]
    pub fn record(&self) -> &Arc<Record> {
        &self.record
    }

    /// Its clients' point of view.
    #[must_use]
    pub fn targets(&self) -> &Arc<Targets> {
        &self.targets
    }

    /// The measuring writer with all others.
    fn load(&self) -> Load {
        Load { writers: Load::light().writers + self.shape.clients, ..Load::light() }
    }

    /// On what the figures rest.
    pub async fn conditions(&self) -> Conditions {
        let mut conditions = Conditions::here().with(self.cluster.settings(), self.load(), self.seed);
        conditions.members = self.cluster.members().len();
        conditions.isolation = if self.shape.namespaces { "network namespaces" } else { "one loopback" }.to_owned();
        conditions.server = crate::workload::server_version(&self.targets).await.unwrap_or_default();
        conditions
    }

    /// Plays one fault and judges. Its event is in the report however it ended: what is in no report would pass.
    ///
    /// # Errors
    /// What was not as it must be.
    pub async fn play(&mut self, fault: &Fault, report: &mut Report) -> Result<()> {
        let mut played = Played::default();
        let ended = self.carry_out(fault, &mut played, report).await;
        played.enter(fault.name, ended, report)
    }

    /// One fault under load until all is well again. An error: it got stuck, or could not be judged.
    async fn carry_out(&mut self, fault: &Fault, played: &mut Played, report: &mut Report) -> Result<()> {
        let before = self.cluster.wait_healthy(HEALTHY).await.context("wait for a healthy cluster before the fault")?;
        played.problems.extend(self.learn(&before, report));
        let (began_ns, acked) = (self.record.now_ns(), self.record.totals().acked);
        let workload = Workload::start(&self.targets, &self.record, Load::light().among(self.shape.clients))?;
        let mut rng = rng_for(self.seed, fault, report);
        let mut round = Round::new(fault.name, &self.cluster, &self.targets, &self.record, &mut rng, before.clone());
        let mut came_ns = None;
        let outcome = async {
            round.warm_up().await?;
            if self.shape.clients > 0 {
                came_ns = Some(self.record.now_ns());
                round.load(Load::clients(self.shape.clients).at_most(self.shape.rate).among(self.shape.clients))?;
                sleep(self.shape.at_work).await;
                round.at = Instant::now();
            }
            (fault.run)(&mut round).await?;
            let after = self.cluster.wait_healthy(HEALTHY).await.context("wait until all members are healthy again")?;
            round.event.healthy_again_ms = Some(round.at.elapsed().as_secs_f64() * 1000.0);
            round.writes_go_on(Duration::from_secs(10)).await?;
            anyhow::Ok(after)
        };
        let outcome = outcome.await;
        let (event, counts, fault_ns, load) = round.finish();
        (played.event, played.counts) = (event, counts);
        let stopped = match load {
            Some(more) => more.stop().await.and(workload.stop().await),
            None => workload.stop().await,
        };
        let now_ns = self.record.now_ns();
        played.event.acknowledged = Some(self.record.totals().acked - acked);
        let mut acks = self.record.acks_since(began_ns);
        played.event.phases_ms.extend(crowd::waits(&acks, came_ns, fault_ns, now_ns));
        acks.retain(|ack| ack.writer < CLIENTS);
        played.event.gap_ms = largest_gap(&acks, fault_ns, now_ns).ms(now_ns);
        let outcome = outcome.and_then(|after| stopped.map(|()| after));
        // The oracle needs no healthy cluster, but all who were appointed before the last write.
        let last = self.cluster.view().await;
        for view in outcome.iter().chain(&last) {
            played.problems.extend(self.learn(view, report));
        }
        played.problems.extend(self.one_writer(&before, began_ns, report)?);
        let after = check_after_timeout(outcome, &self.cluster, &self.record).await?;
        describe(&mut played.event, &before, &after);
        played.problems.extend(self.same_rows(&after, &before, &mut played.event, report).await?);
        played.problems.extend(differences(&after));
        self.routers_lead_to_the_primary().await
    }

    /// Ends the cluster, after all of its rows were compared once more.
    ///
    /// # Errors
    /// What could not be cleaned up.
    pub async fn end(mut self, report: &mut Report) -> Result<()> {
        if let Some(observer) = self.observer.take() {
            for both in observer.stop().await {
                report.both_writable_ms = report.both_writable_ms.max((both.to_ns - both.from_ns) as f64 / 1e6);
            }
        }
        report.acknowledged += self.record.totals().acked;
        let compared = self.compare_all(report).await;
        if compared.is_err() {
            self.cluster.keep_files();
        }
        worst(compared, self.cluster.shut_down().await)
    }

    /// Compares all rows of the run, not only those of the last round. A cluster that is not healthy was reported before.
    async fn compare_all(&self, report: &mut Report) -> Result<()> {
        if self.shape.durability == Durability::Async || self.cluster.wait_healthy(Duration::from_secs(5)).await.is_err() {
            return Ok(());
        }
        let members: Vec<u64> = self.cluster.databases().map(|member| member.id.0).collect();
        let verified = verify(&self.targets, &self.record, &members, 0, APPLIED).await?;
        report.lost = report.lost.max(verified.iter().map(|one| one.presence.lost).max().unwrap_or_default());
        let wrong = verified.iter().find(|one| one.differs || one.presence.lost + one.presence.phantom > 0);
        wrong.map_or(Ok(()), |wrong| bail!("rows of earlier rounds are gone or changed: {wrong:?}"))
    }

    /// Views and logs, for a failure.
    pub async fn story(&self) -> String {
        let mut story = format!("files: {}\n", self.cluster.base().display());
        for member in self.cluster.members() {
            let view = self.cluster.view_of(member.id).await;
            let view = view.map_or_else(|error| format!("{error:#}"), |view| serde_json::to_string(&view).unwrap_or_default());
            story.push_str(&format!("{} sees: {view}\n", member.name));
        }
        story + &self.cluster.tails(40)
    }

    /// Compares what all members hold with what clients were told.
    async fn same_rows(
        &mut self,
        after: &ClusterView,
        before: &ClusterView,
        event: &mut EventReport,
        report: &mut Report,
    ) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        let primary = after.primary.context("a healthy cluster has a primary")?;
        let mut members = vec![primary.0];
        members.extend(self.cluster.databases().map(|member| member.id.0).filter(|id| *id != primary.0));
        let verified = verify(&self.targets, &self.record, &members, self.verified, APPLIED).await?;
        let lost = verified.iter().map(|one| one.presence.lost).max().unwrap_or_default();
        let phantom = verified.iter().map(|one| one.presence.phantom + one.presence.duplicate).max().unwrap_or_default();
        event.lost = Some(lost);
        let allowed = self.shape.durability == Durability::Async && lost <= reported_loss(before, after);
        if lost > 0 && !allowed {
            report.lost += lost;
            problems.push(format!("{lost} acknowledged writes lost: {:?}", verified));
        }
        if phantom > 0 {
            report.phantom += phantom;
            problems.push(format!("{phantom} rows that must not be there: {verified:?}"));
        }
        if let Some(other) = verified.iter().find(|one| one.differs) {
            let (held, primarys) = (&other.presence, &verified[0].presence);
            problems.push(format!("m{} holds other rows than the primary: {held:?}, the primary: {primarys:?}", other.member));
        }
        self.verified = self.record.newest_id();
        Ok(problems)
    }

    /// Writers take the next router upon any error, so they do not notice one that lets nobody in.
    async fn routers_lead_to_the_primary(&self) -> Result<()> {
        let until = Instant::now() + ROUTED;
        for target in &self.targets.members {
            while let Err(error) = self.led_to_the_primary(target.router).await {
                ensure_in_time!(
                    Instant::now() < until,
                    "the router of m{} does not lead to the primary: {error:#}",
                    target.member
                );
                sleep(AGAIN).await;
            }
        }
        Ok(())
    }

    async fn led_to_the_primary(&self, router: SocketAddr) -> Result<()> {
        let primary = self.cluster.view().await?.primary;
        let server = Session::open(&self.targets, router, ROUTED).await?.identify(&self.targets, router, ROUTED).await?;
        ensure!(Some(MemberId(server.member)) == primary, "it leads to m{}", server.member);
        Ok(())
    }

    /// The single-writer oracle over the attempts of this round.
    fn one_writer(&self, before: &ClusterView, began_ns: u64, report: &mut Report) -> Result<Vec<String>> {
        let mut attempts = Vec::new();
        for attempt in self.record.attempts()? {
            let attempt = attempt?;
            if attempt.sent_ns >= began_ns {
                attempts.push(attempt);
            }
        }
        let oracle = Oracle::judge(&self.appointments.since(before.epoch.0), attempts);
        report.double_writers += oracle.double_writers();
        Ok(oracle.conflicts().iter().map(|conflict| format!("{}: {conflict:?}", conflict.what)).take(2).collect())
    }

    /// Notes who was appointed when, and finds epochs that had two members.
    fn learn(&mut self, view: &ClusterView, report: &mut Report) -> Vec<String> {
        let mut problems = Vec::new();
        for entry in &view.history {
            if !self.appointments.add(entry.epoch.0, entry.member.0) {
                report.double_writers += 1;
                problems.push(format!("{} names two members: {:?}", entry.epoch, view.history));
            }
        }
        problems
    }
}

/// Each round has its own generator, so a fault that is rerun alone draws the same numbers as in the whole suite.
fn rng_for(seed: u64, fault: &Fault, report: &Report) -> StdRng {
    let repetition = report.events.iter().filter(|event| event.kind == fault.name).count();
    let mut hasher = DefaultHasher::new();
    (seed, fault.name, repetition).hash(&mut hasher);
    StdRng::seed_from_u64(hasher.finish())
}

/// Fills in what the cluster itself says of the event.
fn describe(event: &mut EventReport, before: &ClusterView, after: &ClusterView) {
    event.successor = after.primary.map(|id| id.to_string()).unwrap_or_default();
    if let Some(entry) = after.history.iter().rev().find(|entry| entry.epoch > before.epoch) {
        event.phases_ms.extend(entry.phases_ms.clone());
    }
    if let Some(member) = before.primary.and_then(|id| member_of(after, id)) {
        event.rejoin = member.rejoin.clone();
    }
}

/// What Regent itself says of replicas with other rows than the primary: the record has just found them equal, so it is wrong there, or
/// it has found what the record cannot see.
fn differences(view: &ClusterView) -> Vec<String> {
    let told = |member: &regent_core::view::MemberView| {
        let verify = member.verify.as_ref()?;
        (!verify.differences.is_empty()).then(|| format!("{} says that its data differ: {:?}", member.name, verify.differences))
    };
    view.members.iter().filter_map(told).collect()
}

/// What the cluster says that it lost since `before`, in transactions (bytes of a PostgreSQL cluster are more than that).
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
    fn a_round_times_out_only_if_nothing_else_was_wrong() {
        let verdict = |problems: &[&str], ended| {
            let played = Played { problems: problems.iter().map(ToString::to_string).collect(), ..Played::default() };
            let mut report = Report::default();
            assert!(played.enter("server killed", ended, &mut report).is_err());
            report.verdict()
        };
        let late = || Err(Timeout("no primary".into()).into());
        assert!(matches!(verdict(&[], late()), Verdict::TimedOut(_)));
        assert!(matches!(verdict(&["m2 holds other rows"], late()), Verdict::Failed(_)));
        assert!(matches!(verdict(&["m2 says that its data differ"], Ok(())), Verdict::Failed(_)));
        assert!(matches!(verdict(&[], Err(anyhow!("m1 acknowledged a write without a quorum"))), Verdict::Failed(_)));
    }

    #[test]
    fn a_fault_draws_the_same_numbers_whatever_ran_before() {
        let mut report = Report::default();
        report.add(EventReport { kind: FAULTS[0].name.into(), ..EventReport::default() }, true);
        assert_eq!(rng_for(7, &FAULTS[1], &report), rng_for(7, &FAULTS[1], &Report::default()));
        assert_ne!(rng_for(7, &FAULTS[0], &report), rng_for(7, &FAULTS[0], &Report::default()));
    }

    #[test]
    fn a_fault_that_could_not_be_judged_is_in_the_report_and_fails_it() {
        let mut report = Report::default();
        let ended = Played::default().enter("server killed", Err(anyhow!("m2 cannot be read")), &mut report);
        assert!(ended.is_err() && !report.passed());
        let event = report.events.first().expect("its event");
        assert_eq!((event.kind.as_str(), event.verdict.as_str()), ("server killed", "m2 cannot be read"));
    }
}
