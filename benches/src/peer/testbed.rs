//! Injects faults into another HA product (the "peer") under load, with the same split-brain and data loss checks as for Regent.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use regent_chaos::checker::{Oracle, Promotions, largest_gap};
use regent_chaos::record::WriteLog;
use regent_chaos::report::{EventReport, Report, RunConditions};
use regent_chaos::workload::{Load, TABLE_TIMEOUT, Targets, Workload, prepare_table, server_version, verify};
use tokio::time::sleep;

use crate::Options;

/// Long enough for a reclone.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for another member to acknowledge a write.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(90);
const APPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// A killed member stays down at least this long, as in Regent's own benchmark.
const DOWNTIME: Duration = Duration::from_secs(4);
/// Maximum random delay of a fault, so that it is not synchronized with the peer's one-second loop.
const JITTER_MS: u64 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A running cluster of the compared HA product.
pub(super) trait Product {
    /// The servers that the writer connects to.
    fn targets(&self) -> &Arc<Targets>;
    /// Directory of its files.
    fn base_dir(&self) -> &Path;
    /// Succeeds once all members are healthy. Otherwise the error says what is missing.
    async fn health(&self) -> Result<Health>;
    /// Sends SIGKILL to all processes of a server. Returns the time just before the first signal.
    fn kill_server(&mut self, member: u64) -> Result<Instant>;
    /// Sends SIGKILL to a server and its manager. Both stay down.
    fn kill_member(&mut self, member: u64) -> Result<Instant>;
    /// Starts a killed member again.
    fn start_member(&mut self, member: u64) -> Result<()>;
    /// A planned change of primary.
    async fn switch_over(&self, from: u64, to: u64) -> Result<()>;
    /// The name and PID of each process other than the database servers.
    fn processes(&self) -> Vec<(String, i32)>;
    /// The last lines of all logs.
    fn log_tails(&self) -> String;
}

/// The state of a healthy cluster.
pub(super) struct Health {
    pub(super) primary: u64,
    /// All known promotions, as (term, member).
    pub(super) promotions: Vec<(u64, u64)>,
}

/// A peer's cluster with its record of acknowledged writes.
pub(super) struct PeerTestbed<P> {
    product: P,
    write_log: Arc<WriteLog>,
    promotions: Promotions,
    rng: StdRng,
    rounds: u32,
    /// Row IDs up to this one have been checked on all members.
    last_verified_id: u64,
}

/// A fault or switchover that replaces the primary.
#[derive(Clone, Copy)]
enum Event {
    KillServer,
    KillMember,
    Switchover,
}

const EVENTS: [Event; 3] = [Event::KillServer, Event::KillMember, Event::Switchover];

impl Event {
    /// The same names as in Regent's own results.
    fn name(self) -> &'static str {
        match self {
            Self::KillServer => "server killed",
            Self::KillMember => "agent and server killed",
            Self::Switchover => "switchover",
        }
    }
}

impl<P: Product> PeerTestbed<P> {
    /// Waits until the cluster is healthy, and creates the writer's table.
    pub(super) async fn build(product: P, options: &Options, report: &mut Report) -> Result<Self> {
        let write_log = Arc::new(WriteLog::create(product.base_dir().join("ack-record"))?);
        let rounds = options.peer_rounds.unwrap_or_else(|| options.rounds.min(10));
        let rng = StdRng::seed_from_u64(options.seed);
        let mut testbed = Self { product, write_log, promotions: Promotions::default(), rng, rounds, last_verified_id: 0 };
        let health = testbed.wait_healthy().await?;
        testbed.record_promotions(&health)?;
        prepare_table(testbed.product.targets(), TABLE_TIMEOUT).await?;
        let load = Load::light();
        report.conditions = RunConditions {
            server_version: server_version(testbed.product.targets()).await.unwrap_or_default(),
            durability: "sync".to_owned(),
            members: testbed.product.targets().members.len(),
            isolation: "one loopback".to_owned(),
            writers: load.writers,
            write_interval_ms: load.write_interval.as_secs_f64() * 1000.0,
            seed: options.seed,
            ..RunConditions::detect()
        };
        Ok(testbed)
    }

    pub(super) fn product(&self) -> &P {
        &self.product
    }

