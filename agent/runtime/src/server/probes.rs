//! Health probes of the local server. Each runs in its own loop, so a hung probe delays no other.
//!
//! | probe | period | deadline | what it shows |
//! | --- | --- | --- | --- |
//! | status, persistent connection | 200 ms; 500 ms if idle and healthy | 1/3 health budget, at most 1.5 s | liveness, position, stream |
//! | a new connection; a full login every fifth time and after a failure | 1 s | the same | clients can connect |
//! | a small durable write, on a primary | 1 s | the same | the disk works; waits for no replica |
//! | a small durable write by the supervisor | 1 s | the same | the data volume has free space and works, on replicas too |
//! | attached replicas, on a primary | as the status, 25 ms after a promotion | the same | the sync set |
//!
//! A server that is only busy gets longer deadlines ([`super::cpu_saturation`]). Runs of a probe never overlap: the next starts
//! after the previous one ends. Server events wake only the cheap probes, because a new connection costs a handshake that must
//! not delay a change of primary.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::ClusterState;
use regent_core::member::{AttachedReplica, Input, ProbeKind, ServerFacts};
use regent_core::message::Receiver;
use regent_core::pace::IDLE_TICK;
use regent_core::verify::can_reclone;
use regent_core::view::VolumeView;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault, Status};
use regent_node::clock;
use regent_supervisor::protocol::{Rpc, RpcReply};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::data::unreplayable;
use crate::event_loop::Event;
use crate::frontend::conditions::Source;
use crate::shared::Shared;
use crate::tick;

const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// Connection probes without a login between two full logins.
const PINGS_PER_LOGIN: u32 = 4;
/// How often the databases are checked for non-urgent problems that an operator should fix.
const DB_CHECK_PERIOD: Duration = Duration::from_secs(30);
const DB_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The faults that the database check can find. Any other fault means that the check itself failed.
const DB_CHECK_FAULTS: [Fault; 4] = [Fault::Collation, Fault::SettingsFile, Fault::CrashUnsafe, Fault::SystemTables];
/// While the server is down, its volume is probed only in every nth round.
const DISK_PROBE_EVERY_WHILE_DOWN: u32 = 10;
/// The delay before a failed probe is repeated. It is short, because a persistent failure must be detected within the health
/// budget.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const FAST_POLL: Duration = Duration::from_millis(25);
/// With fewer free bytes the disk counts as full. This is a page or two for each of the server's files.
const PRIMARY_MIN_FREE: u64 = 256 << 10;
/// A replica needs space for one more WAL segment of 16 MiB.
const REPLICA_MIN_FREE: u64 = 16 << 20;
/// How long after a promotion the attached replicas are polled at the fast rate.
const FAST_POLL_WINDOW: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct Prober {
    pub(crate) shared: Arc<Shared>,
    pub(crate) engine: Arc<dyn DatabaseEngine>,
    pub(crate) state: watch::Receiver<Arc<ClusterState>>,
}

impl Prober {
    /// Starts all probe loops. They run until the agent exits.
    pub(crate) fn start(self) {
        crate::task::spawn(self.clone().probe_status());
        crate::task::spawn(self.clone().probe_connect_or_write(ProbeKind::Connect));
        crate::task::spawn(self.clone().probe_connect_or_write(ProbeKind::Write));
        crate::task::spawn(self.clone().probe_disk());
        crate::task::spawn(self.clone().check_databases());
        crate::task::spawn(self.clone().purge_logs());
        crate::task::spawn(self.clone().watch_log_readers());
        crate::task::spawn(self.clone().maintain_log_retention());
        crate::task::spawn(self.clone().apply_client_rules());
        crate::task::spawn(self.clone().poll_counters());
        crate::task::spawn(self.clone().reap_dead_clients());
        crate::task::spawn(self.clone().watch_scheduled_events());
        crate::task::spawn(self.clone().watch_saturation());
        crate::task::spawn(self.clone().watch_exhaustion());
        crate::task::spawn(self.clone().throttle_commits());
        crate::task::spawn(self.clone().unblock_commits());
        crate::task::spawn(self.clone().abort_stuck_clones());
        crate::task::spawn(self.clone().restart_paused_replay());
        crate::task::spawn(self.clone().drain());
        crate::task::spawn(self.poll_replicas());
    }

    /// The deadline of a probe, extended while the server is saturated.
    pub(crate) fn deadline(&self) -> Duration {
        self.shared.saturation.deadline(self.base_deadline())
    }

