//! Answers questions about a backup history from its summary, and reads piece headers only where an answer depends on them.

mod planner;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};

use super::Place;
use super::summaries::DOWNLOADED;
use crate::catalogue::{Base, Catalogue, PieceId, Plan, Refusal, Span, Wish};
use crate::error::Error;
use crate::layout::{BaseId, Began, Founding, Piece, Reign, name};
use crate::lives::Answer;
use crate::summary::{self, Block, Source};

/// The blocks that still grow: the newest indexes, and the pieces after them.
const GROWING: usize = 2;

/// Gives the same answers as a [`Catalogue`], without holding every piece header.
#[derive(Debug)]
pub struct Outline {
    place: Place,
    /// The epochs that have a folder in the archive, even an empty one.
    reigns: Vec<Reign>,
    began: BTreeMap<Reign, Began>,
    blocks: Vec<Block>,
    /// So many of the blocks are summarized. The others still grow, and are always open.
    summarized: usize,
    /// All headers of some blocks, by their places in `blocks`.
    open: BTreeMap<usize, Vec<Piece>>,
    /// Whether the stored summary differs.
    has_changed: bool,
    /// See [`Outline::skip`].
    skipped: BTreeMap<BaseId, String>,
    /// It must not leave the crate: its plans lack the omitted pieces.
    pub(super) catalogue: Catalogue,
}

impl Place {
    /// Reads the base backups and the summary of the archive. It needs no key, and writes nothing.
    ///
    /// # Errors
    ///
    /// The repository cannot be read.
    pub async fn outline(&self) -> Result<Outline, Error> {
        Box::pin(Outline::read(self, self.bases())).await
    }

    pub(super) async fn outline_of(&self, bases: Vec<Base>) -> Result<Outline, Error> {
        Box::pin(Outline::read(self, ready(Ok(bases)))).await
    }

    /// Like [`Catalogue::go_on`]: plans the recovery of a copy that is not in the repository.
    ///
    /// # Errors
    ///
    /// The repository cannot be read.
    pub async fn plan_from(&self, copy: Base, wish: &Wish) -> Result<Result<Plan, Refusal>, Error> {
        let mut outline = self.outline_of(vec![copy.clone()]).await?;
        outline.open_for(wish).await?;
        let mut found = outline.catalogue.clone().go_on(copy, wish);
        if let Ok(plan) = &mut found {
            outline.fill(plan).await?;
        }
        Ok(found)
    }
}

impl Outline {
    /// Like [`Answer::of`].
    ///
    /// # Errors
    ///
    /// The repository cannot be read.
    pub async fn answer(&mut self, founding: Founding, wish: &Wish) -> Result<Answer, Error> {
        let answer = self.answer_as_read(founding.clone(), wish).await;
        if self.reread_if_stale(&answer).await? { self.answer_as_read(founding, wish).await } else { answer }
    }

    async fn answer_as_read(&mut self, founding: Founding, wish: &Wish) -> Result<Answer, Error> {
        self.open_for(wish).await?;
        let mut answer = Answer::of(founding, &self.catalogue, wish);
        if let Ok((plan, _)) = &mut answer.found {
            self.fill(plan).await?;
        }
        Ok(answer)
    }

    /// See [`Catalogue::bases`].
    #[must_use]
    pub fn bases(&self) -> &[Base] {
        self.catalogue.bases()
    }

    /// See [`Catalogue::out_of_reach`].
    #[must_use]
    pub fn out_of_reach(&self) -> Option<Span> {
        self.catalogue.out_of_reach()
    }

    /// See [`Catalogue::leave_out`].
    pub fn leave_out(&mut self, base: &BaseId) {
        self.catalogue.leave_out(base);
    }

    /// Brings the stored summary up to date.
    pub(super) async fn save(&self) -> Result<(), Error> {
        let blocks: Vec<&Block> = self.blocks[..self.summarized].iter().filter(|block| block.is_complete()).collect();
        if self.has_changed && self.place.last.is_none() { self.place.replace_summary(&blocks).await } else { Ok(()) }
    }

    /// The objects with the headers of each block.
    pub(super) fn sources(&self) -> impl Iterator<Item = (Reign, Vec<Source>)> {
        self.blocks.iter().map(|block| (block.reign, block.sources.clone()))
    }

    /// Opens blocks until none of the `needed` pieces is omitted.
    pub(super) async fn open_needed(&mut self, needed: impl Fn(&Catalogue) -> Vec<PieceId>) -> Result<(), Error> {
        while !self.open_some(&needed(&self.catalogue)).await?.is_empty() {}
        Ok(())
    }

