//! The barrier before a volume snapshot. The member ensures that it holds all writes acknowledged so far, then writes markers
//! ([`regent_node::state::snapshot_marks`]) until it learns that the snapshot was taken.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use regent_api::{ActError, Cut};
use regent_core::Position;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::view::ClusterView;
use regent_engine::Fault;
use regent_engine::traits::DatabaseEngine;
use regent_node::clock;
use regent_node::state::backup_history;
use regent_node::state::snapshot_marks::{FILES, Mark};
use regent_supervisor::protocol::{Ask, FileContent};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::shared::Shared;

/// What a server writes before is not replayed by its copy. It goes on writing if that takes longer.
const CHECKPOINT: Duration = Duration::from_secs(3);
/// Until a replica has applied what the primary had acknowledged.
const CATCH_UP: Duration = Duration::from_secs(5);
/// One question, or one write.
const SHORT: Duration = Duration::from_secs(2);
/// Between two looks.
const LOOK: Duration = Duration::from_millis(50);
/// Between two marks. The supervisor does one such thing at a time, and others wait for their turn, too.
const EACH: Duration = Duration::from_secs(1);
/// Nobody has said that the snapshot was cut.
const LONGEST: Duration = Duration::from_secs(300);

/// The marks that are being written.
#[derive(Default)]
pub(crate) struct SnapshotBarrier {
    engine: OnceLock<Arc<dyn DatabaseEngine>>,
    turn: Mutex<MarkerOwner>,
}

/// Whose marks they are.
#[derive(Default)]
struct MarkerOwner {
    /// Counts the requests: who writes for an older one ends.
    number: u64,
    /// The snapshot's identity.
    id: String,
}

/// What every mark says again.
struct Marker {
    mark: Mark,
    /// The primary's clock, ms since 1970, and when it was that.
    clock: (u64, Instant),
}

/// For a member with a server.
pub(crate) fn keep(shared: &Shared, engine: &Arc<dyn DatabaseEngine>) {
    let _first = shared.cutting.engine.set(Arc::clone(engine));
}

/// Marks the volume, or stops it.
pub(crate) async fn ask(shared: &Arc<Shared>, cluster: &ClusterView, wish: &Cut) -> Result<Value, ActError> {
    let good = |c: char| c.is_ascii_alphanumeric() || c == '-';
    if wish.id.is_empty() || wish.id.len() > 64 || !wish.id.chars().all(good) {
        return Err(ActError::Invalid("id: use at most 64 letters, digits and '-'".to_owned()));
    }
    if wish.over {
        let mut turn = shared.cutting.turn.lock().await;
        // Late, and the next one has begun. An agent that was started since knows of none.
        if !turn.id.is_empty() && turn.id != wish.id {
            return Ok(json!({ "result": "the volume is marked for another snapshot" }));
        }
        turn.number += 1;
        put(shared, String::new()).await.map_err(ActError::Unavailable)?;
        return Ok(json!({ "result": "the volume is no longer marked" }));
    }
    let Some(engine) = shared.cutting.engine.get().filter(|_| shared.server_up.load(Relaxed)) else {
        return Err(ActError::Conflict("no database server runs on this member: use another member".to_owned()));
    };
    // A checkpoint that takes longer, or fails, costs the copy's first start some seconds.
    let _late = engine.prepare_stop(CHECKPOINT).await;
    let caught_up = timeout(CATCH_UP, catch_up(shared, engine.as_ref())).await;
    let (held, clock) = caught_up.map_err(|_| {
        let words = "this member lacks recently acknowledged writes, or knows no primary: try again, or use another member";
        ActError::Conflict(words.to_owned())
    })?;
    let me = cluster.members.iter().find(|member| member.id == shared.me);
    let mark = Mark {
        id: wish.id.clone(),
        count: 0,
        at_ms: 0,
        cluster: cluster.name.clone(),
        founding: backup_history::current(&shared.exchange, &cluster.cluster_id, cluster.life),
        version: me.map(|me| me.version.clone()).unwrap_or_default(),
        held,
    };
    let mut marker = Marker { mark, clock };
    let mut turn = shared.cutting.turn.lock().await;
    *turn = MarkerOwner { number: turn.number + 1, id: wish.id.clone() };
    marker.write(shared).await.map_err(ActError::Unavailable)?;
    tokio::spawn(marker.go_on(Arc::clone(shared), turn.number));
    Ok(json!({ "result": format!("the volume is marked for {} s: take the snapshot now", LONGEST.as_secs()) }))
}

