//! The binlog position of a server without GTIDs, encoded as a GTID set so that it compares like any other position.
//!
//! ```text
//!   binlog.000007:1234 of the server 3e11fa47-71ca-11e1-…   =   3e11fa47-71ca-0000-…:1-(7 × 2³⁶ + 1234)
//! ```
//!
//! The UUID on the right is the "pseudo UUID": the server's UUID with its third group zeroed. A member's applier assigns GTIDs 1,
//! 2, 3 … under that UUID to the transactions that it replicates from the server. A transaction is longer than one byte, so these
//! GTIDs are always a subset of the encoded position, even if members have numbered them differently.

use regent_core::EngineKind;
use regent_core::position::GtidSet;

use crate::error::{EngineError, Fault};
use crate::mysql_family::dump::binlog_status_sql;
use crate::mysql_family::session::{Call, Session, literal};

/// Allows 64 GiB per binlog file.
const OFFSET_BITS: u32 = 36;
/// Replaces the UUID's version group. No real server UUID has this value.
const PSEUDO_UUID_VERSION: &str = "0000";

/// A binlog position at the end of a transaction or of a file's header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BinlogPosition {
    /// The UUID of its GTID encoding: see [`pseudo_uuid`].
    pub(super) uuid: String,
    file: String,
    offset: u64,
    /// The encoded file and offset. It is at least 1, and increases along the binlog.
    encoded: u64,
}

/// The UUID that stands for the binlog of server `uuid`. It differs from the server's own, and is unique to that server.
fn pseudo_uuid(uuid: &str) -> String {
    let group = |(index, group)| if index == 2 { PSEUDO_UUID_VERSION } else { group };
    uuid.split('-').enumerate().map(group).collect::<Vec<_>>().join("-")
}

/// Whether `text`, a UUID or a GTID set, contains a UUID made by [`pseudo_uuid`].
pub(super) fn has_pseudo_uuid(text: &str) -> bool {
    text.split(',').any(|source| source.split('-').nth(2) == Some(PSEUDO_UUID_VERSION))
}

impl BinlogPosition {
    /// `None` if the file name or the offset is invalid.
    pub(super) fn new(uuid: &str, file: &str, offset: u64) -> Option<Self> {
        let index: u64 = file.rsplit_once('.')?.1.parse().ok()?;
        let fits = (1..1 << (63 - OFFSET_BITS)).contains(&index) && offset < 1 << OFFSET_BITS;
        fits.then(|| Self { uuid: uuid.to_owned(), file: file.to_owned(), offset, encoded: (index << OFFSET_BITS) + offset })
    }

    /// The current binlog position of this session's server.
    pub(super) async fn end_of_log(session: &mut Session, call: &Call) -> Result<Self, EngineError> {
        let server = session.row(call, "SELECT @@server_uuid AS uuid, @@version AS version").await?.unwrap_or_default();
        let log = session.row(call, binlog_status_sql(EngineKind::Mysql, server.text("version"))).await?;
        let position =
            log.and_then(|log| Self::new(&pseudo_uuid(server.text("uuid")), log.text("File"), log.number("Position")?));
        position.ok_or_else(|| {
            call.error(Fault::Refused, "binary logging is disabled: add log_bin to its configuration, and restart it")
        })
    }

    pub(super) fn latest(self, other: Self) -> Self {
        if other.encoded > self.encoded { other } else { self }
    }

    /// The GTID set that stands for the binlog up to this position.
    pub(super) fn gtids(&self) -> GtidSet {
        let mut gtids = GtidSet::default();
        gtids.insert(&self.uuid, 1, self.encoded);
        gtids
    }

    /// Whether the GTID set `position` encodes a later position than `self` in the same server's binlog.
    pub(super) fn is_behind(&self, position: &GtidSet) -> bool {
        let mut next = GtidSet::default();
        next.insert(&self.uuid, self.encoded + 1, self.encoded + 1);
        position.contains(&next)
    }

    /// The `CHANGE REPLICATION SOURCE` options that resume replication from this position.
    pub(super) fn change_source_options(&self) -> String {
        format!(
            "SOURCE_LOG_FILE = {}, SOURCE_LOG_POS = {}, SOURCE_AUTO_POSITION = 0, ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS = {}",
            literal(&self.file),
            self.offset,
            literal(&self.uuid)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn position(file: &str, offset: u64) -> BinlogPosition {
        BinlogPosition::new(&pseudo_uuid(SERVER), file, offset).expect("a position")
    }

    #[test]
    fn later_position_contains_earlier_one_across_files() {
        let all = [
            position("db.1.000009", 4),
            position("db.1.000009", 5 << 32),
            position("db.1.000010", 4),
            position("db.1.1000000", 4),
        ];
        for pair in all.windows(2) {
            assert!(pair[1].gtids().contains(&pair[0].gtids()) && pair[0].is_behind(&pair[1].gtids()), "{pair:?}");
            assert!(!pair[1].is_behind(&pair[0].gtids()) && !pair[1].is_behind(&pair[1].gtids()), "{pair:?}");
            assert_eq!(pair[1].clone().latest(pair[0].clone()), pair[1]);
        }
    }

    #[test]
    fn positions_of_different_servers_are_unrelated() {
        let other = BinlogPosition::new(&pseudo_uuid(&SERVER.replace("3e11", "4e11")), "binlog.000001", 4).expect("a position");
        assert!(!position("binlog.000002", 4).gtids().contains(&other.gtids()));
        assert!(has_pseudo_uuid(&format!("{SERVER}:1-5,{}", other.gtids())) && !has_pseudo_uuid(&format!("{SERVER}:1-5:7-9")));
    }

    #[test]
    fn reset_channel_has_no_position() {
        assert_eq!(BinlogPosition::new(SERVER, "", 4), None);
        assert_eq!(BinlogPosition::new(SERVER, "binlog.000000", 4), None);
    }
}
