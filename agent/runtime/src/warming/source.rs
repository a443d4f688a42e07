//! The primary's side: lists its cache, and hands the list to replicas in parts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use regent_core::MemberId;
use regent_engine::warming::{CacheUsage, CacheWarmer, HotSet, Part};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::pace;
use crate::shared::Shared;

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// The targets of one switchover share a list.
const DEMANDED_AGE_MAX: Duration = Duration::from_secs(2);
const SKIPPED_LISTED_MAX: usize = 20;

/// The lock also keeps the primary's cost to one query or read at a time.
#[derive(Default)]
pub(super) struct Source(Mutex<Lists>);

#[derive(Default)]
struct Lists {
    newest: Option<Arc<List>>,
    /// A part of the newest list could not be read, as after a `DROP TABLE`.
    is_outdated: bool,
    /// The list of each replica's running pass.
    in_use: BTreeMap<MemberId, Arc<List>>,
}

struct List {
    id: u64,
    hot_set: Box<dyn HotSet>,
    usage: CacheUsage,
    made_at: Instant,
    took: Duration,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Query {
    /// Begins a pass. The reply is a [`Summary`].
    Begin { is_demanded: bool },
    /// The reply is the optional part, and the time that it cost.
    Part(usize),
    /// The reply is how much has entered the cache since it had `loaded_bytes`, if that is a good part of it.
    Turnover { loaded_bytes: u64 },
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) id: u64,
    pub(super) parts: usize,
    pub(super) skipped: Vec<String>,
    /// See [`HotSet::bytes`].
    #[serde(default)]
    pub(super) bytes: u64,
    /// How much had entered the primary's cache when it was listed.
    #[serde(default)]
    pub(super) loaded_bytes: Option<u64>,
}

impl Source {
    /// Frees the lists of a former primary.
    pub(super) fn forget(&self) {
        if let Ok(mut lists) = self.0.try_lock() {
            *lists = Lists::default();
        }
    }
}

pub(crate) async fn answer(shared: &Arc<Shared>, from: MemberId, query: Query) -> anyhow::Result<Value> {
    ensure!(shared.state().databases().any(|(id, _)| id == from), "only a database member may read the hot set");
    ensure!(shared.serving.load(Relaxed), "this member is not the primary");
    let (runtime, shared) = (&shared.warming.runtime, Arc::clone(shared));
    let work = async move {
        let lists = || shared.warming.source.0.lock();
        Ok(match query {
            Query::Begin { is_demanded } => json!(lists().await.begin(&shared, from, is_demanded).await?),
            Query::Part(number) => json!(lists().await.part(&shared, from, number).await?),
            Query::Turnover { loaded_bytes } => json!(pace::turnover(loaded_bytes, warmer(&shared)?.usage().await?)),
        })
    };
    runtime.spawn(timeout(TIMEOUT, work)).await?.context("the primary could not list its cache in time")?
}

fn warmer(shared: &Shared) -> anyhow::Result<Box<dyn CacheWarmer>> {
    shared.operations.engine.as_ref().and_then(|engine| engine.cache_warmer()).context("this member has no cache")
}

impl Lists {
    async fn begin(&mut self, shared: &Shared, replica: MemberId, is_demanded: bool) -> anyhow::Result<Summary> {
        let age_max = |list: &List| if is_demanded { DEMANDED_AGE_MAX } else { pace::rest(list.took, Duration::ZERO) };
        if self.newest.as_ref().is_none_or(|list| list.made_at.elapsed() > age_max(list)) {
            self.refresh(shared, warmer(shared)?.as_ref(), is_demanded).await?;
        }
        let Some(list) = &self.newest else { return Ok(Summary::default()) };
        self.in_use.insert(replica, Arc::clone(list));
        let skipped = list.hot_set.skipped().iter().take(SKIPPED_LISTED_MAX).cloned().collect();
        Ok(Summary {
            id: list.id,
            parts: list.hot_set.part_count(),
            skipped,
            bytes: list.hot_set.bytes(),
            loaded_bytes: Some(list.usage.loaded_bytes),
        })
    }

    async fn refresh(&mut self, shared: &Shared, warmer: &dyn CacheWarmer, is_demanded: bool) -> anyhow::Result<()> {
        let (usage, started) = (warmer.usage().await?, Instant::now());
        if self.newest.as_ref().map_or_else(
            || pace::is_worth_copying(usage),
            |list| is_demanded || self.is_outdated || pace::has_changed(list.usage, usage),
        ) {
            let (hot_set, id) = (warmer.list(shared.host()).await?, regent_node::random::number());
            tracing::debug!(parts = hot_set.part_count(), took = ?started.elapsed(), "Listed the cache");
            self.newest = Some(Arc::new(List { id, hot_set, usage, made_at: Instant::now(), took: started.elapsed() }));
            self.is_outdated = false;
        }
        Ok(())
    }

    async fn part(&mut self, shared: &Shared, replica: MemberId, number: usize) -> anyhow::Result<(Option<Part>, Duration)> {
        let (list, started) = (self.in_use.get(&replica).context("the primary's agent has restarted")?, Instant::now());
        let part = list.hot_set.part(shared.host(), number).await;
        self.is_outdated |= part.is_none() && self.newest.as_ref().is_some_and(|newest| newest.id == list.id);
        Ok((part, started.elapsed()))
    }
}
