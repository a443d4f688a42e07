//! Starts the server, waits until it responds, and verifies that it holds this cluster's data.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::member::{Input, OpOutcome, StartupAction};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::state::{Phase, Primary, SyncMode};
use regent_core::{EngineKind, MemberId, Position, versions};
use regent_engine::{EngineError, Fault};
use regent_node::disk_reserve;
use regent_supervisor::protocol::{Rpc, Start};
use tokio::time::{Instant, sleep};

use super::{Executor, LOGIN_RETRY_DELAY, PEER_TIMEOUT, TIMEOUT};
use crate::event_loop::Event;
use crate::frontend::conditions::Source;
use crate::security::replication_tls;

/// The timeout of a server start. It is long enough for crash recovery, which would only start over if the server were killed.
const START_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// How often a slow start is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum and maximum delay between attempts to reach a starting server.
const POLL_DELAY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(300));
/// How often to check whether a server that accepts no connections yet needs WAL to finish its recovery.
const RECOVERY_WAL_CHECK_INTERVAL: Duration = Duration::from_millis(1500);
/// The supervisor writes and syncs several files before it starts the server.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(300);

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a newly promoted primary to report its position.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(1500);

impl Executor {
    pub(super) async fn start(&self) -> Result<OpOutcome, EngineError> {
        let result = self.start_server().await;
        self.shared.conditions.set_wait_reason("");
        result
    }

