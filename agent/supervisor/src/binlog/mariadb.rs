//! Binlog truncation for MariaDB. Only the binlog records the GTID history, so removing a transaction that an engine has
//! committed (after a killed session or a forced failover) would leave its rows undetected. Therefore only InnoDB transactions
//! are removed, and only if they follow InnoDB's last commit.

use std::path::Path;

use regent_sys::fs;

use super::{Action, Event, UnackedTail, newest_binlog, number, read};
use crate::account::Account;
use crate::error::Error;
use crate::files::write_durably;
use crate::protocol::FormerPrimary;

/// Records which binlog was the newest at the last start.
const START_MARKER: &str = ".regent-started-on";
/// Starts a transaction. The body has the sequence number (8 bytes), the domain (4), the flags (1), and more.
const GTID: u8 = 162;
/// All following events are encrypted.
const ENCRYPTED: u8 = 164;
/// Names the table of the following row events: 8 bytes, then database and table, each length-prefixed and NUL-terminated.
const TABLE_MAP: u8 = 19;
/// The GTID flag of a transaction that an engine can at least partly roll back.
const TRANSACTIONAL: u8 = 4;
/// GTID flags of changes that take effect before they are logged: standalone statements, DDL and both phases of XA.
const IRREVERSIBLE: u8 = 1 | 32 | 64 | 128;

/// Classifies the events of a binlog in order.
struct EventClassifier<'a> {
    data_dir: &'a Path,
    former_primary: &'a FormerPrimary,
    /// The highest sequence number that the successor has, or that is marked for removal. The next removal must follow without a
    /// gap.
    last_sequence: u64,
}

/// Removes the transactions that the new primary (the successor) lacks and that InnoDB has only prepared. Returns their number.
/// Returns `None` and changes nothing if the decision needs InnoDB's last commit position, but [`FormerPrimary::committed`] is
/// not set.
pub fn truncate_prepared(data_dir: &Path, former_primary: &FormerPrimary) -> Result<Option<u64>, Error> {
    if read(&data_dir.join(START_MARKER))? == newest_binlog(data_dir)? {
        return Ok(Some(0));
    }
    let mut classifier = EventClassifier { data_dir, former_primary, last_sequence: former_primary.successor_holds };
    let Some(mut tail) = UnackedTail::find(data_dir, |event| classifier.classify(event))? else { return Ok(Some(0)) };
    let Some((name, end)) = &former_primary.committed else { return Ok(None) };
    // Binlog names sort in numeric order only if they have the same length.
    if name.len() != tail.name.len() || (name, *end) > (&tail.name, tail.truncation.offset) {
        return Ok(Some(0));
    }
    tail.save(data_dir)?;
    tail.truncate(data_dir).map(Some)
}

/// Records the newest binlog's name, so that it is never truncated later. Call this before each start: crash recovery commits
/// that binlog's transactions without advancing InnoDB's last commit position, and the server may die before it opens another
/// binlog.
pub fn record_start(data_dir: &Path) -> Result<(), Error> {
    let Some(name) = newest_binlog(data_dir)? else { return Ok(()) };
    let meta = fs::metadata(data_dir).map_err(Error::path("inspect", data_dir))?;
    write_durably(&data_dir.join(START_MARKER), &name, Some(&Account::owner_of(&meta)))
}

impl EventClassifier<'_> {
    fn classify(&mut self, event: &Event<'_>) -> Action {
        let removing = self.last_sequence > self.former_primary.successor_holds;
        match (event.kind, event.body.get(..13)) {
            (GTID, Some(body)) => self.classify_gtid(event.server_id, (number(&body[8..12]), number(&body[..8])), body[12]),
            (GTID | ENCRYPTED, _) => Action::Abort,
            (TABLE_MAP, _) if removing && self.is_innodb(event.body).is_some() => Action::Neutral,
            // XID, row events, row annotations and compressed row events.
            (16 | 23..=25 | 30..=32 | 160 | 166..=171, _) => Action::Neutral,
            // Keep all other events: a statement may have changed anything, and crash recovery needs the binlog's marker events.
            _ => Action::Keep,
        }
    }

    fn classify_gtid(&mut self, server: u32, (domain, sequence): (u64, u64), flags: u8) -> Action {
        if server != self.former_primary.server || domain != 0 || sequence <= self.last_sequence {
            return Action::Keep;
        }
        if sequence - self.last_sequence > 1 || flags & (TRANSACTIONAL | IRREVERSIBLE) != TRANSACTIONAL {
            return Action::Abort;
        }
        self.last_sequence = sequence;
        Action::Remove
    }

    /// Returns `Some` if the table in a `TABLE_MAP` event uses InnoDB, which shows in an `.ibd` file of the table or of a
    /// partition. Each table is checked, because one transaction may have changed tables of several storage engines.
    fn is_innodb(&self, body: &[u8]) -> Option<()> {
        let (database, rest) = plain_name(body.get(8..)?)?;
        let (table, _) = plain_name(rest)?;
        let dir = self.data_dir.join(database);
        let is_partition =
            |name: &str| name.strip_prefix(table).is_some_and(|rest| rest.starts_with("#P#") && rest.ends_with(".ibd"));
        let has_partitions =
            || fs::read_dir(&dir).into_iter().flatten().flatten().any(|file| is_partition(&file.file_name().to_string_lossy()));
        (dir.join(format!("{table}.ibd")).exists() || has_partitions()).then_some(())
    }
}