    /// The deadline of a probe whose last attempt may have `timed_out`. A server that is only slow passes the long second attempt
    /// before its health budget ends.
    fn retry_deadline(&self, usual: Duration, timed_out: bool) -> Duration {
        if timed_out { usual.max(Duration::from_millis(self.state.borrow().settings.health_budget_ms)) } else { usual }
    }

    pub(crate) fn base_deadline(&self) -> Duration {
        self.state.borrow().settings.probe_timeout()
    }

    /// See [`Shared::may_poll_server`].
    fn is_suspended(&self) -> bool {
        self.shared.suspended.load(Ordering::Relaxed)
    }

    /// Waits until the next poll is due or a server event occurs, but at most for `max`.
    async fn wait_for_poll(&self, max: Duration) {
        let (started, mut interval) = (Instant::now(), self.shared.poll_interval.subscribe());
        let mut wakeup = pin!(self.shared.wake_probes.notified());
        loop {
            let period = max.min(*interval.borrow_and_update());
            tokio::select! {
                () = &mut wakeup => return,
                () = sleep_until(tick::nearest_after(started, period)) => return,
                // Recompute the wakeup time: the last poll's result often changes the interval.
                Ok(()) = interval.changed() => {}
            }
        }
    }

    async fn probe_status(self) {
        let mut timed_out = false;
        loop {
            self.wait_for_poll(IDLE_TICK).await;
            if !self.shared.may_poll_server() {
                self.shared.conditions.record(Source::Probe("kept"), None);
                continue;
            }
            let operation_count = self.shared.operation_counter.load(Ordering::Relaxed);
            let (started, polled_ms) = (Instant::now(), clock::wall_ms());
            let result = self.engine.status(self.retry_deadline(self.deadline(), timed_out)).await;
            timed_out = is_timeout(&result);
            self.record_result("kept", started, result.as_ref().err()).await;
            if result.as_ref().is_ok_and(unreplayable::may_have_failed) {
                unreplayable::report(&self.shared, &*self.engine).await;
            }
            // If an operation ran during the query, discard the result, because it may be stale.
            if operation_count != self.shared.operation_counter.load(Ordering::Relaxed) {
                continue;
            }
            if let Some(version) = result.as_ref().ok().and_then(|status| version_number(&status.version)) {
                self.shared.server_version.store(version, Ordering::Relaxed);
            }
            let input = match result.map(|status| super::errant::observe(&self.shared, status)) {
                Ok(status) => Input::Status(Box::new(server_facts(status, self.disk_works(), self.is_replication_outdated()))),
                Err(error) if self.is_report_only(&error) => continue,
                Err(error) => Input::Probed { kind: ProbeKind::Kept, took: started.elapsed(), error: Some(error.to_string()) },
            };
            let has_status = matches!(input, Input::Status(_));
            self.shared.send(Event::Member(Box::new(input))).await;
            if has_status {
                self.shared.send(Event::StatusPolled(polled_ms)).await;
            }
        }
    }

    /// Runs the loop of one of the two expensive probes: a new connection, or a write on a primary.
    async fn probe_connect_or_write(self, kind: ProbeKind) {
        let applies = |shared: &Shared| match kind {
            ProbeKind::Write => shared.serving.load(Ordering::Relaxed),
            _ => shared.server_up.load(Ordering::Relaxed),
        };
        let (mut period, mut pings, mut timed_out) = (PROBE_PERIOD, 0_u32, false);
        loop {
            tick::sleep(std::mem::replace(&mut period, PROBE_PERIOD)).await;
            if !applies(&self.shared) || self.is_suspended() {
                self.shared.conditions.record(Source::Probe(kind.as_str()), None);
                continue;
            }
            let operation_count = self.shared.operation_counter.load(Ordering::Relaxed);
            let started = Instant::now();
            let result = match kind {
                // Report a disk error even if the probe succeeds: a full disk may block commits but not the probe's write.
                ProbeKind::Write => {
                    // The attempts alternate, because the engine finds a backup's lock only while the probe still waits for it.
                    let deadline = if timed_out { self.retry_deadline(self.deadline(), true) } else { self.base_deadline() };
                    let written = self.engine.probe_write(deadline).await;
                    self.shared.conditions.disk_error().map_or(written, Err)
                }
                _ if pings > 0 => self.engine.probe_liveness(self.deadline()).await,
                _ => self.engine.probe_connect(self.retry_deadline(self.deadline(), timed_out)).await,
            };
            timed_out = is_timeout(&result) && !(timed_out && kind == ProbeKind::Write);
            if kind == ProbeKind::Connect && result.is_err() {
                self.shared.exhaustion.inspect_soon();
            }
            pings = if result.is_ok() { pings.checked_sub(1).unwrap_or(PINGS_PER_LOGIN) } else { 0 };
            self.record_result(kind.as_str(), started, result.as_ref().err()).await;
            if operation_count == self.shared.operation_counter.load(Ordering::Relaxed) {
                let error = result.err().filter(|error| self.is_unhealthy(kind, error)).map(|error| error.to_string());
                period = if error.is_some() { RETRY_DELAY } else { pause_after(started.elapsed()) };
                self.shared.send(Event::Member(Box::new(Input::Probed { kind, took: started.elapsed(), error }))).await;
            }
        }
    }