    async fn read(place: &Place, bases: impl Future<Output = Result<Vec<Base>, Error>>) -> Result<Self, Error> {
        let (bases, mut outline) = tokio::try_join!(bases, Self::read_log(place, place.summary()))?;
        let settled = outline.settle(bases).await;
        if !outline.reread_if_stale(&settled).await? {
            settled?;
        }
        Ok(outline)
    }

    /// Reads every index instead of the summary.
    pub(super) async fn from_indexes(place: &Place) -> Result<Self, Error> {
        let mut outline = Box::pin(Self::read_log(place, ready(Ok(Vec::new())))).await?;
        outline.settle(place.bases().await?).await.map(|()| outline)
    }

    /// A header can be damaged after it was summarized. Returns whether `result` failed for that reason.
    async fn reread_if_stale<T>(&mut self, result: &Result<T, Error>) -> Result<bool, Error> {
        if !matches!(result, Err(Error::Damaged { name, .. }) if name == name::SUMMARY) {
            return Ok(false);
        }
        let (bases, skipped) = (self.bases().to_vec(), std::mem::take(&mut self.skipped));
        *self = Self { skipped, ..Box::pin(Self::read_log(&self.place, ready(Ok(Vec::new())))).await? };
        self.settle(bases).await.map(|()| true)
    }

    async fn settle(&mut self, bases: Vec<Base>) -> Result<(), Error> {
        self.place.check_access().await?;
        self.rebuild(bases);
        self.open_some(&Vec::from_iter(self.place.last)).await?;
        self.pin_bases().await?;
        if let Some((reign, _)) = self.place.last {
            let end = self.catalogue.line().last().map(|last| last.complete);
            let is_later = |base: &&Base| match base.manifest.promotion {
                Some(promotion) if promotion.reign != reign => promotion.reign > reign,
                _ => Some(base.manifest.at) > end && !self.catalogue.has_archived(&base.manifest.position),
            };
            for id in self.bases().iter().filter(is_later).map(|base| base.id.clone()).collect::<Vec<_>>() {
                self.skip(id, "it belongs to another fork");
            }
        }
        Ok(())
    }

    /// Takes what is valid of the stored summary, and summarizes the rest block by block.
    async fn read_log(place: &Place, summary: impl Future<Output = Result<Vec<Block>, Error>>) -> Result<Self, Error> {
        let (listed, stored) = tokio::try_join!(place.sources(), summary)?;
        let (stored_blocks, reigns) = (stored.len(), listed.iter().map(|(reign, _)| *reign).collect::<Vec<_>>());
        let mut blocks = summary::blocks(&listed, stored);
        let grows = |block: &&Block| block.kept.is_empty() && Some(&block.reign) == reigns.last();
        let summarized = blocks.len() - blocks.iter().rev().take(GROWING).take_while(grows).count();
        let unread: Vec<usize> = (0..blocks.len()).filter(|block| blocks[*block].kept.is_empty()).collect();
        let has_changed = stored_blocks != summarized || unread.first().is_some_and(|block| *block < summarized);
        let mut open = BTreeMap::new();
        let headers = place.headers(sources(&blocks, &unread)).zip(stream::iter(unread));
        let summarize = headers.map(|(pieces, block)| {
            if block < summarized {
                blocks[block].summarize(&pieces?, |_| false);
            } else {
                open.insert(block, pieces?);
            }
            Ok(())
        });
        // An epoch's record is stored before its pieces, so after the listing none is missed.
        let (began, ()) = tokio::try_join!(place.epochs(), summarize.try_collect::<()>())?;
        let (skipped, catalogue) = Default::default();
        Ok(Self { place: place.clone(), reigns, began, blocks, summarized, open, has_changed, skipped, catalogue })
    }

    /// Adds the few pieces that each base backup needs to the summary, so that their blocks need not stay open.
    async fn pin_bases(&mut self) -> Result<(), Error> {
        loop {
            let opened = self.open_some(&self.catalogue.needed_for_bases()).await?;
            if opened.is_empty() {
                return Ok(());
            }
            let pins: BTreeSet<PieceId> = self.catalogue.needed_for_bases().into_iter().collect();
            for place in opened {
                let block = &mut self.blocks[place];
                // A block that gains nothing stays open, or it would be read again and again.
                if pins.iter().any(|pin| block.omits(*pin))
                    && let Some(pieces) = self.open.remove(&place)
                {
                    let reign = block.reign;
                    block.summarize(&pieces, |number| pins.contains(&(reign, number)));
                    self.has_changed = true;
                }
            }
            self.rebuild(self.bases().to_vec());
        }
    }

