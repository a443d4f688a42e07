//! Archived pieces of WAL or binlog, their headers, and the indexes that list many headers at once.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::envelope::Envelope;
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
        let all = self.store.folders(name::LOG).await?.into_iter().filter_map(|folder| folder.parse().ok());
        Ok(all.filter(|reign| self.last.is_none_or(|(last, _)| *reign <= last)).collect())
    }

    /// The first piece, last piece and size of each index of an epoch, in order.
    pub(super) async fn indexes(&self, reign: Reign) -> Result<Vec<(u64, u64, u64)>, Error> {
        let parse = |(name, bytes): &(String, u64)| {
            let (first, last) = name.split_once('-')?;
            Some((first.parse().ok()?, last.parse().ok()?, *bytes))
        };
        Ok(self.store.list(&format!("{}/{reign}", name::INDEX), None).await?.iter().filter_map(parse).collect())
    }

    /// The headers of an epoch's newest pieces, which are in no index yet.
    pub(crate) async fn loose(&self, reign: Reign) -> Result<Vec<Piece>, Error> {
        let indexed = self.indexes(reign).await?.last().map(|(_, last, _)| *last);
        let rest = self.store.numbered_after(&format!("{}/{reign}", name::LOG), indexed).await?;
        self.find_headers(reign, rest.into_iter().map(|(number, _)| number).collect()).await
    }

    pub(super) async fn find_headers(&self, reign: Reign, numbers: Vec<u64>) -> Result<Vec<Piece>, Error> {
        // A disposal may delete a piece after it was listed.
        let headers = stream::iter(numbers).map(|number| self.find_header(reign, number)).buffered(2 * MANY);
        Ok(headers.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    pub(super) async fn first_line(&self, reign: Reign, number: u64) -> Result<(Piece, Envelope), Error> {
        let name = name::piece(reign, number);
        let mut start = self.store.get_start(&name, HEADER).await?;
        if !start.contains(&b'\n') {
            start = self.store.get(&name).await?;
        }
        Envelope::split(&name, &start).map(|(piece, envelope, _)| (piece, envelope))
    }

    /// A header, or `None` if the piece is damaged or was deleted. The disposal deadline can delete even the newest.
    pub(crate) async fn find_header(&self, reign: Reign, number: u64) -> Result<Option<Piece>, Error> {
        Ok(self.tolerate(self.first_line(reign, number).await)?.map(|(piece, _)| piece))
    }

    /// Makes the object of a piece: what is known of it, then the bytes of its extents in their order.
    pub(crate) async fn seal_piece(&self, piece: Piece, envelope: Envelope, bytes: Vec<u8>) -> Result<(Piece, Bytes), Error> {
        let store = self.store.clone();
        blocking(move || {
            let sealed = seal::seal(&bytes, store.key()).map_err(|error| Error::damaged("a piece", error))?;
            let piece = Piece { stored: sealed.len() as u64, ..piece.without_ancestors() };
            let object = envelope.wrap(&piece, &sealed).map_err(|error| Error::damaged("a piece", error))?;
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
        let next = pieces.windows(2).map(|pair| {
            let starts = pair[1].starts.clone().filter(|_| pair[0].number + 1 != pair[1].number);
            Piece { starts, ..pair[1].clone() }
        });
        let listed: Vec<Piece> = [first.clone()].into_iter().chain(next).collect();
        let text = serde_json::to_vec(&listed).map_err(|error| Error::damaged(&name, error))?;
        let sealed = seal::seal(&text, None).map_err(|error| Error::damaged(&name, error))?;
        self.store.put(&name, sealed).await
    }
}

pub(super) fn parse_index(name: &str, sealed: &[u8]) -> Result<Vec<Piece>, Error> {
    let text = seal::open(sealed, None).map_err(|why| Error::damaged(name, why))?;
    let pieces: Vec<Piece> = serde_json::from_slice(&text).map_err(|error| Error::damaged(name, error))?;
    Ok(pieces.into_iter().map(Piece::tight).collect())
}
