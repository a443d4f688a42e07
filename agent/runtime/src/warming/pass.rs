//! A replica's side: reads the primary's hot set within the I/O limit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use regent_core::{EngineKind, MemberId};
use regent_engine::traits::DatabaseEngine;
use regent_engine::warming::{CacheUsage, CacheWarmer, Load, Loaded, Part};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::source::{self, Query, Summary};
use super::{CHECK_INTERVAL, Status, pace};
use crate::operations::peer::{self, Request};
use crate::shared::Shared;

/// InnoDB soon evicts a page again unless it is used a second time, at least `innodb_old_blocks_time` (1 s) later.
const SECOND_READ_DELAY: Duration = Duration::from_millis(1100);
/// Replication comes first, so a pass pauses at this lag.
const LAG_MAX_MS: u64 = 2000;

struct Pass<'a> {
    shared: &'a Arc<Shared>,
    primary: MemberId,
    warmer: Box<dyn CacheWarmer>,
    /// The size of InnoDB's buffer pool. `None` for PostgreSQL, which loads into the page cache.
    pool_bytes: Option<u64>,
    second_reads: VecDeque<(Instant, Load)>,
    primary_time: Duration,
    /// The time of loads that found everything cached.
    checking_time: Duration,
}

/// The last pass that read its whole list.
#[derive(Clone, Copy)]
struct LastPass {
    list_id: u64,
    ended: Instant,
    /// How much had entered the primary's cache at that list.
    primary_loaded_bytes: Option<u64>,
    /// This member's buffer pool after the pass.
    pool: Option<CacheUsage>,
}

impl LastPass {
    /// Whether both buffer pools still hold the same pages. Scanning a large pool again could use up a switchover's deadline.
    fn is_current(&self, list: &Summary, pool: Option<CacheUsage>) -> bool {
        let (pools, primary) = (self.pool.zip(pool), self.primary_loaded_bytes.zip(list.loaded_bytes));
        pools.zip(primary).is_some_and(|((before, now), (listed, loaded))| {
            !pace::has_changed(before, now) && !pace::is_change(loaded.abs_diff(listed), now)
        })
    }
}

pub(super) async fn repeat(shared: &Arc<Shared>, engine: &dyn DatabaseEngine, primary: MemberId) {
    let (warming, mut last_pass, mut rest) = (&shared.warming, None, CHECK_INTERVAL);
    loop {
        let due = Instant::now() + rest;
        while !warming.is_demanded() && timeout_at(due, warming.wake.notified()).await.is_ok() {}
        let started = Instant::now();
        let result = Box::pin(run_if_needed(shared, engine, primary, &mut last_pass)).await.map_err(|error| format!("{error:#}"));
        rest = result.as_ref().map_or_else(|_| pace::rest(Duration::ZERO, started.elapsed()), |rest| *rest);
        warming.state.send_modify(|state| {
            if let Some(error) = result.as_ref().err().filter(|error| state.status.error.as_ref() != Some(error)) {
                tracing::info!(error, "Cannot warm the cache");
            }
            (state.attempted_at, state.status.percent, state.status.error) = (Some(started), None, result.err());
        });
    }
}

/// Returns the pause before the next pass.
async fn run_if_needed(
    shared: &Arc<Shared>,
    engine: &dyn DatabaseEngine,
    primary: MemberId,
    last_pass: &mut Option<LastPass>,
) -> anyhow::Result<Duration> {
    let is_demanded = shared.warming.is_demanded();
    let list: Summary = ask(shared, primary, Query::Begin { is_demanded }).await?;
    if !is_demanded && last_pass.is_some_and(|last| last.list_id == list.id && last.ended.elapsed() < pace::REFRESH_INTERVAL) {
        return Ok(pace::INTERVAL_MIN);
    }
    let warmer = engine.cache_warmer().context("this member has no cache")?;
    let has_pool = engine.kind() != EngineKind::Postgres && list.parts > 0;
    let pool = if has_pool { Some(warmer.usage().await?) } else { None };
    if is_demanded && last_pass.is_some_and(|last| last.is_current(&list, pool)) {
        return Ok(pace::INTERVAL_MIN);
    }
    shared.warming.update(|status| {
        *status = Status { completed_at_ms: status.completed_at_ms, skipped_indexes: list.skipped, ..Status::default() };
    });
    let pool_bytes = pool.map(|pool| pool.size_bytes);
    let (second_reads, primary_time, checking_time) = Default::default();
    let mut pass = Pass { shared, primary, warmer, pool_bytes, second_reads, primary_time, checking_time };
    let planned = pass.run(list.parts).await?;
    let pool = if has_pool { Some(pass.warmer.usage().await?) } else { None };
    let this_pass = LastPass { list_id: list.id, ended: Instant::now(), primary_loaded_bytes: list.loaded_bytes, pool };
    *last_pass = (shared.warming.state.borrow().status.missed_bytes == 0).then_some(this_pass);
    shared.warming.update(|status| {
        (status.completed_at_ms, status.listed_at_bytes) =
            (Some(regent_node::clock::wall_ms()), Some(list.loaded_bytes.unwrap_or(0)));
        // The cached pages include some that hold no rows.
        status.omitted_bytes = Some(list.bytes.saturating_sub(planned)).filter(|bytes| *bytes > list.bytes / 4).unwrap_or(0);
    });
    Ok(pace::rest(pass.primary_time, pass.checking_time))
}