    async fn open_for(&mut self, wish: &Wish) -> Result<(), Error> {
        match self.catalogue.transaction_id(wish) {
            Some(id) => self.open_blocks(&self.closed(|block| block.may_have_ended(id))).await,
            None => self.open_needed(|catalogue| catalogue.needed_for_wish(wish)).await,
        }
    }

    /// Opens the first few blocks that omit one of these pieces, and returns them.
    async fn open_some(&mut self, needed: &[PieceId]) -> Result<Vec<usize>, Error> {
        let mut blocks = self.closed(|block| needed.iter().any(|piece| block.omits(*piece)));
        blocks.truncate(DOWNLOADED);
        self.open_blocks(&blocks).await?;
        Ok(blocks)
    }

    async fn open_blocks(&mut self, blocks: &[usize]) -> Result<(), Error> {
        if !blocks.is_empty() {
            let headers: Vec<Vec<Piece>> = self.headers(blocks.to_vec()).try_collect().await?;
            self.open.extend(blocks.iter().copied().zip(headers));
            self.rebuild(self.bases().to_vec());
        }
        Ok(())
    }

    /// Replaces a plan's pieces with all pieces of the same range.
    async fn fill(&self, plan: &mut Plan) -> Result<(), Error> {
        let epochs = plan.pieces.chunk_by(|a, b| a.reign == b.reign);
        let ranges: BTreeMap<_, _> = epochs.map(|all| (all[0].reign, all[0].number..=all[all.len() - 1].number)).collect();
        let is_planned = |piece: &Piece| ranges.get(&piece.reign).is_some_and(|range| range.contains(&piece.number));
        let open = self.open.values().flatten().filter(|piece| is_planned(piece));
        let mut pieces: Vec<Piece> = open.map(|piece| self.catalogue.cut(piece.clone())).collect();
        let mut headers = self.headers(self.closed(|block| ranges.get(&block.reign).is_some_and(|range| block.overlaps(range))));
        while let Some(some) = headers.try_next().await? {
            pieces.extend(some.into_iter().filter(is_planned).map(|piece| self.catalogue.cut(piece)));
        }
        pieces.sort_by_key(|piece| (piece.reign, piece.number));
        // Only the last position of a plan has PostgreSQL's timeline history.
        if let Some((last, planned)) = pieces.last_mut().zip(plan.pieces.pop()) {
            last.reaches = planned.reaches;
        }
        plan.pieces = pieces;
        Ok(())
    }

    /// Reads summarized blocks again. A piece that was deleted meanwhile must not vanish from a plan unnoticed.
    fn headers(&self, blocks: Vec<usize>) -> impl Stream<Item = Result<Vec<Piece>, Error>> + Unpin {
        const CHANGED: &str = "the archive no longer matches it: try again, and delete this folder if the error remains";
        self.place.headers(sources(&self.blocks, &blocks)).zip(stream::iter(blocks)).map(|(pieces, block)| {
            Some(pieces?)
                .filter(|pieces| self.blocks[block].matches(pieces))
                .ok_or_else(|| Error::damaged(name::SUMMARY, CHANGED))
        })
    }

    fn closed(&self, is_wanted: impl Fn(&Block) -> bool) -> Vec<usize> {
        (0..self.blocks.len()).filter(|block| !self.open.contains_key(block) && is_wanted(&self.blocks[*block])).collect()
    }

    fn rebuild(&mut self, bases: Vec<Base>) {
        let mut pieces: BTreeMap<Reign, Vec<Piece>> = self.reigns.iter().map(|reign| (*reign, Vec::new())).collect();
        let mut omitted = BTreeMap::new();
        for (place, block) in self.blocks.iter().enumerate() {
            let open = self.open.get(&place);
            pieces.entry(block.reign).or_default().extend_from_slice(open.unwrap_or(&block.kept));
            if open.is_none() {
                omitted.extend(block.omitted.iter().map(|(next, some)| ((block.reign, *next), some.clone())));
            }
        }
        let mut damage = self.place.noted();
        if let Some(last) = self.place.last {
            pieces.values_mut().for_each(|pieces| pieces.retain(|piece| piece.id() <= last));
            damage.retain(|damage| damage.pieces().is_none_or(|range| *range.start() <= last));
        }
        self.catalogue = Catalogue::new(bases, pieces, self.began.clone()).omitting(omitted).with_damage(damage);
        self.catalogue.unusable.extend(self.skipped.clone());
    }
}

fn sources(blocks: &[Block], places: &[usize]) -> Vec<(Reign, Vec<Source>)> {
    places.iter().map(|place| (blocks[*place].reign, blocks[*place].sources.clone())).collect()
}

#[cfg(test)]
mod history;
#[cfg(test)]
mod tests;
