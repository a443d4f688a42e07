//! The barrier before a volume snapshot. The member ensures that it holds all writes acknowledged so far, then writes markers
//! ([`regent_node::state::snapshot_marks`]) until it learns that the snapshot was taken.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use regent_api::{ActError, BarrierRequest};
use regent_core::Position;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::view::ClusterView;
use regent_engine::Fault;
use regent_engine::traits::DatabaseEngine;
use regent_node::clock;
use regent_node::state::backup_history;
use regent_node::state::snapshot_marks::{FILES, Mark};
use regent_supervisor::protocol::{FileContent, Rpc};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::shared::Shared;

/// How long to wait for the checkpoint that shortens the snapshot's crash recovery. It then continues in the background.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for a replica to apply what the primary has acknowledged.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause between marker writes. The supervisor writes the markers and runs one job at a time, so the pause leaves time for
/// its other jobs.
const MARKER_INTERVAL: Duration = Duration::from_secs(1);
/// Marking stops if the snapshot is not confirmed within this.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct SnapshotBarrier {
    engine: OnceLock<Arc<dyn DatabaseEngine>>,
    owner: Mutex<MarkerOwner>,
}

/// The request for which markers are being written.
#[derive(Default)]
struct MarkerOwner {
    /// Increases with each request, which stops the marker writers of older requests.
    seq: u64,
    /// The snapshot ID.
    id: String,
}

struct MarkerWriter {
    mark: Mark,
    /// The primary's Unix time in ms, and the local instant at which it was read.
    primary_clock: (u64, Instant),
}

/// Gives the barrier its engine. Not called on a witness.
pub(crate) fn init(shared: &Shared, engine: &Arc<dyn DatabaseEngine>) {
    let _once = shared.snapshot_barrier.engine.set(Arc::clone(engine));
}

/// Handles an API request to start writing the marker files before a snapshot, or to clear them after it (`request.over`).
pub(crate) async fn handle(shared: &Arc<Shared>, cluster: &ClusterView, request: &BarrierRequest) -> Result<Value, ActError> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '-';
    if request.id.is_empty() || request.id.len() > 64 || !request.id.chars().all(is_valid) {
        return Err(ActError::Invalid("id: use at most 64 letters, digits and '-'".to_owned()));
    }
    if request.over {
        let mut owner = shared.snapshot_barrier.owner.lock().await;
        // Ignores a late confirmation if the next snapshot has started. After an agent restart, the ID is empty.
        if !owner.id.is_empty() && owner.id != request.id {
            return Ok(json!({ "result": "the volume is marked for another snapshot" }));
        }
        owner.seq += 1;
        write_markers(shared, String::new()).await.map_err(ActError::Unavailable)?;
        return Ok(json!({ "result": "the volume is no longer marked" }));
    }
    let Some(engine) = shared.snapshot_barrier.engine.get().filter(|_| shared.server_up.load(Relaxed)) else {
        return Err(ActError::Conflict("no database server runs on this member: use another member".to_owned()));
    };
    // Ignore a slow or failed checkpoint, which only adds some seconds to the first start from the snapshot.
    let _best_effort = engine.prepare_stop(CHECKPOINT_TIMEOUT).await;
    let caught_up = timeout(CATCH_UP_TIMEOUT, catch_up(shared, engine.as_ref())).await;
    let (position, clock) = caught_up.map_err(|_| {
        let message = "this member lacks recently acknowledged writes, or knows no primary: try again, or use another member";
        ActError::Conflict(message.to_owned())
    })?;
    let me = cluster.members.iter().find(|member| member.id == shared.me);
    let mark = Mark {
        id: request.id.clone(),
        count: 0,
        at_ms: 0,
        cluster: cluster.name.clone(),
        founding: backup_history::current(&shared.exchange_dir, &cluster.cluster_id, cluster.life),
        version: me.map(|me| me.version.clone()).unwrap_or_default(),
        held: position,
    };
    let mut writer = MarkerWriter { mark, primary_clock: clock };
    let mut owner = shared.snapshot_barrier.owner.lock().await;
    *owner = MarkerOwner { seq: owner.seq + 1, id: request.id.clone() };
    writer.write(shared).await.map_err(ActError::Unavailable)?;
    crate::task::spawn(writer.run(Arc::clone(shared), owner.seq));
    Ok(json!({ "result": format!("the volume is marked for {} s: take the snapshot now", CONFIRM_TIMEOUT.as_secs()) }))
}