    /// Whether `error` shows an unhealthy server, rather than a user's action on a healthy one.
    fn is_unhealthy(&self, kind: ProbeKind, error: &EngineError) -> bool {
        match error.fault {
            // At the connection limit, existing clients are still served. Near transaction ID wraparound, any new primary would
            // be equally close to it.
            Fault::TooManyConnections | Fault::Wraparound => false,
            // A backup's lock is temporary, unless the backup waits for commits on a stuck disk.
            Fault::Locked => !self.disk_works(),
            // A user changed the agent's password in the database, which affects every replica too.
            Fault::Denied if kind == ProbeKind::Connect => false,
            _ => !self.is_report_only(error),
        }
    }

    /// Whether replication must be reconfigured.
    fn is_replication_outdated(&self) -> bool {
        self.engine.replication_tls().is_outdated()
            || self.shared.external.as_ref().is_some_and(regent_node::external::ExternalPrimary::upstream_changed)
    }

    pub(crate) fn disk_works(&self) -> bool {
        self.shared.disk_responds.load(Ordering::Relaxed) && self.shared.conditions.disk_error().is_none()
    }

    /// Whether `error` is reported without making the server unhealthy. That applies to a rejected password on a replica, because
    /// stopping the replica would do more harm.
    fn is_report_only(&self, error: &EngineError) -> bool {
        error.fault == Fault::Denied && !self.shared.serving.load(Ordering::Relaxed)
    }

    /// A primary's disk is full only when no write can succeed. A replica's is full when the next segment would not fit.
    fn disk_full_error(&self, free_bytes: u64) -> Option<EngineError> {
        let min = if self.shared.serving.load(Ordering::Relaxed) { PRIMARY_MIN_FREE } else { REPLICA_MIN_FREE };
        let detail = || format!("No space left on device: {} KiB are free on the data volume", free_bytes >> 10);
        (free_bytes < min).then(|| EngineError::new("probe the disk", Fault::DiskFull, detail()))
    }

    /// Probes the data volume through the supervisor. Only errors of the volume count as faults, not a slow reply.
    async fn probe_disk(self) {
        let (mut down_rounds, mut period) = (0_u32, PROBE_PERIOD);
        loop {
            tick::sleep(period).await;
            if !self.shared.server_up.load(Ordering::Relaxed) {
                // Keep measuring: if a full disk prevents the server's start, space is freed only after a measurement shows that.
                if down_rounds.is_multiple_of(DISK_PROBE_EVERY_WHILE_DOWN) {
                    self.measure_volume().await;
                }
                down_rounds = down_rounds.wrapping_add(1);
                continue;
            }
            down_rounds = 0;
            let started = Instant::now();
            let mut probed = self.shared.host().call_supervisor(Rpc::ProbeDisk, self.base_deadline()).await;
            if matches!(&probed, Err(error) if error.fault == Fault::Tool) {
                // The supervisor may be writing a small file, such as a snapshot marker. A hung disk also fails the retry.
                sleep(RETRY_DELAY).await;
                probed = self.shared.host().call_supervisor(Rpc::ProbeDisk, self.base_deadline()).await;
            }
            // `Fault::Tool` means that the previous probe has not returned.
            let timed_out = matches!(&probed, Err(error) if matches!(error.fault, Fault::Timeout | Fault::Tool));
            if self.shared.disk_responds.swap(!timed_out, Ordering::Relaxed) == timed_out {
                self.shared.send(Event::Member(Box::new(Input::DiskProbed { stalled: timed_out }))).await;
            }
            self.shared.saturation.record_disk_probe(&probed, timed_out);
            period = if probed.is_ok() { pause_after(started.elapsed()) } else { PROBE_PERIOD };
            match probed {
                Ok(RpcReply::Probed { free_bytes, size_bytes, .. }) => {
                    if let Some(wal) = self.engine.wal_retention() {
                        wal.set_free_space(free_bytes);
                    }
                    self.shared.volume.send_replace(Some(VolumeView { size_bytes, free_bytes }));
                    self.shared.conditions.record(Source::Disk, self.disk_full_error(free_bytes).as_ref());
                }
                Ok(other) => tracing::debug!(?other, "The data volume's probe has no result"),
                Err(error) if matches!(error.fault, Fault::DiskFull | Fault::DiskFailed) => {
                    self.shared.conditions.record(Source::Disk, Some(&error));
                }
                Err(error) => tracing::debug!(%error, "The data volume's probe has no result"),
            }
            self.shared.exhaustion.record(self.shared.conditions.disk_error().as_ref());
            self.report_disk_fault().await;
        }
    }

