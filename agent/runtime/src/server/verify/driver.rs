//! Runs the passes that compare a replica with its primary. One pass covers all tables, chunk by chunk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_consensus::CallError;
use regent_core::member::Input;
use regent_core::message::{PeerReply, PeerRequest, Role, ServerStatus};
use regent_core::state::Phase;
use regent_core::verify::{
    ChunkDigest, ChunkRead, Difference, Pass, PassStep, Reply, StepResult, Table, TableChunk, Verdict, VerifyRequest, VerifyView,
    arbitrate, can_reclone,
};
use regent_core::{ClusterState, Epoch, MemberId};
use regent_engine::Contents;
use regent_engine::traits::DatabaseEngine;
use regent_node::clock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::file::{ProgressFile, SavedProgress};
use super::responder::{QUERY_TIMEOUT, TABLES_MAX, await_applied, digest_mismatch, read_chunk};
use crate::event_loop::Event;
use crate::shared::Shared;

/// The time from the end of one pass to the start of the next.
const PASS_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval while a difference is unrepaired, shorter because whatever prevented the reclone may have cleared.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How often an idle driver checks whether this member is a replica.
const IDLE_POLL: Duration = Duration::from_secs(1);
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
const REBUILDS_INTERVAL: Duration = Duration::from_secs(10);
/// Time for the replica to reach the position at which the primary read a chunk.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request to a peer. It covers the network, the peer's query, and its waits for replication or pending commits.
const RPC_TIMEOUT: Duration = Duration::from_secs(15);
/// Attempts to query another replica that is busy.
const PEER_ATTEMPTS: u32 = 5;

struct Driver {
    shared: Arc<Shared>,
    verifier: Arc<dyn Contents>,
    state: watch::Receiver<Arc<ClusterState>>,
    file: ProgressFile,
    progress: SavedProgress,
    saved_at: Instant,
    /// The server has restarted since the last pass began, so the data that it reads from disk need a check.
    server_restarted: bool,
    rebuilds_polled_at: Option<Instant>,
    rebuilds_fail: bool,
    /// Rebuilt tables that still need a comparison.
    rebuilt: Vec<Table>,
    /// Rebuilt tables that were found to differ since the last full pass ended.
    rebuilt_differences: Vec<String>,
}

/// Starts the driver, and enables replies to other members.
pub(crate) fn start(shared: &Arc<Shared>, engine: &dyn DatabaseEngine, state: watch::Receiver<Arc<ClusterState>>) {
    let Some(verifier) = engine.checksum_reader().map(Arc::from) else { return };
    let verifier: Arc<dyn Contents> = Arc::clone(shared.verify.verifier.get_or_init(|| verifier));
    if shared.verify.cpu_percent <= 0.0 {
        shared.verify.publish(VerifyView { waits: "switched off (verify_percent: 0)".to_owned(), ..VerifyView::default() });
        return;
    }
    let file = ProgressFile::new(&shared.agent_dir);
    let (progress, shared, saved_at) = (file.read(), Arc::clone(shared), Instant::now());
    let driver = Driver {
        shared,
        verifier,
        state,
        file,
        progress,
        saved_at,
        server_restarted: true,
        rebuilds_polled_at: None,
        rebuilds_fail: false,
        rebuilt: Vec::new(),
        rebuilt_differences: Vec::new(),
    };
    crate::task::spawn(driver.run());
}

impl Driver {
    async fn run(mut self) {
        loop {
            self.reset_if_invalid().await;
            self.server_restarted |= self.shared.verify.server_exited.swap(false, Ordering::Relaxed) || !self.is_server_running();
            self.check_rebuilt_tables().await;
            self.publish(None, "");
            if !self.is_due() {
                let _woken = timeout(IDLE_POLL, self.shared.verify.wake.notified()).await;
            } else if self.primary().is_some() {
                self.run_pass().await;
            } else {
                self.publish(None, "is not replicating from a writable primary");
                crate::tick::sleep(IDLE_POLL).await;
            }
        }
    }

    fn is_due(&self) -> bool {
        let interval = if self.progress.differences.is_empty() { PASS_INTERVAL } else { RECHECK_INTERVAL };
        let age = |at| clock::wall_ms().saturating_sub(at);
        let is_stale = self.progress.ended_at_ms.is_none_or(|at| u128::from(age(at)) >= interval.as_millis());
        self.progress.cursor.is_some()
            || is_stale
            || self.server_restarted
            || self.shared.verify.pass_requested.load(Ordering::Relaxed)
    }