/// Waits until this server has applied all writes acknowledged before the call. Returns its position and the primary's clock.
async fn catch_up(shared: &Shared, engine: &dyn DatabaseEngine) -> (Option<Position>, (u64, Instant)) {
    let is_primary = shared.serving.load(Relaxed);
    let (target, clock) =
        if is_primary { (None, (clock::wall_ms(), Instant::now())) } else { fetch_primary_position(shared).await };
    loop {
        let applied = match engine.temporary_server_ops() {
            Some(server) => server.replay_progress(shared.host(), RPC_TIMEOUT).await.ok().map(|state| state.position),
            None => None,
        };
        // Comparing LSNs or transaction counts is enough, because a replica shares its primary's history. A primary need not
        // wait: its writes are on its disk.
        let reached = |position: &Position| target.as_ref().is_none_or(|target| position.amount() >= target.amount());
        if is_primary || applied.as_ref().is_some_and(reached) {
            return (applied, clock);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The primary's position and clock, from a status query that started after this call.
async fn fetch_primary_position(shared: &Shared) -> (Option<Position>, (u64, Instant)) {
    let (mut last, mut updates) = (None, 0);
    loop {
        let primary = shared.consensus().state().borrow().state.primary.as_ref().map(|primary| primary.member);
        if let Some(primary) = primary
            && let Ok(PeerReply::Member(view)) = shared.consensus().call(primary, PeerRequest::MemberStatus, RPC_TIMEOUT).await
            && let (true, Some(position), Some(queried_ms)) = (view.writable, view.held, view.held_ms)
        {
            // Wait for the second update, because the first may come from a query that started before this call.
            updates += u32::from(last.is_some_and(|last| last != queried_ms));
            last = Some(queried_ms);
            if updates == 2 {
                return (Some(position), (queried_ms, Instant::now()));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Has the supervisor write the markers in order. An empty `text` clears them, so that a later snapshot has none.
async fn write_markers(shared: &Shared, text: String) -> Result<(), String> {
    let deadline = Instant::now() + RPC_TIMEOUT;
    loop {
        let files = FILES.map(|name| FileContent { path: name.into(), text: text.clone() }).to_vec();
        match shared.host().call_supervisor(Rpc::Write { files }, RPC_TIMEOUT).await {
            Ok(_) => return Ok(()),
            // Retry, because the supervisor may be busy with the disk probe.
            Err(error) if error.fault == Fault::Tool && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Err(error) => return Err(format!("cannot mark the volume: {error}")),
        }
    }
}

impl MarkerWriter {
    async fn write(&mut self, shared: &Shared) -> Result<(), String> {
        let (ms, since) = self.primary_clock;
        self.mark.at_ms = ms.saturating_add(u64::try_from(since.elapsed().as_millis()).unwrap_or(0));
        self.mark.count += 1;
        let text = serde_json::to_string(&self.mark).map_err(|error| error.to_string())?;
        write_markers(shared, text).await
    }

    /// Writes markers until the next request, or until the confirmation times out.
    async fn run(mut self, shared: Arc<Shared>, seq: u64) {
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        loop {
            sleep(MARKER_INTERVAL).await;
            let owner = shared.snapshot_barrier.owner.lock().await;
            if owner.seq != seq {
                return;
            }
            let written = if Instant::now() < deadline {
                self.write(&shared).await
            } else {
                Err("the snapshot was not confirmed".to_owned())
            };
            if let Err(reason) = written {
                tracing::warn!(id = self.mark.id, reason, "Stopped writing snapshot markers to the volume");
                let _best_effort = write_markers(&shared, String::new()).await;
                return;
            }
        }
    }
}