/// Parses a name that needs no escaping in file names, and returns the remaining bytes too.
fn plain_name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*length))?;
    let name = str::from_utf8(name).ok().filter(|name| name.bytes().all(|byte| byte == b'_' || byte.is_ascii_alphanumeric()))?;
    Some((name, rest.get(1..)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::binlog::fixtures::{self, NEWEST_BINLOG, event};

    /// A row in a table of the database `d`.
    fn transaction(server: u8, number: u64, flags: u8, table: u8) -> Vec<u8> {
        let gtid = [&number.to_le_bytes()[..], &[0, 0, 0, 0, flags], &[0; 10]].concat();
        let names = [&[0; 8][..], &[1, b'd', 0, 1, table, 0]].concat();
        [(GTID, &gtid[..]), (TABLE_MAP, &names), (23, &[0; 9]), (16, &[0; 8])]
            .map(|(kind, body)| event(kind, server, 0, body))
            .concat()
    }

    fn own_transaction(number: u64) -> Vec<u8> {
        transaction(1, number, 12, b'i')
    }

    /// Returns how many transactions are removed. The tables are `i` (InnoDB), `p` (partitioned) and `a` (Aria).
    fn removed_count(log: &[Vec<u8>], successor_holds: u64, committed: Option<(&str, u64)>, setup: fn(&Path)) -> Option<u64> {
        let former_primary =
            FormerPrimary { server: 1, successor_holds, committed: committed.map(|(name, end)| (name.to_owned(), end)) };
        let (removed, left) = fixtures::run_truncation(1, log, |dir| {
            fs::create_dir(dir.join("d")).unwrap();
            ["i.ibd", "p#P#p0.ibd", "a.MAD"].iter().for_each(|file| fs::write(dir.join("d").join(file), "").unwrap());
            setup(dir);
            truncate_prepared(dir, &former_primary).unwrap()
        });
        assert_eq!(left, log[..log.len() - usize::try_from(removed.unwrap_or(0)).unwrap()].concat().len());
        removed
    }

    #[test]
    fn transactions_are_truncated_only_if_innodb_reports_them_uncommitted() {
        let log = [own_transaction(6), own_transaction(7), transaction(1, 8, 12, b'p')];
        let removed = |holds, committed| removed_count(&log, holds, committed, |_| ());
        let end_of = |count: usize| Some((NEWEST_BINLOG.0, NEWEST_BINLOG.1 + log[..count].concat().len() as u64));
        assert_eq!(
            (removed(6, None), removed(8, None)),
            (None, Some(0)),
            "InnoDB's position is needed only if there is something to truncate"
        );
        assert_eq!(removed(6, end_of(1)), Some(2));
        assert_eq!(removed(6, Some(("./binlog.000001", 1 << 30))), Some(2), "transactions that the successor has are kept");
        assert_eq!(removed(6, end_of(2)), Some(0), "transaction 7 is committed");
        assert_eq!(removed(6, Some(("./binlog.000003", 4))), Some(0), "the position is in a donor's binlog");
        assert_eq!(removed(6, Some(("./bin.000001", 4))), Some(0), "the position is in a binlog with another base name");
        assert_eq!(
            removed_count(&log, 6, end_of(1), |dir| record_start(dir).unwrap()),
            Some(0),
            "a recovery may have committed them"
        );
    }

    #[test]
    fn irreversible_or_non_contiguous_transactions_are_never_truncated() {
        let flagged = [8, 4 | 32, 4 | 64].map(|flags| transaction(1, 8, flags, b'i'));
        let others = [own_transaction(9), transaction(2, 8, 12, b'i'), transaction(1, 8, 12, b'a')];
        let events = [2, 161, ENCRYPTED].map(|kind| event(kind, 1, 0, &[0; 20]));
        for end in [flagged, others, events].concat() {
            assert_eq!(removed_count(&[own_transaction(6), own_transaction(7), end], 6, Some(NEWEST_BINLOG), |_| ()), Some(0));
        }
        assert_eq!(
            removed_count(&[own_transaction(7)], 0, Some(NEWEST_BINLOG), |_| ()),
            Some(0),
            "no truncation for an unrelated primary"
        );
    }
}