    /// Discards the results after a reclone or rewind.
    async fn reset_if_invalid(&mut self) {
        if self.shared.verify.invalidated.swap(false, Ordering::Relaxed) {
            self.progress = SavedProgress { recloned: self.progress.recloning, ..SavedProgress::default() };
            self.file.write(&self.progress).await;
        }
    }

    fn is_server_running(&self) -> bool {
        self.shared.status().0.server == ServerStatus::Running
    }

    /// The primary and its epoch, if it is serving and this member is a running replica.
    fn primary(&self) -> Option<(MemberId, Epoch)> {
        let snapshot = self.shared.status();
        let is_replica = snapshot.0.role == Role::Replica && snapshot.0.server == ServerStatus::Running;
        let state = self.state.borrow();
        let primary = state
            .primary
            .as_ref()
            .filter(|primary| primary.phase == Phase::Serving && is_replica && !primary.member.is_source())?;
        Some((primary.member, primary.epoch))
    }

    fn publish(&self, pass: Option<&Pass>, blocker: &str) {
        let cursor = pass.map(Pass::cursor);
        let mut unverified = self.progress.unverified.clone();
        if let Some(cursor) = cursor {
            unverified.clone_from(&cursor.unproven);
        }
        self.shared.verify.publish(VerifyView {
            proven_at_ms: self.progress.verified_at_ms,
            progress: cursor.map(regent_core::verify::PassCursor::progress),
            table: cursor.and_then(|cursor| cursor.table.as_ref()).map(ToString::to_string),
            differences: self.progress.differences.clone(),
            unproven: unverified,
            waits: pass.map_or(blocker, Pass::wait_reason).to_owned(),
        });
    }

    /// Runs one pass, until it completes or this member stops replicating from this primary.
    async fn run_pass(&mut self) {
        let Some((primary, epoch)) = self.primary() else { return };
        if self.shared.verify.pass_requested.swap(false, Ordering::Relaxed) {
            self.progress.cursor = None;
        }
        // Clear `server_restarted` only if this pass starts from the beginning. A resumed pass must be followed by a full one.
        self.server_restarted &= self.progress.cursor.is_some();
        if self.progress.cursor.is_none() {
            self.rebuilt_differences.clear();
        }
        let cursor = self.progress.cursor.take().unwrap_or_default();
        let mut pass = Pass::new(cursor, self.shared.verify.cpu_percent, regent_node::random::number());
        loop {
            self.publish(Some(&pass), "");
            self.progress.cursor = Some(pass.cursor().clone());
            let invalid = self.shared.verify.invalidated.load(Ordering::Relaxed);
            if invalid || self.primary() != Some((primary, epoch)) || self.shared.verify.pass_requested.load(Ordering::Relaxed) {
                return;
            }
            if self.saved_at.elapsed() >= SAVE_INTERVAL {
                self.saved_at = Instant::now();
                self.file.write(&self.progress).await;
            }
            if !self.advance(primary, &mut pass).await {
                break;
            }
            if pass.is_between_chunks() {
                self.check_rebuilt_tables().await;
            }
        }
        self.finish_pass(&pass).await;
    }

    /// Takes the pass's next step. Returns whether there was one.
    async fn advance(&mut self, primary: MemberId, pass: &mut Pass) -> bool {
        let result = match pass.next(clock::now().raw) {
            PassStep::Pause(time) => {
                let _woken = timeout(time.min(IDLE_POLL), self.shared.verify.wake.notified()).await;
                return true;
            }
            PassStep::Done => return false,
            PassStep::Differs { table, primary, own, others } => {
                self.on_difference(&table, &primary, &own, &others).await;
                StepResult::Noted
            }
            step => self.execute(primary, step).await,
        };
        pass.on_result(clock::now().raw, result);
        true
    }

