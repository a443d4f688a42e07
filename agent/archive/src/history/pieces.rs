//! Pieces (archived chunks of WAL or binlog), their headers, and the indexes that list many headers at once.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::envelope::Envelope;
use super::{BackupHistory, PARALLEL_READS, blocking};
use crate::error::Error;
use crate::layout::{EpochId, Piece, name};
use crate::object_codec;

/// Bytes read from the start of a piece, which usually cover its header.
const HEADER_PREFIX_LEN: u64 = 16 << 10;

impl BackupHistory {
    /// The epochs that have a directory in the archive, in order.
    pub(super) async fn archived_epochs(&self) -> Result<Vec<EpochId>, Error> {
        let all = self.repo.list_dirs(name::LOG).await?.into_iter().filter_map(|dir| dir.parse().ok());
        Ok(all.filter(|epoch| self.fork_point.is_none_or(|(last, _)| *epoch <= last)).collect())
    }

    /// The first piece, last piece and size of each index of an epoch, in order.
    pub(super) async fn indexes(&self, epoch: EpochId) -> Result<Vec<(u64, u64, u64)>, Error> {
        let parse = |(name, bytes): &(String, u64)| {
            let (first, last) = name.split_once('-')?;
            Some((first.parse().ok()?, last.parse().ok()?, *bytes))
        };
        Ok(self.repo.list(&format!("{}/{epoch}", name::INDEX), None).await?.iter().filter_map(parse).collect())
    }

    /// The headers of an epoch's newest pieces, which are in no index yet.
    pub(crate) async fn unindexed_headers(&self, epoch: EpochId) -> Result<Vec<Piece>, Error> {
        let indexed = self.indexes(epoch).await?.last().map(|(_, last, _)| *last);
        let rest = self.repo.numbered_after(&format!("{}/{epoch}", name::LOG), indexed).await?;
        self.find_headers(epoch, rest.into_iter().map(|(number, _)| number).collect()).await
    }

    pub(super) async fn find_headers(&self, epoch: EpochId, numbers: Vec<u64>) -> Result<Vec<Piece>, Error> {
        // Skip missing pieces: a piece that exceeds the maximum backup age may be deleted after it was listed.
        let headers = stream::iter(numbers).map(|number| self.find_header(epoch, number)).buffered(2 * PARALLEL_READS);
        Ok(headers.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    pub(super) async fn read_header(&self, epoch: EpochId, number: u64) -> Result<(Piece, Envelope), Error> {
        let name = name::piece(epoch, number);
        let mut start = self.repo.get_prefix(&name, HEADER_PREFIX_LEN).await?;
        if !start.contains(&b'\n') {
            start = self.repo.get(&name).await?;
        }
        Envelope::split(&name, &start).map(|(piece, envelope, _)| (piece, envelope))
    }

    /// Reads a piece's header. Returns `None` if the piece is damaged or was deleted. Even the newest piece can be deleted once
    /// it exceeds the maximum backup age.
    pub(crate) async fn find_header(&self, epoch: EpochId, number: u64) -> Result<Option<Piece>, Error> {
        Ok(self.find_with_envelope(epoch, number).await?.map(|(piece, _)| piece))
    }

    pub(crate) async fn find_with_envelope(&self, epoch: EpochId, number: u64) -> Result<Option<(Piece, Envelope)>, Error> {
        self.tolerate_unreadable(self.read_header(epoch, number).await)
    }

    /// Encodes a piece: its header, then its compressed and encrypted log bytes.
    pub(crate) async fn encode_piece(&self, piece: Piece, envelope: Envelope, bytes: Vec<u8>) -> Result<(Piece, Bytes), Error> {
        let repo = self.repo.clone();
        blocking(move || {
            let encoded = object_codec::encode(&bytes, repo.key()).map_err(|error| Error::damaged("a piece", error))?;
            let piece = Piece { stored: encoded.len() as u64, ..piece.without_ancestors() };
            let object = envelope.wrap(&piece, &encoded).map_err(|error| Error::damaged("a piece", error))?;
            Ok((piece, object.into()))
        })
        .await
    }

    /// Uploads a piece. It is safe to retry after a lost reply.
    pub(crate) async fn put_piece(&self, piece: &Piece, object: Bytes) -> Result<(), Error> {
        self.repo.put(&name::piece(piece.reign, piece.number), object).await
    }

    /// The number of an epoch's newest piece.
    pub(crate) async fn last_piece(&self, epoch: EpochId) -> Result<Option<u64>, Error> {
        let indexed = self.indexes(epoch).await?.last().map(|(_, last, _)| *last);
        let rest = self.repo.numbered_after(&format!("{}/{epoch}", name::LOG), indexed).await?;
        Ok(rest.last().map(|(number, _)| *number).or(indexed))
    }

    /// Stores the headers of consecutive pieces of one epoch, so that one request can read them all.
    pub(crate) async fn store_index(&self, pieces: &[Piece]) -> Result<(), Error> {
        let (Some(first), Some(last)) = (pieces.first(), pieces.last()) else { return Ok(()) };
        let name = name::index(first.reign, first.number, last.number);
        let next = pieces.windows(2).map(|pair| {
            let previous_end = pair[1].previous_end.clone().filter(|_| pair[0].number + 1 != pair[1].number);
            Piece { previous_end, ..pair[1].clone() }
        });
        let listed: Vec<Piece> = [first.clone()].into_iter().chain(next).collect();
        let text = serde_json::to_vec(&listed).map_err(|error| Error::damaged(&name, error))?;
        let encoded = object_codec::encode(&text, None).map_err(|error| Error::damaged(&name, error))?;
        self.repo.put(&name, encoded).await
    }
}

pub(super) fn parse_index(name: &str, encoded: &[u8]) -> Result<Vec<Piece>, Error> {
    let text = object_codec::decode(encoded, None).map_err(|reason| Error::damaged(name, reason))?;
    let pieces: Vec<Piece> = serde_json::from_slice(&text).map_err(|error| Error::damaged(name, error))?;
    Ok(pieces.into_iter().map(Piece::shrunk).collect())
}
