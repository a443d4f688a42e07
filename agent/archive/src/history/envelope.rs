//! The stored format of a piece (archived WAL or binlog chunk): a JSON header line, then the compressed and encrypted bytes.

use serde::{Deserialize, Serialize};

use crate::checksum;
use crate::error::Error;
use crate::layout::{EpochStart, Piece};

/// The header fields that are not copied into indexes. Earlier releases neither write nor read them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Envelope {
    /// The checksum of the bytes after the header line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<String>,
    /// If a replay can start at this piece in mid-file: the binlog file's header events, in hexadecimal. They hold no user data.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) file_header: String,
    /// In the first piece of an epoch: a second copy of the epoch's start record.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "began")]
    pub(crate) epoch_start: Option<EpochStart>,
    /// Set if a replica stored the piece from its own log. The extents then say nothing about the primary's files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) from_replica: Option<ReplicaUpload>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReplicaUpload {
    /// The piece ends within a transaction, so only the same upload can continue it.
    #[serde(rename = "partial")]
    Torn,
    #[serde(rename = "last")]
    Whole,
}

#[derive(Serialize)]
struct HeaderLine<'a> {
    #[serde(flatten)]
    piece: &'a Piece,
    #[serde(flatten)]
    envelope: Envelope,
}

impl Envelope {
    pub(super) fn wrap(self, piece: &Piece, encoded: &[u8]) -> serde_json::Result<Vec<u8>> {
        let line = serde_json::to_vec(&HeaderLine { piece, envelope: Self { body: Some(checksum::compute(encoded)), ..self } })?;
        Ok([&checksum::append_to_json(&line), b"\n".as_slice(), encoded].concat())
    }

    /// Returns the piece header, the envelope and the still encoded body. The beginning of the object is enough.
    pub(super) fn split<'a>(name: &str, object: &'a [u8]) -> Result<(Piece, Self, &'a [u8]), Error> {
        let end = object.iter().position(|byte| *byte == b'\n').ok_or_else(|| Error::damaged(name, "it has no header"))?;
        let (line, damaged) = (&object[..end], |reason| Error::damaged(name, reason));
        Ok((checksum::parse(line).map_err(damaged)?, checksum::parse(line).map_err(damaged)?, &object[end + 1..]))
    }
}
