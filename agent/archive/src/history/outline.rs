//! Queries a backup history through its summary, and reads the headers of pieces (archived WAL or binlog chunks) only where a
//! result depends on them. Headers are summarized and loaded in blocks of consecutive pieces.

mod planner;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::RangeInclusive;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};

use super::BackupHistory;
use super::summaries::PARALLEL_BLOCK_DOWNLOADS;
use crate::catalogue::{BaseBackup, Catalogue, PieceId, Plan, RecoveryTarget, Refusal, Span};
use crate::error::Error;
use crate::layout::{BaseId, EpochId, EpochStart, HistoryRecord, Piece, name};
use crate::selection::HistoryPlan;
use crate::summary::{self, Block, Source};
use crate::unreplayable::Unreplayable;

/// The number of blocks at the end of the archive that still grow. One block covers the newest indexes (files with the headers of
/// consecutive pieces). The other covers the pieces that are not indexed yet.
const GROWING_BLOCKS: usize = 2;

/// A sparse catalog: gives the same results as a [`Catalogue`], without holding every piece header.
#[derive(Debug)]
pub struct Outline {
    pub(super) history: BackupHistory,
    /// The epochs that have a directory in the archive, even an empty one.
    epochs: Vec<EpochId>,
    epoch_starts: BTreeMap<EpochId, EpochStart>,
    blocks: Vec<Block>,
    /// The number of leading blocks that are summarized. Later blocks still grow, and are always loaded.
    summarized_count: usize,
    /// All headers of the loaded blocks, by index into `blocks`.
    loaded_headers: BTreeMap<usize, Vec<Piece>>,
    /// Whether the summary in the repository differs from `blocks`.
    is_summary_outdated: bool,
    /// The base backups that plans must not start from, each with the reason.
    skipped_bases: BTreeMap<BaseId, String>,
    unreplayable: Vec<Unreplayable>,
    /// The catalog of the pieces in memory. It must not leave the crate, because its restore plans lack all other pieces.
    pub(super) catalogue: Catalogue,
}

impl BackupHistory {
    /// Reads the base backups and the summary of the archive. It needs no key, and writes nothing.
    pub async fn outline(&self) -> Result<Outline, Error> {
        Box::pin(Outline::read(self, self.bases())).await
    }

    pub(super) async fn outline_of(&self, bases: Vec<BaseBackup>) -> Result<Outline, Error> {
        Box::pin(Outline::read(self, ready(Ok(bases)))).await
    }

    /// Like [`Catalogue::plan_from`]: plans the recovery of a copy that is not in the repository.
    pub async fn plan_from(&self, copy: BaseBackup, target: &RecoveryTarget) -> Result<Result<Plan, Refusal>, Error> {
        let mut outline = self.outline_of(vec![copy.clone()]).await?;
        outline.load_for_target(target).await?;
        let mut planned = outline.catalogue.clone().plan_from(copy, target);
        if let Ok(plan) = &mut planned {
            outline.expand_plan(plan).await?;
        }
        Ok(planned)
    }
}

impl Outline {
    /// Plans a restore to `target` like [`HistoryPlan::of`], and loads the piece headers that the plan needs.
    pub async fn plan_restore(&mut self, record: HistoryRecord, target: &RecoveryTarget) -> Result<HistoryPlan, Error> {
        let result = self.plan_once(record.clone(), target).await;
        if self.reread_if_stale(&result).await? { self.plan_once(record, target).await } else { result }
    }

    async fn plan_once(&mut self, record: HistoryRecord, target: &RecoveryTarget) -> Result<HistoryPlan, Error> {
        self.load_for_target(target).await?;
        let mut result = HistoryPlan::of(record, &self.catalogue, target);
        if let Ok((plan, _)) = &mut result.found {
            self.expand_plan(plan).await?;
        }
        Ok(result)
    }

    /// See [`Catalogue::bases`].
    #[must_use]
    pub fn bases(&self) -> &[BaseBackup] {
        self.catalogue.bases()
    }

    /// See [`Catalogue::unrestorable_tail`].
    #[must_use]
    pub fn unrestorable_tail(&self) -> Option<Span> {
        self.catalogue.unrestorable_tail()
    }

