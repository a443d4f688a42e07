//! Keeps the cache of each promotable replica like the primary's ([`regent_engine::warming`]).
//!
//! A replica reads the primary's hot set in passes. A switchover requests one at once, and waits for it. A failover never waits.

mod pace;
mod pass;
pub(crate) mod source;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use regent_core::MemberId;
use regent_core::message::Role;
use regent_core::state::Phase;
use regent_engine::traits::DatabaseEngine;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::operations::peer::{self, Request};
use crate::shared::Shared;
use crate::switchover::{ABANDONED_AFTER, POLL_WAIT};
use crate::tick;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a pass notices that its server is being stopped or promoted.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Warming {
    /// Parsing pages must not delay the thread that renews the lease.
    runtime: Handle,
    agent_runtime: Handle,
    source: source::Source,
    state: watch::Sender<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    status: Status,
    /// When a switchover first and last asked for a pass.
    demand: Option<(Instant, Instant)>,
    /// When the last pass began that has completed or failed.
    attempted_at: Option<Instant>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    /// Why this member is not warmed.
    inactive: Option<String>,
    /// The progress of the running pass.
    percent: Option<usize>,
    /// Unix time at which the last pass completed.
    completed_at_ms: Option<u64>,
    /// What the running or last pass has read from the disk.
    read_bytes: u64,
    skipped_indexes: Vec<String>,
    /// How much of the hot set the running or last pass could not read.
    missed_bytes: u64,
    /// How much of the hot set the last pass had no way to read, such as shared tablespaces and values stored off the page.
    omitted_bytes: u64,
    /// How much the primary has loaded since the last pass's list, if that has changed its cache.
    outdated_bytes: u64,
    /// How much had entered the primary's cache at that list.
    #[serde(skip)]
    listed_at_bytes: Option<u64>,
    error: Option<String>,
}

/// The progress of a pass that a switchover waits for.
#[derive(Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) waited: Duration,
    pub(crate) percent: usize,
    pub(crate) read_bytes: u64,
}

impl State {
    fn is_demanded(&self) -> bool {
        self.demand.is_some_and(|(first, last)| last.elapsed() < ABANDONED_AFTER && self.attempted_at < Some(first))
    }
}

impl Warming {
    /// Call it on the agent's own runtime.
    pub(crate) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            agent_runtime: Handle::current(),
            source: source::Source::default(),
            state: watch::Sender::default(),
            wake: Notify::new(),
        }
    }

    fn is_demanded(&self) -> bool {
        self.state.borrow().is_demanded()
    }

    fn update(&self, change: impl FnOnce(&mut Status)) {
        self.state.send_modify(|state| change(&mut state.status));
    }
}

pub(crate) fn start(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>) {
    let _entered = shared.warming.runtime.enter();
    crate::task::spawn(run(Arc::clone(shared), Arc::clone(engine)));
}

/// The primary whose cache this member copies, or why it copies none.
fn source_member(shared: &Shared) -> Result<MemberId, &'static str> {
    let (state, role) = (shared.state(), shared.status().0.role);
    match state.primary.as_ref().filter(|primary| primary.phase == Phase::Serving).map(|primary| primary.member) {
        Some(primary) if primary == shared.me => Err("primary"),
        _ if !shared.switchover_policy().warming_enabled => Err("disabled"),
        _ if state.is_standby() => Err("standby cluster"),
        _ if state.members.get(&shared.me).is_none_or(|info| info.tags.nofailover) => Err("nofailover"),
        Some(primary) if role == Role::Replica => Ok(primary),
        _ => Err("not replicating"),
    }
}

async fn run(shared: Arc<Shared>, engine: Arc<dyn DatabaseEngine>) {
    // A start, stop, promotion or change of primary is an operation.
    let situation = || (source_member(&shared), shared.operation_counter.load(Relaxed));
    loop {
        let before = situation();
        let interrupted = async {
            while situation() == before {
                let is_reading = shared.warming.state.borrow().status.percent.is_some();
                tick::sleep(if is_reading { INTERRUPT_INTERVAL } else { CHECK_INTERVAL }).await;
            }
        };
        match before.0 {
            Ok(primary) => tokio::select! {
                () = interrupted => {}
                () = pass::repeat(&shared, engine.as_ref(), primary) => {}
            },
            Err(_) => drop(timeout(CHECK_INTERVAL, shared.warming.wake.notified()).await),
        }
        shared.warming.state.send_modify(|state| {
            // An unanswered demand keeps its start, so that its deadline holds.
            *state = State {
                demand: state.demand.filter(|_| state.is_demanded() && source_member(&shared).is_ok()),
                ..State::default()
            };
        });
        if before.0 != Err("primary") {
            shared.warming.source.forget();
        }
    }
}

/// Requests a pass, and waits briefly for it. `None` if there is nothing left to wait for.
pub(crate) async fn demand(shared: &Shared) -> Option<Progress> {
    source_member(shared).ok()?;
    let (warming, now) = (&shared.warming, Instant::now());
    warming.state.send_modify(|state| {
        let first = state.demand.filter(|(_, last)| now - *last < ABANDONED_AFTER).map_or(now, |(first, _)| first);
        state.demand = Some((first, now));
    });
    warming.wake.notify_one();
    drop(timeout(POLL_WAIT, warming.state.subscribe().wait_for(|state| !state.is_demanded())).await);
    let state = warming.state.borrow();
    let (first, _) = state.demand.filter(|_| state.is_demanded())?;
    Some(Progress { waited: first.elapsed(), percent: state.status.percent.unwrap_or(0), read_bytes: state.status.read_bytes })
}

pub(crate) async fn own_status(shared: &Arc<Shared>) -> Status {
    let primary = match source_member(shared) {
        Ok(primary) => primary,
        Err(reason) => return Status { inactive: Some(reason.to_owned()), ..Status::default() },
    };
    let mut status = shared.warming.state.borrow().status.clone();
    if let Some(loaded_bytes) = status.listed_at_bytes {
        let query = Request::HotSet(source::Query::Turnover { loaded_bytes });
        status.outdated_bytes = peer::call(shared, primary, query, POLL_WAIT).await.unwrap_or(0);
    }
    status
}

/// The reply to `GET /warming`.
pub(crate) async fn report(shared: &Arc<Shared>) -> Value {
    let members: Vec<_> = shared.state().databases().map(|(id, _)| id).collect();
    let describe = |id| async move {
        let status = peer::call(shared, id, Request::WarmingStatus, 2 * POLL_WAIT).await;
        let mut entry =
            json!(status.unwrap_or_else(|error| Status { error: Some(shared.with_names(&error)), ..Status::default() }));
        entry["member"] = json!(shared.name_of(id));
        entry
    };
    json!({ "members": join_all(members.into_iter().map(describe)).await })
}
