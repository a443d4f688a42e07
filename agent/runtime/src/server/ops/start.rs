//! Starts the server, waits until it responds, and verifies that it holds this cluster's data.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::member::{Aid, Input, OpOutcome};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::state::{Phase, Primary, SyncMode};
use regent_core::{EngineKind, MemberId, Position, versions};
use regent_engine::{EngineError, Fault};
use regent_node::disk_reserve;
use regent_supervisor::protocol::{Ask, Start};
use tokio::time::{Instant, sleep};

use super::{ASK_PRIMARY, DENIED_AGAIN, Operator, SHORT};
use crate::event_loop::Event;
use crate::frontend::conditions::Source;
use crate::security::replication_tls;

/// Longest start, crash recovery included. To end a server that is recovering only makes it begin anew.
const START: Duration = Duration::from_secs(12 * 3600);
/// How often a start that takes long says so.
const SAY_AGAIN: Duration = Duration::from_secs(5);
/// Between two attempts to reach a server that starts: at first, and after a while.
const KNOCK_AGAIN: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(300));
/// How often a server that starts and answers nobody is assisted.
const ASSIST_EACH: Duration = Duration::from_millis(1500);
/// Longest wait for one status while a server starts.
const FIRST_STATUS: Duration = Duration::from_secs(2);
/// For a primary that has just taken over to say what it holds.
const SUCCESSOR_TELLS: Duration = Duration::from_millis(1500);

// === impl Operator ===

impl Operator {
    pub(super) async fn start(&self) -> Result<OpOutcome, EngineError> {
        let started = self.start_server().await;
        self.shared.conditions.waits_for("");
        started
    }