    async fn start_server(&self) -> Result<OpOutcome, EngineError> {
        disk_reserve::check_start(*self.shared.volume.borrow())?;
        let host = self.shared.host();
        let cluster = self.established_cluster_id();
        Box::pin(crate::operations::parameters::await_configuration(&self.shared)).await;
        self.engine.prepare_start(host).await?;
        self.engine.set_ack_mode(self.state.borrow().settings.acknowledge);
        self.shared.operations.on_starting();
        let reset = self.shared.password_recovery.take_reset(&*self.engine);
        let start = reset.as_ref().map_or_else(|| self.engine.start_request(), |reset| reset.start.clone());
        let start = Start { cluster: cluster.clone(), ..start };
        match self.successor_position().await {
            Some(position) => self.engine.start_as_former_primary(host, start, &position).await?,
            None => drop(host.call_supervisor(Rpc::Start(start), PREPARE_TIMEOUT).await?),
        }
        let started = Instant::now();
        let deadline = started + START_TIMEOUT;
        let (mut logged_at, mut wal_checked_at) = (started, started);
        let first_status = loop {
            match self.engine.status(self.shared.deadline(STATUS_TIMEOUT)).await {
                Ok(status) => break status,
                Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) && Instant::now() < deadline => {
                    if logged_at.elapsed() > LOG_INTERVAL {
                        logged_at = Instant::now();
                        tracing::info!(%error, "The server does not answer yet");
                        self.shared.conditions.set_wait_reason(&format!("the server does not answer yet: {error}"));
                    }
                    if error.fault == Fault::Unreachable && wal_checked_at.elapsed() > RECOVERY_WAL_CHECK_INTERVAL {
                        wal_checked_at = Instant::now();
                        if self.set_recovery_wal_source().await? {
                            return Ok(OpOutcome::Waits);
                        }
                    }
                    // Back off, because each attempt adds a line to the server's log.
                    sleep((started.elapsed() / 50).clamp(POLL_DELAY.0, POLL_DELAY.1)).await;
                }
                // A server that rejects the agent is not killed. It serves no clients, and its data may belong to another cluster.
                Err(error) if error.fault == Fault::Denied && Instant::now() < deadline => {
                    // Resets the passwords only once, and only for data that are known to be this cluster's.
                    if reset.is_none() && self.established_cluster_id().is_some() && self.shared.password_recovery.request_reset()
                    {
                        self.stop().await?;
                        return Err(error);
                    }
                    self.shared.conditions.record(Source::Account, Some(&error));
                    sleep(LOGIN_RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        };
        self.shared.conditions.record(Source::Account, None);
        if let Some(files) = reset.map(|reset| reset.after).filter(|files| !files.is_empty())
            && let Err(error) = host.call_supervisor(Rpc::Write { files }, TIMEOUT).await
        {
            tracing::warn!(%error, "A file with passwords stays in the data directory until the next start");
        }
        self.shared.operations.on_started();
        let verdict = versions::check_version(self.engine.kind(), &first_status.version);
        if verdict.refuses(cluster.is_none()) {
            return Err(EngineError::new("start", Fault::Refused, verdict.message));
        }
        self.engine.recover(host, START_TIMEOUT).await?;
        let slow_step = self.state.borrow().settings.slow_step_timeout();
        let status = self.engine.status(slow_step).await?;
        let state = self.state.borrow().clone();
        if cluster.is_some() && !state.accepts_system_id(self.shared.me, &status.system_id) {
            let detail = format!(
                "the data directory holds the database {}, the cluster's is {}: correct `database.data_dir`, or empty the \
                 directory",
                status.system_id, state.system_id
            );
            return Err(EngineError::new("start", Fault::Foreign, detail));
        }
        Ok(OpOutcome::Held { position: status.position, origin: status.origin, system_id: status.system_id, unfit: None })
    }

    /// MySQL and MariaDB: the position of the primary that replaced this one. Local transactions beyond it were never
    /// acknowledged, so they need not force a reclone.
    async fn successor_position(&self) -> Option<Position> {
        let state = self.state.borrow().clone();
        let serving = |primary: &&Primary| primary.member != self.shared.me && primary.phase == Phase::Serving;
        let primary = state.primary.as_ref().filter(serving)?.member;
        // Only a former primary waits for the current primary's position. A replica has no transactions of its own to discard,
        // and could be waiting for a dead primary.
        let wrote_last = self.shared.wrote_last.load(Ordering::Relaxed);
        if !wrote_last || self.engine.kind() == EngineKind::Postgres || state.sync.mode == SyncMode::Async {
            return None;
        }
        let deadline = Instant::now() + SUCCESSOR_WAIT;
        loop {
            if let Ok(PeerReply::Member(view)) =
                self.shared.consensus().call(primary, PeerRequest::MemberStatus, PEER_TIMEOUT).await
                && let Some(position) = view.held.filter(|_| view.writable && view.says_writable)
            {
                return Some(position);
            }
            if Instant::now() > deadline {
                return None;
            }
            // The primary's agent has not polled the position since the promotion.
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Points a server in startup recovery at a WAL source. Returns whether the server waits for WAL that no member can send.
    async fn set_recovery_wal_source(&self) -> Result<bool, EngineError> {
        let action = *self.shared.startup_action.borrow();
        let source = match action {
            // The primary's address may still be unknown: the cluster state can arrive just after the command.
            StartupAction::Receive(primary) => {
                if replication_tls::ensure_trust(&self.shared, &*self.engine, primary).await.is_err() {
                    return Ok(false);
                }
                self.engine.replication_tls().set_source(primary);
                self.address_of(primary).ok()
            }
            StartupAction::Find(_) | StartupAction::EndRecovery | StartupAction::None => None,
        };
        let source = source.as_ref().map(|(host, port)| (host.as_str(), *port));
        let Some(recovery) = self.engine.wal_recovery() else { return Ok(false) };
        match recovery.assist_recovery(self.shared.host(), source).await {
            Ok(true) => match action {
                StartupAction::Find(primary) if self.is_writable(primary).await => {
                    self.shared.send(Event::Member(Box::new(Input::Serves(primary)))).await;
                    Ok(false)
                }
                action => Ok(action == StartupAction::EndRecovery),
            },
            Ok(false) => Ok(false),
            Err(error) if error.fault == Fault::Diverged => Err(error),
            Err(error) => {
                tracing::debug!(%error, "Cannot assist the server's startup recovery");
                Ok(false)
            }
        }
    }

    async fn is_writable(&self, primary: MemberId) -> bool {
        let reply = self.shared.consensus().call(primary, PeerRequest::MemberStatus, PEER_TIMEOUT).await;
        matches!(reply, Ok(PeerReply::Member(view)) if view.writable)
    }
}