    /// Runs the events in rotation and stops at the first failure.
    pub(super) async fn measure(&mut self, report: &mut Report) -> Result<()> {
        let mut result = Ok(());
        'rounds: for round in 1..=self.rounds {
            for event in EVENTS {
                let outcome = Box::pin(self.run_event(event, report)).await;
                if let Some(event) = report.events.last() {
                    println!("{round:>4}  peer: {:<26} {:>8.1} ms  {}", event.kind, event.gap_ms, event.verdict);
                }
                if let Err(error) = outcome {
                    result = Err(error).with_context(|| self.product.log_tails());
                    break 'rounds;
                }
            }
        }
        report.acknowledged = self.write_log.totals().acked;
        result
    }

    /// Runs one event under load until all members are back. It is added to the report even if it fails.
    async fn run_event(&mut self, kind: Event, report: &mut Report) -> Result<()> {
        let before = self.wait_healthy().await?;
        self.record_promotions(&before)?;
        let mut event =
            EventReport { kind: kind.name().to_owned(), member: format!("m{}", before.primary), ..EventReport::default() };
        let start_ns = self.write_log.now_ns();
        let workload = Workload::start(self.product.targets(), &self.write_log, Load::light())?;
        let outcome = self.inject(kind, before.primary, &mut event).await;
        let stopped = workload.stop().await;
        let outcome = outcome.and_then(|ns| stopped.map(|()| ns));
        let mut problems = Vec::new();
        match outcome {
            Ok(fault_ns) => {
                let now_ns = self.write_log.now_ns();
                event.gap_ms = largest_gap(&self.write_log.acks_since(start_ns), fault_ns, now_ns).duration_ms(now_ns);
                problems.extend(self.check_consistency(start_ns, report).await?);
            }
            Err(error) => {
                report.timed_out += 1;
                problems.push(format!("{error:#}"));
            }
        }
        event.verdict = if problems.is_empty() { "ok".to_owned() } else { problems.join("; ") };
        report.add(event, problems.is_empty());
        ensure!(problems.is_empty(), "{}: {}", kind.name(), problems.join("; "));
        Ok(())
    }

    /// Injects the fault and waits until the cluster is healthy. Returns the fault's time in ns since the write log began.
    async fn inject(&mut self, kind: Event, primary: u64, event: &mut EventReport) -> Result<u64> {
        let from = self.write_log.totals().acked;
        self.wait_until("100 acknowledged writes", Duration::from_secs(20), |write_log| write_log.totals().acked >= from + 100)
            .await?;
        sleep(Duration::from_millis(self.rng.random_range(0..JITTER_MS))).await;
        let at = match kind {
            Event::KillServer => self.product.kill_server(primary)?,
            Event::KillMember => self.product.kill_member(primary)?,
            Event::Switchover => {
                let others: Vec<u64> =
                    self.product.targets().members.iter().map(|target| target.member).filter(|id| *id != primary).collect();
                let to = others[self.rng.random_range(0..others.len())];
                let at = Instant::now();
                self.product.switch_over(primary, to).await?;
                at
            }
        };
        let fault_ns = self.write_log.instant_to_ns(at);
        self.wait_until("a write that another member acknowledges", FAILOVER_TIMEOUT, |write_log| {
            write_log.last_ack().is_some_and(|ack| ack.at_ns > fault_ns && ack.member != primary)
        })
        .await?;
        if matches!(kind, Event::KillMember) {
            sleep(DOWNTIME.saturating_sub(at.elapsed())).await;
            self.product.start_member(primary)?;
        }
        let after = self.wait_healthy().await?;
        event.healthy_again_ms = Some(at.elapsed().as_secs_f64() * 1000.0);
        event.successor = format!("m{}", after.primary);
        self.record_promotions(&after)?;
        let now = self.write_log.now_ns();
        self.wait_until("acknowledged writes", Duration::from_secs(10), |write_log| {
            write_log.last_ack().is_some_and(|ack| ack.at_ns > now)
        })
        .await?;
        Ok(fault_ns)
    }

    /// Checks that there was one writer at a time, and that every member has every acknowledged row.
    async fn check_consistency(&mut self, start_ns: u64, report: &mut Report) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        let attempts: Vec<_> = self.write_log.attempts()?.collect::<Result<_, _>>()?;
        let oracle = Oracle::check(&self.promotions, attempts.into_iter().filter(|attempt| attempt.sent_ns >= start_ns));
        report.double_writers += oracle.double_writers();
        problems.extend(oracle.conflicts().iter().take(2).map(|conflict| format!("{}: {conflict:?}", conflict.reason)));
        let targets = Arc::clone(self.product.targets());
        let members: Vec<u64> = targets.members.iter().map(|target| target.member).collect();
        let verified = verify(&targets, &self.write_log, &members, self.last_verified_id, APPLY_TIMEOUT).await?;
        let max_of = |count: fn(&regent_chaos::workload::MemberRows) -> u64| verified.iter().map(count).max().unwrap_or_default();
        let lost = max_of(|one| one.presence.lost);
        let phantom = max_of(|one| one.presence.phantom + one.presence.duplicate);
        report.lost += lost;
        report.phantom += phantom;
        if lost + phantom > 0 || verified.iter().any(|one| one.differs) {
            problems.push(format!("{lost} acknowledged writes lost, {phantom} rows too many: {verified:?}"));
        }
        self.last_verified_id = self.write_log.newest_id();
        Ok(problems)
    }

    async fn wait_healthy(&self) -> Result<Health> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        loop {
            match self.product.health().await {
                Ok(health) => return Ok(health),
                Err(error) if Instant::now() > deadline => {
                    return Err(error.context(format!("the peer's cluster is not healthy after {HEALTH_TIMEOUT:?}")));
                }
                Err(_) => sleep(POLL_INTERVAL * 10).await,
            }
        }
    }

    fn record_promotions(&mut self, health: &Health) -> Result<()> {
        for (term, member) in &health.promotions {
            ensure!(self.promotions.add(*term, *member), "term {term} has two primaries: {:?}", health.promotions);
        }
        Ok(())
    }

    async fn wait_until(&self, what: &str, timeout: Duration, mut done: impl FnMut(&WriteLog) -> bool) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while !done(&self.write_log) {
            ensure!(Instant::now() < deadline, "timed out after {timeout:?} waiting for {what}: {:?}", self.write_log.totals());
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