    async fn start_server(&self) -> Result<OpOutcome, EngineError> {
        disk_reserve::spare(*self.shared.volume.borrow())?;
        let host = self.shared.host();
        let cluster = self.proven_cluster();
        self.engine.prepare_start(host).await?;
        self.engine.note_acknowledge(self.state.borrow().settings.acknowledge);
        let renewal = self.shared.passwords.take(&*self.engine);
        let start = renewal.as_ref().map_or_else(|| self.engine.start(), |renewal| renewal.start.clone());
        let start = Start { cluster: cluster.clone(), ..start };
        match self.successor().await {
            Some(held) => self.engine.start_behind(host, start, &held).await?,
            None => drop(host.ask(Ask::Start(start), SHORT * 2).await?),
        }
        let begun = Instant::now();
        let until = begun + START;
        let (mut said, mut assisted) = (begun, begun);
        let first = loop {
            match self.engine.status(FIRST_STATUS).await {
                Ok(status) => break status,
                Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) && Instant::now() < until => {
                    if said.elapsed() > SAY_AGAIN {
                        said = Instant::now();
                        tracing::info!(%error, "The server does not answer yet");
                        self.shared.conditions.waits_for(&format!("the server does not answer yet: {error}"));
                    }
                    if error.fault == Fault::Unreachable && assisted.elapsed() > ASSIST_EACH {
                        assisted = Instant::now();
                        if self.assist().await? {
                            return Ok(OpOutcome::Waits);
                        }
                    }
                    // Each attempt is a line in the server's log.
                    sleep((begun.elapsed() / 50).clamp(KNOCK_AGAIN.0, KNOCK_AGAIN.1)).await;
                }
                // A server that cannot be asked is not killed for it: it serves nobody, and its data may be anybody's.
                Err(error) if error.fault == Fault::Denied && Instant::now() < until => {
                    // Once, and only for data that are known to be this cluster's.
                    if renewal.is_none() && self.proven_cluster().is_some() && self.shared.passwords.note() {
                        self.stop().await?;
                        return Err(error);
                    }
                    self.shared.conditions.note(Source::Account, Some(&error));
                    sleep(DENIED_AGAIN).await;
                }
                Err(error) => return Err(error),
            }
        };
        self.shared.conditions.note(Source::Account, None);
        if let Some(files) = renewal.map(|renewal| renewal.after).filter(|files| !files.is_empty())
            && let Err(error) = host.ask(Ask::Write { files }, SHORT).await
        {
            tracing::warn!(%error, "A file with passwords stays in the data directory until the next start");
        }
        let verdict = versions::judge(self.engine.kind(), &first.version);
        if verdict.refuses(cluster.is_none()) {
            return Err(EngineError::new("start", Fault::Refused, verdict.message));
        }
        self.engine.recover(host, START).await?;
        let status = self.engine.status(FIRST_STATUS).await?;
        let state = self.state.borrow().clone();
        if cluster.is_some() && !state.knows_system(self.shared.me, &status.system_id) {
            let detail = format!(
                "the data directory holds the database {}, the cluster's is {}: correct `database.data_dir`, or empty the \
                 directory",
                status.system_id, state.system_id
            );
            return Err(EngineError::new("start", Fault::Foreign, detail));
        }
        Ok(OpOutcome::Held { position: status.position, origin: status.origin, system_id: status.system_id, unfit: None })
    }

    /// What the primary holds that has taken over (MySQL, MariaDB): whatever this server made beyond that, nobody acknowledged, and it need
    /// not be copied for it.
    async fn successor(&self) -> Option<Position> {
        let state = self.state.borrow().clone();
        let serving = |primary: &&Primary| primary.member != self.shared.me && primary.phase == Phase::Serving;
        let primary = state.primary.as_ref().filter(serving)?.member;
        // A replica has made nothing, and does not wait for a primary that may be dead.
        let wrote_last = self.shared.wrote_last.load(Ordering::Relaxed);
        if !wrote_last || self.engine.kind() == EngineKind::Postgres || state.sync.mode == SyncMode::Async {
            return None;
        }
        let until = Instant::now() + SUCCESSOR_TELLS;
        loop {
            if let Ok(PeerReply::Member(view)) =
                self.shared.consensus().call(primary, PeerRequest::MemberStatus, ASK_PRIMARY).await
                && let Some(held) = view.held.filter(|_| view.writable && view.says_writable)
            {
                return Some(held);
            }
            if Instant::now() > until {
                return None;
            }
            // It serves, and was not asked for its position since.
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// For a server that answers nobody yet. Whether it waits for what nobody can send.
    async fn assist(&self) -> Result<bool, EngineError> {
        let aid = *self.shared.aid.borrow();
        let source = match aid {
            // The state that tells its address may come a moment after the order.
            Aid::Receive(primary) => {
                if replication_tls::meet(&self.shared, &*self.engine, primary).await.is_err() {
                    return Ok(false);
                }
                self.engine.wire().follows(primary);
                self.address_of(primary).ok()
            }
            Aid::Find(_) | Aid::EndRecovery | Aid::None => None,
        };
        let source = source.as_ref().map(|(host, port)| (host.as_str(), *port));
        let Some(recovery) = self.engine.wal_recovery() else { return Ok(false) };
        match recovery.assist(self.shared.host(), source).await {
            Ok(true) => match aid {
                Aid::Find(primary) if self.serves(primary).await => {
                    self.shared.send(Event::Member(Box::new(Input::Serves(primary)))).await;
                    Ok(false)
                }
                aid => Ok(aid == Aid::EndRecovery),
            },
            Ok(false) => Ok(false),
            Err(error) if error.fault == Fault::Diverged => Err(error),
            Err(error) => {
                tracing::debug!(%error, "Cannot assist the server's startup recovery");
                Ok(false)
            }
        }
    }

    async fn serves(&self, primary: MemberId) -> bool {
        let told = self.shared.consensus().call(primary, PeerRequest::MemberStatus, ASK_PRIMARY).await;
        matches!(told, Ok(PeerReply::Member(view)) if view.writable)
    }
}
