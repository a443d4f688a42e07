//! The binlog position of a server without GTIDs, encoded as a GTID set so that it compares like any other position.
//!
//! ```text
//!   binlog.000007:1234 of the server 3e11fa47-71ca-11e1-…   =   3e11fa47-71ca-0000-…:1-(7 × 2³⁶ + 1234)
//! ```
//!
//! A member's applier numbers its commits 1, 2, 3 … under the same UUID. A transaction is longer than one byte, so these GTIDs
//! are always a subset of the encoded position, and members need not have counted alike.

use regent_core::EngineKind;
use regent_core::position::GtidSet;

use crate::error::{EngineError, Fault};
use crate::mysql_family::dump::log_status;
use crate::mysql_family::session::{Call, Session, literal};

/// Of the offset: 64 GiB a file.
const OFFSET_BITS: u32 = 36;
/// In place of a UUID's version, which no server has.
const NO_VERSION: &str = "0000";

/// The end of a transaction, or of a file's head.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BinlogPosition {
    /// Under which it is counted: see [`counted_as`].
    pub(super) name: String,
    file: String,
    offset: u64,
    /// From 1 on; grows along the log.
    number: u64,
}

/// The name for the log of the server `uuid`: another than its own, and than that of any other server's log.
fn counted_as(uuid: &str) -> String {
    let group = |(place, group)| if place == 2 { NO_VERSION } else { group };
    uuid.split('-').enumerate().map(group).collect::<Vec<_>>().join("-")
}

/// Whether `text`, a name or a set, may have one of these names in it.
pub(super) fn is_mentioned(text: &str) -> bool {
    text.split(',').any(|source| source.split('-').nth(2) == Some(NO_VERSION))
}

// === impl BinlogPosition ===

impl BinlogPosition {
    /// `None`: that is no place.
    pub(super) fn new(name: &str, file: &str, offset: u64) -> Option<Self> {
        let count: u64 = file.rsplit_once('.')?.1.parse().ok()?;
        let fits = (1..1 << (63 - OFFSET_BITS)).contains(&count) && offset < 1 << OFFSET_BITS;
        fits.then(|| Self { name: name.to_owned(), file: file.to_owned(), offset, number: (count << OFFSET_BITS) + offset })
    }

    /// How far the server of this session has written.
    pub(super) async fn end_of_log(session: &mut Session, call: &Call) -> Result<Self, EngineError> {
        let server = session.row(call, "SELECT @@server_uuid AS uuid, @@version AS version").await?.unwrap_or_default();
        let log = session.row(call, log_status(EngineKind::Mysql, server.text("version"))).await?;
        let place = log.and_then(|log| Self::new(&counted_as(server.text("uuid")), log.text("File"), log.number("Position")?));
        place.ok_or_else(|| {
            call.error(Fault::Refused, "binary logging is disabled: add log_bin to its configuration, and restart it")
        })
    }

    /// The later of the two.
    pub(super) fn or_later(self, other: Self) -> Self {
        if other.number > self.number { other } else { self }
    }

    /// All of the log up to here.
    pub(super) fn gtids(&self) -> GtidSet {
        let mut all = GtidSet::default();
        all.insert(&self.name, 1, self.number);
        all
    }

    /// Whether `position` has more of this log.
    pub(super) fn is_short_of(&self, position: &GtidSet) -> bool {
        let mut next = GtidSet::default();
        next.insert(&self.name, self.number + 1, self.number + 1);
        position.contains(&next)
    }

    /// For `CHANGE REPLICATION SOURCE`: a receiver goes on from here.
    pub(super) fn options(&self) -> String {
        format!(
            "SOURCE_LOG_FILE = {}, SOURCE_LOG_POS = {}, SOURCE_AUTO_POSITION = 0, ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS = {}",
            literal(&self.file),
            self.offset,
            literal(&self.name)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn place(file: &str, offset: u64) -> BinlogPosition {
        BinlogPosition::new(&counted_as(SERVER), file, offset).expect("a place")
    }

    #[test]
    fn a_later_place_contains_an_earlier_one_across_files() {
        let all = [place("db.1.000009", 4), place("db.1.000009", 5 << 32), place("db.1.000010", 4), place("db.1.1000000", 4)];
        for pair in all.windows(2) {
            assert!(pair[1].gtids().contains(&pair[0].gtids()) && pair[0].is_short_of(&pair[1].gtids()), "{pair:?}");
            assert!(!pair[1].is_short_of(&pair[0].gtids()) && !pair[1].is_short_of(&pair[1].gtids()), "{pair:?}");
            assert_eq!(pair[1].clone().or_later(pair[0].clone()), pair[1]);
        }
    }

    #[test]
    fn the_same_place_in_the_log_of_another_server_is_another_position() {
        let other = BinlogPosition::new(&counted_as(&SERVER.replace("3e11", "4e11")), "binlog.000001", 4).expect("a place");
        assert!(!place("binlog.000002", 4).gtids().contains(&other.gtids()));
        assert!(is_mentioned(&format!("{SERVER}:1-5,{}", other.gtids())) && !is_mentioned(&format!("{SERVER}:1-5:7-9")));
    }

    #[test]
    fn a_channel_that_was_reset_has_no_place() {
        assert_eq!(BinlogPosition::new(SERVER, "", 4), None);
        assert_eq!(BinlogPosition::new(SERVER, "binlog.000000", 4), None);
    }
}
