//! Reads and replaces the archive summary, a cache of the headers of pieces (archived log chunks). Also reads the full headers,
//! in blocks of consecutive pieces.

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};

use super::pieces::parse_index;
use super::{BackupHistory, PARALLEL_READS, blocking};
use crate::damage::Damage;
use crate::error::Error;
use crate::layout::{BaseId, EpochId, Piece, name};
use crate::object_codec;
use crate::summary::{Block, Source, index_sources};

/// How many blocks are downloaded at once.
pub(super) const PARALLEL_BLOCK_DOWNLOADS: usize = 4;
/// How many blocks are parsed at once. A parsed block takes some megabytes.
const PARALLEL_BLOCK_PARSERS: usize = 2;

/// The most pieces that are read one by one in place of a damaged index. It bounds the work that a bogus index name can cause.
const MAX_REREAD_PIECES: u64 = 1 << 16;

/// The objects of one block: compressed indexes with their names, or single headers.
type DownloadedBlock = (Vec<(String, Source, Result<Bytes, Error>)>, Vec<Piece>);

/// Fills small gaps in the listed numbers, because a directory listing is not atomic: it can show a new piece but not its
/// predecessor.
fn fill_listing_gaps(listed: Vec<(u64, u64)>, mut previous: Option<u64>) -> Vec<(u64, u64)> {
    const MAX_FILLED_GAP: usize = 16;
    let fill = |(number, bytes): (u64, u64)| {
        let skipped = previous.replace(number).map_or(number, |previous| previous + 1)..number;
        skipped.take(MAX_FILLED_GAP).map(|skipped| (skipped, 0)).chain([(number, bytes)])
    };
    listed.into_iter().flat_map(fill).collect()
}

impl BackupHistory {
    /// The indexes and the unindexed pieces of each epoch, in order.
    pub(super) async fn header_sources(&self) -> Result<Vec<(EpochId, Vec<Source>)>, Error> {
        let list = |epoch: EpochId| async move {
            let (indexes, dir) = (index_sources(&self.indexes(epoch).await?), format!("{}/{epoch}", name::LOG));
            let first = indexes.first().map_or(0, |source| source.from);
            // Pieces precede the first index only if their own index was deleted.
            let before = async {
                match first > 1 && self.repo.exists(&name::piece(epoch, first - 1)).await? {
                    true => self.repo.numbered_before(&dir, first).await,
                    false => Ok(Vec::new()),
                }
            };
            let (before, after) = tokio::try_join!(before, self.repo.numbered_after(&dir, indexes.last().map(|last| last.to)))?;
            let after = fill_listing_gaps(after, indexes.last().map(|last| last.to));
            let single = |(number, bytes)| Source { from: number, to: number, index: None, bytes };
            Ok((epoch, before.into_iter().map(single).chain(indexes).chain(after.into_iter().map(single)).collect()))
        };
        stream::iter(self.archived_epochs().await?).map(list).buffered(PARALLEL_READS).try_collect().await
    }

    /// Streams the piece headers, one block at a time. A block is an epoch and the indexes or single pieces to read from it.
    pub(super) fn headers(&self, blocks: Vec<(EpochId, Vec<Source>)>) -> impl Stream<Item = Result<Vec<Piece>, Error>> + Unpin {
        let download = move |(epoch, sources)| async move { Ok::<_, Error>((epoch, self.download(epoch, sources).await?)) };
        let downloads = stream::iter(blocks).map(download).buffered(PARALLEL_BLOCK_DOWNLOADS);
        downloads.map_ok(|(epoch, downloaded)| self.parse(epoch, downloaded)).try_buffered(PARALLEL_BLOCK_PARSERS)
    }

    /// Parses a block's indexes. Headers that an index lacks, or that a damaged index held, are read from the pieces themselves.
    async fn parse(&self, epoch: EpochId, (indexes, mut pieces): DownloadedBlock) -> Result<Vec<Piece>, Error> {
        let parse = |(name, source, encoded): (String, Source, Result<Bytes, Error>)| {
            (source, encoded.and_then(|encoded| parse_index(&name, &encoded)))
        };
        for (Source { from, to, .. }, parsed) in blocking(move || Ok(indexes.into_iter().map(parse).collect::<Vec<_>>())).await? {
            let mut listed = parsed.or_else(|error| {
                self.note_damage(Damage::from_error(&error).ok_or(error)?);
                Ok::<_, Error>(Vec::new())
            })?;
            listed.retain(|piece| piece.number >= from);
            if (listed.len() as u64) <= to.saturating_sub(from) {
                let is_absent = |number: &u64| listed.binary_search_by_key(number, |piece| piece.number).is_err();
                let absent = (from..=to.min(from.saturating_add(MAX_REREAD_PIECES))).filter(is_absent).collect();
                listed.extend(self.find_headers(epoch, absent).await?);
                listed.sort_by_key(|piece| piece.number);
            }
            pieces.append(&mut listed);
        }
        Ok(pieces)
    }

    async fn download(&self, epoch: EpochId, sources: Vec<Source>) -> Result<DownloadedBlock, Error> {
        let (mut indexes, mut singles) = (Vec::new(), Vec::new());
        for source in sources {
            match source.index.map(|first| name::index(epoch, first, source.to)) {
                Some(name) => indexes.push(async move { (name.clone(), source, self.repo.get(&name).await) }),
                None => singles.push(source.to),
            }
        }
        Ok((join_all(indexes).await, self.find_headers(epoch, singles).await?))
    }

    /// The newest summary. Empty if it is missing or damaged, which is safe because the indexes have the same information.
    pub(super) async fn summary(&self) -> Result<Vec<Block>, Error> {
        // Retry once, because the archiver may replace the summary between the listing and the download.
        for _ in 0..2 {
            let Some((_, name)) = self.summary_names().await?.pop() else { break };
            let encoded = match self.repo.get(&name).await {
                Err(Error::Missing { .. }) => continue,
                Err(Error::Damaged { .. }) => break,
                encoded => encoded?,
            };
            let blocks = object_codec::decode(&encoded, None)
                .and_then(|text| serde_json::from_slice(&text).map_err(|why| why.to_string()));
            return Ok(blocks.inspect_err(|why| tracing::warn!(name, why, "Ignoring the archive summary")).unwrap_or_default());
        }
        Ok(Vec::new())
    }

    /// Stores a summary under a new name, unless it is empty, and deletes the older ones.
    pub(super) async fn replace_summary(&self, blocks: &[&Block]) -> Result<(), Error> {
        let older = self.summary_names().await?;
        if !blocks.is_empty() {
            let number = older.last().map_or(1, |(number, _)| number.saturating_add(1));
            let name = format!("{}/{number:010}-{}", name::SUMMARY, BaseId::generate());
            let text = serde_json::to_vec(blocks).map_err(|error| Error::damaged(&name, error))?;
            self.repo.put(&name, object_codec::encode(&text, None).map_err(|error| Error::damaged(&name, error))?).await?;
        }
        self.repo.delete_all(older.into_iter().map(|(_, name)| name).collect()).await
    }

    /// The serial number and name of each summary, oldest first. Names that Regent did not generate are skipped.
    pub(super) async fn summary_names(&self) -> Result<Vec<(u64, String)>, Error> {
        let parse = |(file, _): (String, u64)| {
            let (number, unique) = file.split_once('-')?;
            unique.parse::<BaseId>().ok()?.time()?;
            Some((number.parse().ok()?, format!("{}/{file}", name::SUMMARY)))
        };
        Ok(self.repo.list(name::SUMMARY, None).await?.into_iter().filter_map(parse).collect())
    }
}
