//! Samples the server's sessions each second for `GET /performance`, which is answered from memory.

mod history;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use history::History;
use regent_api::ActError;
use regent_engine::profiler::{Profiler, SLOW_MS, Session, UnusedIndexes, Wait};
use regent_engine::{EngineError, Fault};
use regent_node::clock::wall_ms;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::shared::Shared;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(5);
/// A timed-out query may still occupy a connection, so the delay between samples doubles up to this limit.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const INDEX_SEARCH_INTERVAL_MS: u64 = 60_000;
const LOCK_WAITS_MAX: usize = 20;
const BLOCKERS_MAX: usize = 3;

pub(crate) struct Sampler {
    profiler: Box<dyn Profiler>,
    /// Set by a request to trigger a search for unused indexes, which never runs otherwise.
    wants_indexes: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    history: History,
    locks: Vec<LockWait>,
    indexes: Option<UnusedIndexes>,
    indexes_at_ms: u64,
    /// Why the last sample failed.
    error: Option<String>,
}

#[derive(Serialize)]
struct LockWait {
    waiting: Session,
    blockers: Vec<Session>,
}

impl Sampler {
    pub(crate) fn start(profiler: Box<dyn Profiler>, shared: &Arc<Shared>, traffic: &Handle) -> Arc<Self> {
        let sampler = Arc::new(Self { profiler, wants_indexes: AtomicBool::new(false), state: Mutex::default() });
        traffic.spawn(Arc::clone(&sampler).run(Arc::clone(shared)));
        sampler
    }

    /// Reports on the last `window_s` seconds. 0 selects the shortest window.
    pub(crate) fn report(&self, window_s: u64) -> Result<Value, ActError> {
        let (state, now_ms) = (self.state(), wall_ms());
        let history = state.history.report(window_s, now_ms).map_err(ActError::Invalid)?;
        self.wants_indexes.store(now_ms.abs_diff(state.indexes_at_ms) >= INDEX_SEARCH_INTERVAL_MS, Ordering::Relaxed);
        Ok(json!({
            "enabled": true, "error": state.error, "history": history, "locks": state.locks,
            "unused_indexes": state.indexes, "indexes_at_ms": state.indexes_at_ms,
        }))
    }

    async fn run(self: Arc<Self>, shared: Arc<Shared>) {
        let mut pause = PERIOD;
        loop {
            tick::sleep(pause).await;
            let result = if shared.may_poll_server() {
                self.sample().await
            } else {
                Err(EngineError::new("sample sessions", Fault::Unreachable, "the database server is not running"))
            };
            let is_overloaded = result.as_ref().is_err_and(|error| error.fault != Fault::Unreachable);
            pause = if is_overloaded { BACKOFF_MAX.min(pause * 2) } else { PERIOD };
            if result.is_ok() && self.wants_indexes.load(Ordering::Relaxed) {
                self.find_unused_indexes().await;
            }
            let error = result.as_ref().err().map(redact_error);
            let mut state = self.state();
            (state.error, state.locks) = (error, result.unwrap_or_default());
        }
    }

    async fn sample(&self) -> Result<Vec<LockWait>, EngineError> {
        let sample = self.profiler.sample(DEADLINE).await?;
        self.state().history.add(&sample, wall_ms());
        let mut waiting = sample.sessions;
        waiting.retain(|session| session.wait == Wait::Lock && session.elapsed_ms >= SLOW_MS);
        waiting.truncate(LOCK_WAITS_MAX);
        let ids: Vec<_> = waiting.iter().map(|session| session.id).collect();
        let all = if ids.is_empty() { Vec::new() } else { self.profiler.blockers(&ids, DEADLINE).await? };
        let blockers =
            |id| all.iter().filter(|each| each.blocks == id).take(BLOCKERS_MAX).map(|each| each.session.clone()).collect();
        Ok(waiting.into_iter().map(|waiting| LockWait { blockers: blockers(waiting.id), waiting }).collect())
    }

    async fn find_unused_indexes(&self) {
        let found = self.profiler.unused_indexes(DEADLINE).await;
        let found = found.unwrap_or_else(|error| UnusedIndexes {
            indexes: Vec::new(),
            incomplete: Some(format!("The search failed: {}", error.detail)),
        });
        let mut state = self.state();
        (state.indexes, state.indexes_at_ms) = (Some(found), wall_ms());
        self.wants_indexes.store(false, Ordering::Relaxed);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error text for the performance report. An error from the server may quote a sampled statement, so its text goes only to
/// the agent log, which API users with the role `view` cannot read.
fn redact_error(error: &EngineError) -> String {
    if error.fault != Fault::Server {
        return error.detail.clone();
    }
    tracing::warn!(%error, "Cannot sample the server's sessions");
    "the server returned an error, which is in the agent log".to_owned()
}
