//! The stored format of a WAL or binlog piece: one line of JSON, then the compressed and encrypted bytes. Pure.

use serde::{Deserialize, Serialize};

use crate::checksum;
use crate::error::Error;
use crate::layout::{EpochStart, Piece};

/// The fields of that line which no index repeats. Earlier releases wrote none, and ignore them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Envelope {
    /// The checksum of the bytes after the line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<String>,
    /// The header events of the binlog file that a standalone piece continues, in hexadecimal. They hold no user data.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) file_header: String,
    /// In the first piece of an epoch: a second copy of the epoch's start record.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "began")]
    pub(crate) epoch_start: Option<EpochStart>,
}

#[derive(Serialize)]
struct HeaderLine<'a> {
    #[serde(flatten)]
    piece: &'a Piece,
    #[serde(flatten)]
    envelope: Envelope,
}

impl Envelope {
    pub(super) fn wrap(self, piece: &Piece, sealed: &[u8]) -> serde_json::Result<Vec<u8>> {
        let line = serde_json::to_vec(&HeaderLine { piece, envelope: Self { body: Some(checksum::of(sealed)), ..self } })?;
        Ok([&checksum::stamp(&line), b"\n".as_slice(), sealed].concat())
    }

    /// Returns the header, the envelope and the sealed bytes. The beginning of the object is enough.
    pub(super) fn split<'a>(name: &str, object: &'a [u8]) -> Result<(Piece, Self, &'a [u8]), Error> {
        let end = object.iter().position(|byte| *byte == b'\n').ok_or_else(|| Error::damaged(name, "it has no header"))?;
        let (line, damaged) = (&object[..end], |reason| Error::damaged(name, reason));
        Ok((checksum::parse(line).map_err(damaged)?, checksum::parse(line).map_err(damaged)?, &object[end + 1..]))
    }
}
