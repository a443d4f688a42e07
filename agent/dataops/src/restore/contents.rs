//! Proves a drill's rows: compares a sample of the restored tables with the primary's, by the digests of the consistency check.
//!
//! ```text
//!   primary   read ───────────── read ───────────── read        a chunk with three equal digests had that content all along
//!   archive   ────────────────────────────┤ the drill restores up to here, between the first and the last read
//! ```
//!
//! A chunk can also change and change back between the reads. So a difference in a table with updates or deletes in that time is
//! only a suspicion. It is dropped if the primary shows the restored digest later. Otherwise the drill repeats itself.

mod primary;
mod sample;
mod suspects;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use jiff::Timestamp;
use primary::Primary;
use regent_archive::changes::{ChangeKind, Transaction};
use regent_archive::{Span, has_reached};
use regent_core::Position;
use regent_core::verify::{ChunkDigest, Table, TableChunk, Tables};
use regent_engine::verify::Contents;
use regent_engine::{EngineError, Fault};
use regent_node::config::Config;
pub(super) use suspects::{Suspects, Verdict};
use tokio::time::{Instant, sleep};

use super::plan::RestorePlan;

/// The search for recently changed tables reads about this much of the archive.
const RECENT_LOG_BYTES: u64 = 64 << 20;
const MAX_TRACKED_TABLES: usize = 10_000;
/// The first reads end after this time, because the primary spreads them to stay within `verify_percent`.
const SAMPLE_TIME: Duration = Duration::from_secs(20);
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const READ_ATTEMPTS: usize = 3;
const SAMPLE_ATTEMPTS: usize = 3;
/// Long enough for a failover.
const RETRY_DELAY: Duration = Duration::from_secs(15);