    /// Reports a primary's disk fault at once. The write probe also reports it, but that probe may hang until replication has
    /// degraded.
    async fn report_disk_fault(&self) {
        if let Some(fault) = self.shared.conditions.disk_error().filter(|_| self.shared.serving.load(Ordering::Relaxed)) {
            let failed = Input::Probed { kind: ProbeKind::Write, took: Duration::ZERO, error: Some(fault.to_string()) };
            self.shared.send(Event::Member(Box::new(failed))).await;
        }
    }

    pub(crate) async fn measure_volume(&self) {
        let Some(host) = self.shared.host.get() else { return };
        if let Ok(RpcReply::Probed { free_bytes, size_bytes, .. }) = host.call_supervisor(Rpc::ProbeDisk, PROBE_PERIOD).await {
            self.shared.volume.send_replace(Some(VolumeView { size_bytes, free_bytes }));
        }
    }

    async fn check_databases(self) {
        loop {
            sleep(DB_CHECK_PERIOD).await;
            if !self.shared.may_poll_server() {
                continue;
            }
            match self.engine.check_latent_faults(DB_CHECK_TIMEOUT).await {
                Err(error) if error.fault == Fault::Diverged => self.on_server_downgrade(&error).await,
                Err(error) if !DB_CHECK_FAULTS.contains(&error.fault) => tracing::debug!(%error, "Cannot inspect the databases"),
                result => {
                    self.shared.downgrade_warning.send_replace(None);
                    self.shared.conditions.record(Source::DatabaseCheck, result.as_ref().err());
                }
            }
            // Only the primary reports them, because that is where users correct them.
            if !self.shared.serving.load(Ordering::Relaxed) {
                continue;
            }
            match self.engine.schema_hazards(DB_CHECK_TIMEOUT).await {
                Ok(hazards) => drop(self.shared.schema_hazards.send_replace(hazards)),
                Err(error) => tracing::debug!(%error, "Cannot look for hazards in the schemas"),
            }
        }
    }

    /// Handles a server that is older than the version that last used its data. Reclones a replica from the primary if the
    /// cluster can do without it during the reclone. Otherwise sets a warning.
    async fn on_server_downgrade(&self, error: &EngineError) {
        let (state, me) = (self.state.borrow().clone(), self.shared.me);
        let peer = state.sync.members.iter().copied().find(|other| *other != me);
        // Do not reclone twice: if a fresh clone has the same problem, the primary's data have it too.
        let reclone_may_help = self.shared.rejoin_method() != "reclone";
        let reclone = reclone_may_help && !state.paused && peer.is_some_and(|other| can_reclone(&state, me, other));
        let reclone = reclone && !self.shared.serving.load(Ordering::Relaxed);
        tracing::warn!(%error, reclone, "The server version is older than its data; a replica is recloned if that is safe");
        let warning = format!(
            "{} is newer than its server, and procedures, events or accounts may fail: start the newer server again, or \
             reclone it from an unaffected member (`regentctl reclone`)",
            error.detail
        );
        self.shared.downgrade_warning.send_replace(Some(warning).filter(|_| !reclone));
        if reclone {
            self.shared.send(Event::Member(Box::new(Input::Differs { table: error.detail.clone() }))).await;
        }
    }

    async fn poll_replicas(self) {
        let mut serving_since: Option<Instant> = None;
        loop {
            let is_new = serving_since.is_some_and(|since| since.elapsed() < FAST_POLL_WINDOW);
            self.wait_for_poll(if is_new { FAST_POLL } else { IDLE_TICK }).await;
            if self.is_suspended() {
                continue;
            }
            self.reserve_connections().await;
            if !self.shared.serving.load(Ordering::Relaxed) {
                serving_since = None;
                continue;
            }
            serving_since.get_or_insert_with(Instant::now);
            match self.engine.connected_replicas(self.shared.deadline(self.base_deadline()).max(self.deadline())).await {
                Ok(replicas) => {
                    let replica = |replica: regent_engine::Attached| AttachedReplica {
                        member: replica.member,
                        acknowledges: replica.acknowledges,
                        streaming: replica.streaming,
                        seeks: replica.seeks,
                    };
                    let input = Input::Attached(replicas.into_iter().map(replica).collect());
                    self.shared.send(Event::Member(Box::new(input))).await;
                }
                Err(error) => tracing::debug!(%error, "Cannot list the connected replicas"),
            }
        }
    }