    /// See [`Catalogue::exclude`].
    pub fn exclude(&mut self, base: &BaseId) {
        self.catalogue.exclude(base);
    }

    /// Brings the stored summary up to date.
    pub(super) async fn save(&self) -> Result<(), Error> {
        let blocks: Vec<&Block> = self.blocks[..self.summarized_count].iter().filter(|block| block.is_complete()).collect();
        if self.is_summary_outdated && self.history.fork_point.is_none() {
            self.history.replace_summary(&blocks).await
        } else {
            Ok(())
        }
    }

    /// For each block, the repository objects that hold its headers.
    pub(super) fn sources(&self) -> impl Iterator<Item = (EpochId, Vec<Source>)> {
        self.blocks.iter().map(|block| (block.epoch, block.sources.clone()))
    }

    /// Loads blocks until none of the `needed` pieces is omitted.
    pub(super) async fn load_needed(&mut self, needed: impl Fn(&Catalogue) -> Vec<PieceId>) -> Result<(), Error> {
        while !self.load_batch(&needed(&self.catalogue)).await?.is_empty() {}
        Ok(())
    }

    async fn read(history: &BackupHistory, bases: impl Future<Output = Result<Vec<BaseBackup>, Error>>) -> Result<Self, Error> {
        let (bases, mut outline) = tokio::try_join!(bases, Self::read_without_bases(history, history.summary()))?;
        let result = outline.attach_bases(bases).await;
        if !outline.reread_if_stale(&result).await? {
            result?;
        }
        Ok(outline)
    }

    /// Builds the outline by reading every index, and ignores the stored summary.
    pub(super) async fn from_indexes(history: &BackupHistory) -> Result<Self, Error> {
        let mut outline = Box::pin(Self::read_without_bases(history, ready(Ok(Vec::new())))).await?;
        outline.attach_bases(history.bases().await?).await.map(|()| outline)
    }

    /// If `result` failed because the summary is stale (a header was damaged since), rereads all indexes and returns true.
    async fn reread_if_stale<T>(&mut self, result: &Result<T, Error>) -> Result<bool, Error> {
        if !matches!(result, Err(Error::Damaged { name, .. }) if name == name::SUMMARY) {
            return Ok(false);
        }
        let (bases, skipped_bases) = (self.bases().to_vec(), std::mem::take(&mut self.skipped_bases));
        *self = Self { skipped_bases, ..Box::pin(Self::read_without_bases(&self.history, ready(Ok(Vec::new())))).await? };
        self.attach_bases(bases).await.map(|()| true)
    }

    async fn attach_bases(&mut self, bases: Vec<BaseBackup>) -> Result<(), Error> {
        self.history.check_access().await?;
        self.rebuild(bases);
        self.load_batch(&Vec::from_iter(self.history.fork_point)).await?;
        self.keep_base_pieces_in_summary().await?;
        if let Some((epoch, _)) = self.history.fork_point {
            let end = self.catalogue.lineage().last().map(|last| last.complete);
            let is_later = |base: &&BaseBackup| match base.manifest.promotion {
                Some(promotion) if promotion.epoch_id != epoch => promotion.epoch_id > epoch,
                _ => Some(base.manifest.at) > end && !self.catalogue.has_archived(&base.manifest.position),
            };
            for id in self.bases().iter().filter(is_later).map(|base| base.id.clone()).collect::<Vec<_>>() {
                self.skip(id, "it belongs to another fork");
            }
        }
        Ok(())
    }

