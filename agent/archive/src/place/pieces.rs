//! Archived pieces of WAL or binlog, their headers, and the indexes that list many headers at once.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{MANY, Place, blocking};
use crate::error::Error;
use crate::layout::{Piece, Reign, name};
use crate::seal;

/// Bytes of a piece in which its header is found.
const HEADER: u64 = 16 << 10;

// === impl Place ===

impl Place {
    /// The epochs that have a folder in the archive, in order.
    pub(super) async fn reigns(&self) -> Result<Vec<Reign>, Error> {
        Ok(self.store.folders(name::LOG).await?.iter().filter_map(|folder| folder.parse().ok()).collect())
    }

    /// The first piece, last piece and size of each index of an epoch, in order.
    pub(super) async fn indexes(&self, reign: Reign) -> Result<Vec<(u64, u64, u64)>, Error> {
        let parse = |(name, bytes): &(String, u64)| {
            let (first, last) = name.split_once('-')?;
            Some((first.parse().ok()?, last.parse().ok()?, *bytes))
        };
        Ok(self.store.list(&format!("{}/{reign}", name::INDEX), None).await?.iter().filter_map(parse).collect())
    }

    /// The headers of an epoch's pieces, oldest first, as they were stored.
    pub(super) async fn pieces(&self, reign: Reign) -> Result<Vec<Piece>, Error> {
        let folder = format!("{}/{reign}", name::INDEX);
        let read = |(name, _): (String, u64)| {
            let name = format!("{folder}/{name}");
            async move { parse_index(&name, &self.store.get(&name).await?) }
        };
        let indexes = self.store.list(&folder, None).await?;
        let last = last_indexed(&indexes);
        let mut indexed = stream::iter(indexes).map(read).buffered(MANY);
        let mut pieces: Vec<Piece> = Vec::new();
        while let Some(some) = indexed.try_next().await? {
            // Indexes of earlier releases overlap where the answer to an upload was lost.
            let known = pieces.last().map_or(0, |piece| piece.number);
            pieces.extend(some.into_iter().filter(|piece| piece.number > known));
        }
        pieces.extend(self.behind(reign, last.as_deref()).await?);
        Ok(pieces)
    }

    /// The headers of an epoch's newest pieces, which are in no index yet.
    pub(crate) async fn loose(&self, reign: Reign) -> Result<Vec<Piece>, Error> {
        let indexed = self.indexes(reign).await?.last().map(|(_, last, _)| *last);
        let rest = self.store.numbered_after(&format!("{}/{reign}", name::LOG), indexed).await?;
        self.find_headers(reign, rest.into_iter().map(|(number, _)| number).collect()).await
    }

    async fn behind(&self, reign: Reign, last: Option<&str>) -> Result<Vec<Piece>, Error> {
        let names = self.store.list(&format!("{}/{reign}", name::LOG), last).await?;
        self.find_headers(reign, names.iter().filter_map(|(name, _)| name.parse().ok()).collect()).await
    }

    pub(super) async fn find_headers(&self, reign: Reign, numbers: Vec<u64>) -> Result<Vec<Piece>, Error> {
        // A disposal may delete a piece after it was listed.
        let headers = stream::iter(numbers).map(|number| self.find_header(reign, number)).buffered(2 * MANY);
        Ok(headers.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    /// What a piece says of itself.
    pub(crate) async fn header(&self, reign: Reign, number: u64) -> Result<Piece, Error> {
        let name = name::piece(reign, number);
        let mut start = self.store.get_start(&name, HEADER).await?;
        if !start.contains(&b'\n') {
            start = self.store.get(&name).await?;
        }
        split(&name, &start).map(|(piece, _)| piece)
    }

    /// The same, or `None` if the piece was deleted. The disposal deadline can delete even the newest.
    pub(crate) async fn find_header(&self, reign: Reign, number: u64) -> Result<Option<Piece>, Error> {
        match self.header(reign, number).await {
            Err(Error::Missing { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Makes the object of a piece: what is known of it, then the bytes of its extents in their order.
    pub(crate) async fn seal_piece(&self, piece: Piece, bytes: Vec<u8>) -> Result<(Piece, Bytes), Error> {
        let store = self.store.clone();
        blocking(move || {
            let sealed = seal::seal(&bytes, store.key()).map_err(|error| Error::damaged("a piece", error))?;
            let piece = Piece { stored: sealed.len() as u64, ..piece.without_ancestors() };
            let mut object = serde_json::to_vec(&piece).map_err(|error| Error::damaged("a piece", error))?;
            object.push(b'\n');
            object.extend(sealed);
            Ok((piece, object.into()))
        })
        .await
    }

    /// Stores a piece; again, if the answer was lost.
    pub(crate) async fn put_piece(&self, piece: &Piece, object: Bytes) -> Result<(), Error> {
        self.store.put(&name::piece(piece.reign, piece.number), object).await
    }

    /// The number of an epoch's newest piece.
    pub(crate) async fn last_piece(&self, reign: Reign) -> Result<Option<u64>, Error> {
        let indexed = self.indexes(reign).await?.last().map(|(_, last, _)| *last);
        let rest = self.store.numbered_after(&format!("{}/{reign}", name::LOG), indexed).await?;
        Ok(rest.last().map(|(number, _)| *number).or(indexed))
    }

    /// Stores the headers of pieces that follow each other in one epoch, so that nobody must read them one by one.
    pub(crate) async fn store_index(&self, pieces: &[Piece]) -> Result<(), Error> {
        let (Some(first), Some(last)) = (pieces.first(), pieces.last()) else { return Ok(()) };
        let name = name::index(first.reign, first.number, last.number);
        let text = serde_json::to_vec(pieces).map_err(|error| Error::damaged(&name, error))?;
        let sealed = seal::seal(&text, None).map_err(|error| Error::damaged(&name, error))?;
        self.store.put(&name, sealed).await
    }
}

pub(super) fn parse_index(name: &str, sealed: &[u8]) -> Result<Vec<Piece>, Error> {
    let text = seal::open(sealed, None).map_err(|why| Error::damaged(name, why))?;
    let pieces: Vec<Piece> = serde_json::from_slice(&text).map_err(|error| Error::damaged(name, error))?;
    Ok(pieces.into_iter().map(Piece::tight).collect())
}

/// The number of the last piece that an index names, as it stands in its name.
fn last_indexed(indexes: &[(String, u64)]) -> Option<String> {
    indexes.last().and_then(|(name, _)| Some(name.split_once('-')?.1.to_owned()))
}

/// Header and rest of a piece.
pub(super) fn split<'a>(name: &str, object: &'a [u8]) -> Result<(Piece, &'a [u8]), Error> {
    let end = object.iter().position(|byte| *byte == b'\n').ok_or_else(|| Error::damaged(name, "it has no header"))?;
    let piece = serde_json::from_slice(&object[..end]).map_err(|error| Error::damaged(name, error))?;
    Ok((piece, &object[end + 1..]))
}