/// Returns once this server has applied everything that was acknowledged before the call, with what it holds then, and the primary's clock.
async fn catch_up(shared: &Shared, engine: &dyn DatabaseEngine) -> (Option<Position>, (u64, Instant)) {
    let serves = shared.serving.load(Relaxed);
    let (wanted, clock) = if serves { (None, (clock::wall_ms(), Instant::now())) } else { acknowledged(shared).await };
    loop {
        let applied = match engine.alone() {
            Some(alone) => alone.replayed(shared.host(), SHORT).await.ok().map(|now| now.position),
            None => None,
        };
        // On one history amounts tell who has more. What a primary has acknowledged lies on its disk.
        let has = |position: &Position| wanted.as_ref().is_none_or(|wanted| position.amount() >= wanted.amount());
        if serves || applied.as_ref().is_some_and(has) {
            return (applied, clock);
        }
        sleep(LOOK).await;
    }
}

/// What the primary's server said to a question that was asked after the call, and the primary's clock then.
async fn acknowledged(shared: &Shared) -> (Option<Position>, (u64, Instant)) {
    let (mut last, mut newer) = (None, 0);
    loop {
        let primary = shared.consensus().state().borrow().state.primary.as_ref().map(|primary| primary.member);
        if let Some(primary) = primary
            && let Ok(PeerReply::Member(view)) = shared.consensus().call(primary, PeerRequest::MemberStatus, SHORT).await
            && let (true, Some(held), Some(asked)) = (view.writable, view.held, view.held_ms)
        {
            // The first one after the call may have been under way.
            newer += u32::from(last.is_some_and(|last| last != asked));
            last = Some(asked);
            if newer == 2 {
                return (Some(held), (asked, Instant::now()));
            }
        }
        sleep(LOOK).await;
    }
}

/// Into the data directory, by the supervisor: one file after the other. Without a text a copy that is cut later has no marks.
async fn put(shared: &Shared, text: String) -> Result<(), String> {
    let until = Instant::now() + SHORT;
    loop {
        let files = FILES.map(|name| FileContent { path: name.into(), text: text.clone() }).to_vec();
        match shared.host().ask(Ask::Write { files }, SHORT).await {
            Ok(_) => return Ok(()),
            // The disk's probe is under way.
            Err(error) if error.fault == Fault::Tool && Instant::now() < until => sleep(LOOK).await,
            Err(error) => return Err(format!("cannot mark the volume: {error}")),
        }
    }
}

// === impl Marker ===

impl Marker {
    async fn write(&mut self, shared: &Shared) -> Result<(), String> {
        let (ms, since) = self.clock;
        self.mark.at_ms = ms.saturating_add(u64::try_from(since.elapsed().as_millis()).unwrap_or(0));
        self.mark.count += 1;
        let text = serde_json::to_string(&self.mark).map_err(|error| error.to_string())?;
        put(shared, text).await
    }

    /// Until another request comes, or nobody has said in time that the snapshot was cut.
    async fn go_on(mut self, shared: Arc<Shared>, own: u64) {
        let until = Instant::now() + LONGEST;
        loop {
            sleep(EACH).await;
            let turn = shared.cutting.turn.lock().await;
            if turn.number != own {
                return;
            }
            let written =
                if Instant::now() < until { self.write(&shared).await } else { Err("the snapshot was not confirmed".to_owned()) };
            if let Err(why) = written {
                tracing::warn!(id = self.mark.id, why, "Stopped writing snapshot markers to the volume");
                let _stays = put(&shared, String::new()).await;
                return;
            }
        }
    }
}