    /// Reuses the valid blocks of the stored summary, and summarizes the rest block by block.
    async fn read_without_bases(
        history: &BackupHistory,
        summary: impl Future<Output = Result<Vec<Block>, Error>>,
    ) -> Result<Self, Error> {
        let (listed, stored, unreplayable) = tokio::try_join!(history.header_sources(), summary, history.unreplayable())?;
        let (stored_blocks, epochs) = (stored.len(), listed.iter().map(|(epoch, _)| *epoch).collect::<Vec<_>>());
        let mut blocks = summary::blocks(&listed, stored);
        let is_growing = |block: &&Block| block.kept.is_empty() && Some(&block.epoch) == epochs.last();
        let summarized_count = blocks.len() - blocks.iter().rev().take(GROWING_BLOCKS).take_while(is_growing).count();
        let unread: Vec<usize> = (0..blocks.len()).filter(|block| blocks[*block].kept.is_empty()).collect();
        let is_summary_outdated =
            stored_blocks != summarized_count || unread.first().is_some_and(|block| *block < summarized_count);
        let mut loaded_headers = BTreeMap::new();
        let headers = history.headers(sources(&blocks, &unread)).zip(stream::iter(unread));
        let summarize = headers.map(|(pieces, block)| {
            if block < summarized_count {
                blocks[block].summarize(&pieces?, |_| false);
            } else {
                loaded_headers.insert(block, pieces?);
            }
            Ok(())
        });
        // Read the epoch records after the listing: each is stored before its pieces, so none is missed.
        let (epoch_starts, ()) = tokio::try_join!(history.epochs(), summarize.try_collect::<()>())?;
        let (skipped_bases, catalogue) = Default::default();
        Ok(Self {
            history: history.clone(),
            epochs,
            epoch_starts,
            blocks,
            summarized_count,
            loaded_headers,
            is_summary_outdated,
            skipped_bases,
            unreplayable,
            catalogue,
        })
    }

    /// Adds the few pieces that each base backup needs to the summary, so that their blocks need not stay loaded.
    async fn keep_base_pieces_in_summary(&mut self) -> Result<(), Error> {
        loop {
            let indexes = self.load_batch(&self.catalogue.needed_for_bases()).await?;
            if indexes.is_empty() {
                return Ok(());
            }
            let pins: BTreeSet<PieceId> = self.catalogue.needed_for_bases().into_iter().collect();
            for index in indexes {
                let block = &mut self.blocks[index];
                // Unload a block only if its summary gains a needed piece. Otherwise the loop would reread it forever.
                if pins.iter().any(|pin| block.omits(*pin))
                    && let Some(pieces) = self.loaded_headers.remove(&index)
                {
                    let epoch = block.epoch;
                    block.summarize(&pieces, |number| pins.contains(&(epoch, number)));
                    self.is_summary_outdated = true;
                }
            }
            self.rebuild(self.bases().to_vec());
        }
    }

    async fn load_for_target(&mut self, target: &RecoveryTarget) -> Result<(), Error> {
        match self.catalogue.transaction_id(target) {
            Some(id) => self.load_blocks(&self.unloaded_blocks(|block| block.may_contain_xid(id))).await,
            None => self.load_needed(|catalogue| catalogue.needed_for_target(target)).await,
        }
    }

    /// Loads the first few blocks that omit one of these pieces, and returns their indexes.
    async fn load_batch(&mut self, needed: &[PieceId]) -> Result<Vec<usize>, Error> {
        let mut blocks = self.unloaded_blocks(|block| needed.iter().any(|piece| block.omits(*piece)));
        blocks.truncate(PARALLEL_BLOCK_DOWNLOADS);
        self.load_blocks(&blocks).await?;
        Ok(blocks)
    }

    async fn load_blocks(&mut self, blocks: &[usize]) -> Result<(), Error> {
        if !blocks.is_empty() {
            let headers: Vec<Vec<Piece>> = self.headers(blocks.to_vec()).try_collect().await?;
            self.loaded_headers.extend(blocks.iter().copied().zip(headers));
            self.rebuild(self.bases().to_vec());
        }
        Ok(())
    }

    /// Fills in the pieces that the sparse catalog omitted from a plan.
    async fn expand_plan(&self, plan: &mut Plan) -> Result<(), Error> {
        let ranges = number_ranges(&plan.pieces);
        let is_planned = |piece: &Piece| ranges.get(&piece.reign).is_some_and(|range| range.contains(&piece.number));
        let loaded = self.loaded_headers.values().flatten().filter(|piece| is_planned(piece));
        let mut pieces: Vec<Piece> = loaded.map(|piece| self.catalogue.corrected(piece.clone())).collect();
        let mut headers =
            self.headers(self.unloaded_blocks(|block| ranges.get(&block.epoch).is_some_and(|range| block.overlaps(range))));
        while let Some(batch) = headers.try_next().await? {
            pieces.extend(batch.into_iter().filter(is_planned).map(|piece| self.catalogue.corrected(piece)));
        }
        pieces.sort_by_key(|piece| (piece.reign, piece.number));
        // Keep the plan's last position, because only that has PostgreSQL's timeline history.
        if let Some((last, planned)) = pieces.last_mut().zip(plan.pieces.pop()) {
            last.reaches = planned.reaches;
        }
        plan.pieces = pieces;
        Ok(())
    }