    /// Compares the tables that DDL has rebuilt, ahead of all others.
    async fn check_rebuilt_tables(&mut self) {
        let is_due = self.rebuilds_polled_at.is_none_or(|at| at.elapsed() >= REBUILDS_INTERVAL);
        let Some((primary, epoch)) = self.primary().filter(|_| is_due) else { return };
        self.rebuilds_polled_at = Some(Instant::now());
        let found = self.verifier.rebuilt_tables(QUERY_TIMEOUT).await;
        if let (false, Err(error)) = (std::mem::replace(&mut self.rebuilds_fail, found.is_err()), &found) {
            tracing::warn!(%error, "Cannot list the tables that DDL has rebuilt; trying again");
        }
        let found = found.unwrap_or_default();
        self.rebuilt.retain(|table| !found.contains(table));
        self.rebuilt.extend(found);
        if self.rebuilt.is_empty() {
            return;
        }
        let mut pass = Pass::of_tables(self.rebuilt.clone(), self.shared.verify.cpu_percent, regent_node::random::number());
        while self.advance(primary, &mut pass).await {
            self.publish(Some(&pass), "");
            if self.shared.verify.invalidated.load(Ordering::Relaxed) || self.primary() != Some((primary, epoch)) {
                return;
            }
        }
        let compared: Vec<String> = self.rebuilt.drain(..).map(|table| table.to_string()).collect();
        let differs = &pass.cursor().differs;
        tracing::info!(tables = ?compared, ?differs, "Compared rebuilt tables with the primary");
        self.rebuilt_differences.retain(|table| !compared.contains(table));
        self.rebuilt_differences.extend(differs.iter().cloned());
    }

    async fn finish_pass(&mut self, pass: &Pass) {
        let (cursor, now) = (pass.cursor(), clock::wall_ms());
        self.progress.cursor = None;
        self.progress.ended_at_ms = Some(now);
        self.progress.unverified.clone_from(&cursor.unproven);
        // The pass may have compared such a table before it was rebuilt.
        let rebuilt = std::mem::take(&mut self.rebuilt_differences);
        self.progress.differences.retain(|known| cursor.differs.contains(&known.table) || rebuilt.contains(&known.table));
        if cursor.differs.is_empty() && rebuilt.is_empty() {
            self.progress.verified_at_ms = Some(now);
            (self.progress.recloning, self.progress.recloned) = (false, false);
        }
        tracing::info!(tables = cursor.done, differs = ?cursor.differs, unproven = ?cursor.unproven, "Compared with the primary");
        self.file.write(&self.progress).await;
    }

    async fn execute(&self, primary: MemberId, step: PassStep) -> StepResult {
        match step {
            // Ask the primary first: in handling the request, it creates the account that this replica reads with.
            PassStep::Tables(after) => match self.call(primary, VerifyRequest::Tables(after.clone())).await {
                Reply::Tables(remote) => match self.verifier.tables(after.as_ref(), TABLES_MAX, QUERY_TIMEOUT).await {
                    Ok(local) => StepResult::Tables(remote, local),
                    Err(error) => StepResult::Not(error.to_string()),
                },
                reply => to_result(reply),
            },
            PassStep::Primary { piece: chunk, settled } => {
                to_result(self.call(primary, self.chunk_request(chunk, settled, None)).await)
            }
            PassStep::Own { piece: chunk, reach: target } => {
                match await_applied(self.verifier.as_ref(), &target, CATCH_UP_TIMEOUT).await {
                    Ok(()) => self.read_own(&chunk, target).await,
                    Err(reply) => to_result(reply),
                }
            }
            PassStep::Others { piece: chunk, reach: target } => {
                StepResult::Others(self.peer_digests(primary, &chunk, &target).await)
            }
            PassStep::Pause(_) | PassStep::Differs { .. } | PassStep::Done => StepResult::Noted,
        }
    }

    async fn read_own(&self, chunk: &TableChunk, position: String) -> StepResult {
        let last_crash = self.shared.incidents.last_crash();
        if self.shared.verify.fatal_reads().is_damaged(&chunk.table, last_crash) {
            let (seen, digest_version) = (ChunkDigest::Damaged, self.verifier.digest_version());
            return StepResult::Look(ChunkRead {
                seen,
                until: None,
                end: None,
                position,
                took_us: 0,
                read_us: 0,
                digest_version,
            });
        }
        let began = clock::now();
        let result = to_result(read_chunk(self.verifier.as_ref(), chunk).await.0);
        match &result {
            StepResult::Look(ChunkRead { until: None, .. }) => self.shared.verify.fatal_reads().record_success(&chunk.table),
            StepResult::Look(_) => {}
            _ => self.shared.verify.fatal_reads().record_failure(&chunk.table, began),
        }
        result
    }

    fn chunk_request(&self, chunk: TableChunk, settled: bool, target: Option<String>) -> VerifyRequest {
        VerifyRequest::Look { piece: chunk, settled, reach: target, digest_version: self.verifier.digest_version() }
    }