/// The primary's content at the end of a plan.
pub(super) struct Expected {
    primary: Primary,
    version: String,
    chunks: Vec<(TableChunk, ChunkDigest)>,
    /// The tables with updates or deletes between the reads.
    changing: Vec<Table>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Comparison {
    pub(super) tables: u64,
    /// A lower bound: chunks can overlap, so only the largest of each table counts.
    pub(super) rows: u64,
    pub(super) differing: Vec<Table>,
    /// The differing chunks of changing tables.
    suspected: Vec<TableChunk>,
    equal: Vec<TableChunk>,
}

/// Marks the error of a sample that the primary had agreed to.
#[derive(Debug, thiserror::Error)]
#[error("reading the primary has failed {SAMPLE_ATTEMPTS} times")]
pub(super) struct Interrupted;

/// Reads the primary's digests, and moves `plan` to an end of the archive at which they hold. `suspects` are sampled first.
pub(super) async fn record(
    config: &Config,
    plan: &mut RestorePlan,
    replan: impl AsyncFn() -> anyhow::Result<RestorePlan>,
    suspects: &Suspects,
) -> anyhow::Result<Expected> {
    let primary = Primary::new(config)?;
    let (listed, mut attempts) = (primary.tables().await?, 1..SAMPLE_ATTEMPTS);
    println!("Reading a sample of the primary's rows, which can take a few minutes.");
    loop {
        match sample(config, (&primary, listed.clone()), plan, &replan, suspects).await {
            Err(error) if attempts.next().is_some() => println!("Reading the primary again: {error:#}."),
            sampled => return sampled.context(Interrupted),
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn sample(
    config: &Config,
    (primary, listed): (&Primary, Tables),
    plan: &mut RestorePlan,
    replan: impl AsyncFn() -> anyhow::Result<RestorePlan>,
    suspects: &Suspects,
) -> anyhow::Result<Expected> {
    let before = plan.recovery_plan.reaches.clone();
    let recent = changed_tables(config, plan, recent_start(plan), plan.recovery_plan.position.clone()).await?;
    let recent = recent.into_iter().map(|(table, activity)| (table, activity.rows)).collect();
    let (mut chunks, mut position, deadline) = (Vec::new(), None, Instant::now() + SAMPLE_TIME);
    let tables = sample::tables(&suspects.tables(), recent, listed.tables, regent_node::random::number());
    let mut queue = sample::Queue::new(&suspects.chunks, tables);
    while let Some(chunk) = queue.next().filter(|_| Instant::now() < deadline) {
        let Some(read) = primary.read(&chunk).await? else { continue };
        position = Some(read.position.clone());
        chunks.extend(queue.on_read(chunk, read, regent_node::random::number()));
    }
    primary.retain_unchanged(&mut chunks).await?;
    let (since, deadline) = (plan.archived_until(), Instant::now() + ARCHIVE_TIMEOUT);
    while !is_archived(position.as_deref(), plan)? {
        ensure!(Instant::now() < deadline, "the archive has not caught up with the primary");
        if primary.upload().await.is_err() {
            sleep(ARCHIVE_TIMEOUT / 12).await;
        }
        *plan = replan().await?;
    }
    primary.retain_unchanged(&mut chunks).await?;
    let changed = changed_tables(config, plan, since, before).await?;
    let changing = changed.into_iter().filter(|(_, activity)| activity.may_revert).map(|(table, _)| table).collect();
    Ok(Expected { primary: primary.clone(), version: listed.version, chunks, changing })
}

/// Whether the archive has all that the read at `position` has seen.
fn is_archived(position: Option<&str>, plan: &RestorePlan) -> anyhow::Result<bool> {
    let end = &plan.recovery_plan.reaches;
    position.map_or(Ok(true), |text| Ok(has_reached(end, &primary::parse_position(text, end)?)))
}

fn recent_start(plan: &RestorePlan) -> Timestamp {
    let mut bytes = 0;
    let is_recent = |piece: &&regent_archive::Piece| {
        bytes += piece.log_bytes();
        bytes <= RECENT_LOG_BYTES
    };
    plan.recovery_plan
        .pieces
        .iter()
        .rev()
        .take_while(is_recent)
        .last()
        .map_or_else(|| plan.archived_until(), |piece| piece.complete)
}

#[derive(Default)]
struct Activity {
    rows: u64,
    may_revert: bool,
}

/// The tables that the plan changes after the time `from` and after `position`.
async fn changed_tables(
    config: &Config,
    plan: &RestorePlan,
    from: Timestamp,
    position: Position,
) -> anyhow::Result<BTreeMap<Table, Activity>> {
    if has_reached(&position, &plan.recovery_plan.reaches) {
        return Ok(BTreeMap::new());
    }
    let add = |(position, tables): &mut (Position, BTreeMap<Table, Activity>), transaction: Transaction| {
        for change in transaction.changes.iter().filter(|change| !transaction.is_in(position) && !change.table.name.is_empty()) {
            if tables.len() < MAX_TRACKED_TABLES {
                let activity = tables.entry(change.table.clone()).or_default();
                activity.rows += change.rows;
                activity.may_revert |= change.kind != ChangeKind::Insert;
            }
        }
    };
    let span = Span { from, to: plan.archived_until() };
    let (names, mut outline) = (crate::changes::names(Some(config), &plan.history, span).await?, plan.history.outline().await?);
    let ((_, tables), _) = outline.read_changes((span, names), ((position, BTreeMap::new()), add), &|_| {}).await?;
    Ok(tables)
}

impl Expected {
    /// The inner error says why nothing could be compared.
    ///
    /// # Errors
    /// The restored server cannot read what the primary has read.
    pub(super) async fn compare(&self, restored: &dyn Contents) -> Result<anyhow::Result<Comparison>, EngineError> {
        let version = restored.tables(None, 1, QUERY_TIMEOUT).await?.version;
        if version != self.version {
            return Ok(Err(anyhow!("the primary runs the version {}, and this member {version}", self.version)));
        }
        let mut results = Vec::new();
        for (chunk, expected) in &self.chunks {
            let Some(found) = read_restored(restored, chunk).await? else { continue };
            let is_equal = found == *expected || self.changing.contains(&chunk.table) && self.primary.shows(chunk, &found).await;
            let rows = if let ChunkDigest::Rows { rows, .. } = found { rows } else { 0 };
            results.push((chunk, is_equal.then_some(rows)));
        }
        restored.disconnect();
        results.sort_by_key(|(chunk, _)| &chunk.table);
        Ok((!results.is_empty()).then(|| judge(&results, &self.changing)).context("no table had rows that stood still"))
    }
}

/// A cold cache can make the first attempts too slow. `None` if all are.
async fn read_restored(restored: &dyn Contents, chunk: &TableChunk) -> Result<Option<ChunkDigest>, EngineError> {
    for _ in 0..READ_ATTEMPTS {
        match restored.checksum_chunk(chunk, QUERY_TIMEOUT).await {
            Err(error) if error.fault == Fault::Timeout => {}
            read => return read.map(|read| Some(read.seen)),
        }
    }
    Ok(None)
}

/// Each result has a chunk, and its number of rows if it is equal. A table's results are consecutive.
fn judge(results: &[(&TableChunk, Option<u64>)], changing: &[Table]) -> Comparison {
    let mut comparison = Comparison::default();
    for chunks in results.chunk_by(|one, next| one.0.table == next.0.table) {
        let table = &chunks[0].0.table;
        let with_result = |is_equal| chunks.iter().filter(move |(_, rows)| rows.is_some() == is_equal).map(|each| each.0.clone());
        comparison.equal.extend(with_result(true));
        if with_result(false).next().is_none() {
            comparison.tables += 1;
            comparison.rows += chunks.iter().filter_map(|(_, rows)| *rows).max().unwrap_or(0);
        } else if changing.contains(table) {
            comparison.suspected.extend(with_result(false));
        } else {
            comparison.differing.push(table.clone());
        }
    }
    comparison
}

/// Has the primary of a running cluster bring its archive up to the present.
pub(super) async fn upload_now(config: &Config) -> anyhow::Result<()> {
    Primary::new(config)?.upload().await
}

#[cfg(test)]
mod tests {
    use regent_core::verify::ChunkEnd;

    use super::*;

    pub(super) fn chunk(name: &str) -> TableChunk {
        TableChunk { table: Table { name: name.to_owned(), ..Table::default() }, after: None, until: ChunkEnd::End }
    }

    #[test]
    fn difference_is_only_suspected_in_a_table_whose_rows_may_have_changed_back() {
        let [equal, quiet, queue] = ["equal", "quiet", "queue"].map(chunk);
        let results = [(&equal, Some(5)), (&equal, Some(3)), (&quiet, Some(5)), (&quiet, None), (&queue, None)];
        let found = judge(&results, &[equal.table.clone(), queue.table.clone()]);
        assert_eq!((found.tables, found.rows, found.differing, found.suspected), (1, 5, vec![quiet.table], vec![queue]));
    }
}
