//! Reads and replaces the stored summary, and reads the headers that its blocks stand for.

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};

use super::pieces::parse_index;
use super::{MANY, Place, blocking};
use crate::error::Error;
use crate::layout::{BaseId, Piece, Reign, name};
use crate::seal;
use crate::summary::{Block, Source, index_sources};

/// Blocks that are downloaded at once, and that are parsed at once. A parsed block takes some megabytes.
pub(super) const DOWNLOADED: usize = 4;
const PARSED: usize = 2;

/// The objects of one block: compressed indexes with their names and first new pieces, or single headers.
type Downloaded = (Vec<(String, u64, Bytes)>, Vec<Piece>);

impl Place {
    /// The indexes and the unindexed pieces of each epoch, in order.
    pub(super) async fn sources(&self) -> Result<Vec<(Reign, Vec<Source>)>, Error> {
        let list = |reign: Reign| async move {
            let mut sources = index_sources(&self.indexes(reign).await?);
            let indexed = sources.last().map(|source| source.to);
            let rest = self.store.numbered_after(&format!("{}/{reign}", name::LOG), indexed).await?;
            sources.extend(rest.into_iter().map(|(number, bytes)| Source { from: number, to: number, index: None, bytes }));
            Ok((reign, sources))
        };
        stream::iter(self.reigns().await?).map(list).buffered(MANY).try_collect().await
    }

    /// All headers of each of these blocks, which are given by epoch and sources.
    pub(super) fn headers(&self, blocks: Vec<(Reign, Vec<Source>)>) -> impl Stream<Item = Result<Vec<Piece>, Error>> + Unpin {
        let parse = |(indexes, mut pieces): Downloaded| {
            blocking(move || {
                for (name, from, sealed) in indexes {
                    pieces.extend(parse_index(&name, &sealed)?.into_iter().filter(|piece| piece.number >= from));
                }
                Ok(pieces)
            })
        };
        let downloads = stream::iter(blocks).map(|(reign, sources)| self.download(reign, sources));
        downloads.buffered(DOWNLOADED).map_ok(parse).try_buffered(PARSED)
    }

    async fn download(&self, reign: Reign, sources: Vec<Source>) -> Result<Downloaded, Error> {
        let (mut indexes, mut singles) = (Vec::new(), Vec::new());
        for source in sources {
            match source.index.map(|first| name::index(reign, first, source.to)) {
                Some(name) => indexes.push(async move { self.store.get(&name).await.map(|sealed| (name, source.from, sealed)) }),
                None => singles.push(source.to),
            }
        }
        Ok((try_join_all(indexes).await?, self.find_headers(reign, singles).await?))
    }

    /// The newest summary. It is empty if there is none or it is damaged: the indexes have the same facts.
    pub(super) async fn summary(&self) -> Result<Vec<Block>, Error> {
        // The archiver may replace it between the two requests.
        for _ in 0..2 {
            let Some((_, name)) = self.summary_names().await?.pop() else { break };
            let sealed = match self.store.get(&name).await {
                Err(Error::Missing { .. }) => continue,
                sealed => sealed?,
            };
            let blocks = seal::open(&sealed, None).and_then(|text| serde_json::from_slice(&text).map_err(|why| why.to_string()));
            return Ok(blocks.inspect_err(|why| tracing::warn!(name, why, "Ignoring the archive summary")).unwrap_or_default());
        }
        Ok(Vec::new())
    }

    /// Stores a summary under a new name, unless it is empty, and deletes the older ones.
    pub(super) async fn replace_summary(&self, blocks: &[Block]) -> Result<(), Error> {
        let older = self.summary_names().await?;
        if !blocks.is_empty() {
            let number = older.last().map_or(1, |(number, _)| number.saturating_add(1));
            let name = format!("{}/{number:010}-{}", name::SUMMARY, BaseId::unused());
            let text = serde_json::to_vec(blocks).map_err(|error| Error::damaged(&name, error))?;
            self.store.put(&name, seal::seal(&text, None).map_err(|error| Error::damaged(&name, error))?).await?;
        }
        self.store.delete_all(older.into_iter().map(|(_, name)| name).collect()).await
    }

    /// Their serial numbers and names, oldest first. Names that Regent did not give are left out.
    pub(super) async fn summary_names(&self) -> Result<Vec<(u64, String)>, Error> {
        let parse = |(file, _): (String, u64)| {
            let (number, unique) = file.split_once('-')?;
            unique.parse::<BaseId>().ok()?.time()?;
            Some((number.parse().ok()?, format!("{}/{file}", name::SUMMARY)))
        };
        Ok(self.store.list(name::SUMMARY, None).await?.into_iter().filter_map(parse).collect())
    }
}