async fn ask<T: DeserializeOwned>(shared: &Arc<Shared>, primary: MemberId, query: Query) -> anyhow::Result<T> {
    // The connections between agents belong to the agent's own runtime.
    let (runtime, shared) = (&shared.warming.agent_runtime, Arc::clone(shared));
    let call = runtime.spawn(async move { peer::call(&shared, primary, Request::HotSet(query), source::TIMEOUT).await });
    Ok(serde_json::from_value(call.await?.map_err(anyhow::Error::msg).context("the primary")?)?)
}

impl Pass<'_> {
    /// Returns how much of the primary's cache it has covered.
    async fn run(&mut self, parts: usize) -> anyhow::Result<u64> {
        let mut bytes = 0;
        for number in 0..parts {
            let (part, took): (Option<Part>, Duration) = ask(self.shared, self.primary, Query::Part(number)).await?;
            self.primary_time += took;
            // A smaller pool than the primary's would only evict what it has just read.
            let Some(part) = part.filter(|_| self.pool_bytes.is_none_or(|pool| bytes < pool)) else { continue };
            let loads = self.warmer.plan(self.shared.host(), part, self.shared.warming.is_demanded()).await;
            let count = loads.len();
            for (done, load) in loads.into_iter().enumerate() {
                self.shared.warming.update(|status| status.percent = Some(100 * (number * count + done) / (parts * count)));
                bytes += load.bytes;
                self.load(load).await?;
            }
        }
        self.read_again(0).await.map(|()| bytes)
    }

    async fn load(&mut self, load: Load) -> anyhow::Result<()> {
        while self.is_lagging() {
            sleep(CHECK_INTERVAL).await;
        }
        let loaded = self.read(&load).await?;
        if loaded.disk_bytes > 0 && self.pool_bytes.is_some() {
            self.second_reads.push_back((Instant::now() + SECOND_READ_DELAY, load));
        } else {
            self.count_missed(&load, loaded);
        }
        // Pages that were read once have 37 % of the pool.
        self.read_again(self.pool_bytes.unwrap_or(0) / 8).await
    }

    /// Runs the second reads that are due, and waits for more until at most `pending_max` bytes are left.
    async fn read_again(&mut self, pending_max: u64) -> anyhow::Result<()> {
        let mut pending: u64 = self.second_reads.iter().map(|(_, load)| load.bytes).sum();
        while self.second_reads.front().is_some_and(|(due, _)| *due <= Instant::now() || pending > pending_max)
            && let Some((due, load)) = self.second_reads.pop_front()
        {
            sleep_until(due).await;
            let loaded = self.read(&load).await?;
            self.count_missed(&load, loaded);
            pending -= load.bytes;
        }
        Ok(())
    }

    async fn read(&mut self, load: &Load) -> anyhow::Result<Loaded> {
        let (warming, started) = (&self.shared.warming, Instant::now());
        let loaded = self.warmer.load(load).await?;
        let (bytes, took) = (loaded.disk_bytes, started.elapsed());
        self.checking_time += if bytes == 0 { took } else { Duration::ZERO };
        warming.update(|status| status.read_bytes += bytes);
        sleep(pace::after_load(bytes, took, self.shared.switchover_policy().warming_bytes_per_second, warming.is_demanded()))
            .await;
        Ok(loaded)
    }

    fn count_missed(&self, load: &Load, loaded: Loaded) {
        if !loaded.is_complete {
            self.shared.warming.update(|status| status.missed_bytes += load.bytes);
        }
    }

    fn is_lagging(&self) -> bool {
        self.shared.status().0.lag_ms.is_some_and(|lag| lag > LAG_MAX_MS)
    }
}