    /// The pieces of `sparse` and those that it omits, in order. Only one block's headers are in memory.
    pub(super) fn all_headers(&self, sparse: &[Piece]) -> impl Stream<Item = Result<Piece, Error>> {
        let ranges = number_ranges(sparse);
        let is_needed = |(index, block): &(usize, &Block)| {
            ranges.get(&block.epoch).is_some_and(|range| self.loaded_headers.contains_key(index) || block.overlaps(range))
        };
        let blocks: Vec<usize> = self.blocks.iter().enumerate().filter(is_needed).map(|(index, _)| index).collect();
        let read = move |index: usize| async move {
            let loaded = self.loaded_headers.get(&index).cloned();
            let pieces = if loaded.is_some() { loaded } else { self.headers(vec![index]).try_next().await? };
            Ok::<_, Error>(stream::iter(pieces.into_iter().flatten().map(Ok)))
        };
        let is_wanted = move |piece: &Piece| ready(ranges.get(&piece.reign).is_some_and(|range| range.contains(&piece.number)));
        stream::iter(blocks).then(read).try_flatten().try_filter(is_wanted)
    }

    /// Rereads the headers of summarized blocks. Fails if they changed, so that a deleted piece cannot vanish from a plan
    /// unnoticed.
    fn headers(&self, blocks: Vec<usize>) -> impl Stream<Item = Result<Vec<Piece>, Error>> + Unpin {
        const CHANGED: &str = "the archive no longer matches it: try again, and delete this folder if the error remains";
        self.history.headers(sources(&self.blocks, &blocks)).zip(stream::iter(blocks)).map(|(pieces, block)| {
            Some(pieces?)
                .filter(|pieces| self.blocks[block].matches(pieces))
                .ok_or_else(|| Error::damaged(name::SUMMARY, CHANGED))
        })
    }

    fn unloaded_blocks(&self, is_wanted: impl Fn(&Block) -> bool) -> Vec<usize> {
        (0..self.blocks.len())
            .filter(|block| !self.loaded_headers.contains_key(block) && is_wanted(&self.blocks[*block]))
            .collect()
    }

    fn rebuild(&mut self, bases: Vec<BaseBackup>) {
        let mut pieces: BTreeMap<EpochId, Vec<Piece>> = self.epochs.iter().map(|epoch| (*epoch, Vec::new())).collect();
        let mut omitted = BTreeMap::new();
        for (index, block) in self.blocks.iter().enumerate() {
            let loaded = self.loaded_headers.get(&index);
            pieces.entry(block.epoch).or_default().extend_from_slice(loaded.unwrap_or(&block.kept));
            if loaded.is_none() {
                omitted.extend(block.omitted.iter().map(|(next, run)| ((block.epoch, *next), run.clone())));
            }
        }
        let mut damage = self.history.known_damage();
        if let Some(last) = self.history.fork_point {
            pieces.values_mut().for_each(|pieces| pieces.retain(|piece| piece.id() <= last));
            damage.retain(|damage| damage.pieces().is_none_or(|range| *range.start() <= last));
        }
        self.catalogue = Catalogue::new(bases, pieces, self.epoch_starts.clone()).with_omitted(omitted).with_damage(damage);
        self.catalogue.unusable.extend(self.skipped_bases.clone());
        self.catalogue.unreplayable.clone_from(&self.unreplayable);
    }
}

fn number_ranges(pieces: &[Piece]) -> BTreeMap<EpochId, RangeInclusive<u64>> {
    pieces.chunk_by(|a, b| a.reign == b.reign).map(|all| (all[0].reign, all[0].number..=all[all.len() - 1].number)).collect()
}

fn sources(blocks: &[Block], indexes: &[usize]) -> Vec<(EpochId, Vec<Source>)> {
    indexes.iter().map(|index| (blocks[*index].epoch, blocks[*index].sources.clone())).collect()
}

#[cfg(test)]
mod generator;
#[cfg(test)]
mod tests;