    /// Reserves connections for replicas, so that clients cannot lock out a reconnecting one by using them all.
    async fn reserve_connections(&self) {
        if self.shared.server_up.load(Ordering::Relaxed)
            && let Some(binlog) = self.engine.binlog_replication()
            && let Err(error) =
                binlog.reserve_replica_connections(self.shared.unattached_replicas.load(Ordering::Relaxed), self.deadline()).await
        {
            tracing::debug!(%error, "Cannot reserve connection slots for replicas");
        }
    }

    async fn record_result(&self, name: &'static str, started: Instant, error: Option<&EngineError>) {
        let ms = started.elapsed().as_secs_f64() * 1000.0;
        self.shared.saturation.record_probe(error);
        self.shared.exhaustion.record(error);
        self.shared.conditions.record(Source::Probe(name), error);
        // Clear any login error from the server's start. If logins still fail, each probe records that as its own condition.
        self.shared.conditions.record(Source::Account, None);
        let error = error.map(|error| (error.fault.as_str(), error.to_string()));
        self.shared.send(Event::ProbeResult(name, ms, error)).await;
    }
}

/// The pause after a probe. It is longer on a slow disk, where each probe's flush delays the clients' commits.
fn pause_after(took: Duration) -> Duration {
    (took * 4).clamp(PROBE_PERIOD, PROBE_PERIOD * 4)
}

fn is_timeout<T>(result: &Result<T, EngineError>) -> bool {
    result.as_ref().is_err_and(|error| error.fault == Fault::Timeout)
}

fn server_facts(status: Status, disk_works: bool, outdated: bool) -> ServerFacts {
    let receiver = status.receiver.as_ref();
    let waits_at = (status.waiting_commits > 0).then(|| match &*status.acknowledged {
        // Fall back to the server's position, which advances only on an acknowledgement.
        "" => status.position.to_string(),
        acknowledged => acknowledged.to_owned(),
    });
    ServerFacts {
        writable: status.writable,
        position: status.position.clone(),
        origin: status.origin.clone(),
        system_id: status.system_id.clone(),
        version: status.version.clone(),
        receiver: receiver.filter(|receiver| !receiver.stopped).map(|receiver| Receiver {
            connected: receiver.connected,
            silent_ms: receiver.silent_ms,
            // Without a working disk, a partly received transaction does not show progress: the server may be waiting for space.
            receives: receiver.receives && disk_works,
        }),
        acknowledges: receiver.is_some_and(|receiver| receiver.acknowledges),
        diverged: receiver.is_some_and(|receiver| receiver.diverged),
        error: receiver.map(|receiver| receiver.error.clone()).unwrap_or_default(),
        lag_ms: receiver.map_or(0, |receiver| receiver.lag_ms),
        unapplied: receiver.and_then(|receiver| receiver.unapplied),
        unapplied_bytes: receiver.and_then(|receiver| receiver.unapplied_bytes),
        open: status.open,
        waits_at,
        outdated: outdated && receiver.is_some(),
    }
}

/// In PostgreSQL's format: 170002 for 17.2, and 80404 for MySQL 8.4.4. Any suffix is ignored.
fn version_number(text: &str) -> Option<u32> {
    let end = text.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(text.len());
    let parts: Vec<u32> = text[..end].split('.').map_while(|part| part.parse().ok()).collect();
    match parts[..] {
        [major] => Some(major * 10_000),
        [major, minor] => Some(major * 10_000 + minor),
        [major, minor, patch, ..] => Some(major * 10_000 + minor * 100 + patch),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::version_number;

    #[test]
    fn versions_of_all_engines_convert_to_patroni_style_numbers() {
        let texts = ["17.2 (Debian 17.2-1.pgdg120+1)", "18beta1", "8.4.4", "11.4.5-MariaDB-ubu2404-log", ""];
        let numbers = [Some(170_002), Some(180_000), Some(80_404), Some(110_405), None];
        assert_eq!(texts.map(version_number), numbers);
    }
}