    async fn call(&self, to: MemberId, request: VerifyRequest) -> Reply {
        match self.shared.consensus().call(to, PeerRequest::Verify(Box::new(request)), RPC_TIMEOUT).await {
            Ok(PeerReply::Verify(reply)) => match *reply {
                Reply::Look(read) if read.digest_version != self.verifier.digest_version() => digest_mismatch(to),
                reply => reply,
            },
            Ok(other) => Reply::Not(format!("{to} answered {other:?}")),
            Err(CallError::Refused { reason, .. }) if reason.contains("unknown variant") => {
                Reply::Not(format!("{to} runs an older release without consistency checks: upgrade it"))
            }
            Err(error) => Reply::Not(error.to_string()),
        }
    }

    /// The chunk's digests on the other replicas.
    async fn peer_digests(&self, primary: MemberId, chunk: &TableChunk, target: &str) -> Vec<(MemberId, ChunkDigest)> {
        let me = self.shared.me;
        let members: Vec<MemberId> = self.state.borrow().databases().map(|(id, _)| id).collect();
        let mut digests = Vec::new();
        for member in members.into_iter().filter(|member| *member != me && *member != primary) {
            for _ in 0..PEER_ATTEMPTS {
                let request = self.chunk_request(chunk.clone(), false, Some(target.to_owned()));
                match self.call(member, request).await {
                    Reply::Look(read) => digests.push((member, read.seen)),
                    Reply::Later { ms } => {
                        sleep(Duration::from_millis(ms).min(CATCH_UP_TIMEOUT)).await;
                        continue;
                    }
                    reply => {
                        tracing::info!(member = %self.shared.name_of(member), ?reply, "Cannot determine which data are correct")
                    }
                }
                break;
            }
        }
        digests
    }

    /// Decides which side of a confirmed difference is wrong, and reclones this member if that is safe.
    async fn on_difference(
        &mut self,
        table: &Table,
        primary: &ChunkDigest,
        own: &ChunkDigest,
        others: &[(MemberId, ChunkDigest)],
    ) {
        let me = self.shared.me;
        let verdict = arbitrate(primary, own, others);
        let wrong = matches!(verdict, Verdict::Replica(_));
        let state = self.state.borrow().clone();
        let hint = format!("`regentctl reclone {me}` reclones it from the primary");
        let (reclone, action) = match verdict {
            Verdict::Primary(other) => {
                let reason = format!("{other} matches {me}, so the primary's table may be the wrong one: nothing is changed");
                (false, format!("{reason}; compare the table on all members; {hint}"))
            }
            Verdict::Unknown => {
                (false, format!("no other replica can confirm which copy is correct, so nothing is changed; {hint}"))
            }
            Verdict::Replica(_) if self.progress.recloned => {
                let reason = "it differed before and was recloned, which did not help";
                (
                    false,
                    format!("{reason}: check this host's disk and memory, and look for writes that bypass the binlog; {hint}"),
                )
            }
            Verdict::Replica(_) if state.paused => (false, format!("the cluster is paused, so nothing is changed; {hint}")),
            Verdict::Replica(peer) if !can_reclone(&state, me, peer) => {
                (false, format!("the sync set needs {me}, so nothing is changed; {hint}"))
            }
            Verdict::Replica(_) => (true, "it is being recloned".to_owned()),
        };
        tracing::error!(%table, ?primary, ?own, ?others, action, "The data differ from the primary's");
        let name = table.to_string();
        self.progress.differences.retain(|known| known.table != name);
        self.progress.differences.insert(0, Difference { table: name.clone(), at_ms: clock::wall_ms(), then: action, wrong });
        self.progress.differences.truncate(10);
        self.progress.recloning |= reclone;
        self.file.write(&self.progress).await;
        if reclone {
            self.shared.send(Event::Member(Box::new(Input::Differs { table: name }))).await;
        }
    }
}

fn to_result(reply: Reply) -> StepResult {
    match reply {
        Reply::Look(read) => StepResult::Look(read),
        Reply::TooLong => StepResult::TooLong,
        Reply::Later { ms } => StepResult::Later(Duration::from_millis(ms)),
        Reply::Not(reason) => StepResult::Not(reason),
        Reply::Cannot(reason) => StepResult::Cannot(reason),
        Reply::Tables(_) | Reply::Begun => StepResult::Not("unexpected response type".to_owned()),
    }
}
