//! Binlog truncation for MariaDB. Only the binlog records its history, so rows that an engine has committed (after a killed
//! session or a forced failover) would remain undetected. Therefore only InnoDB transactions are removed, and only if InnoDB
//! reports an earlier last commit.

use std::path::Path;

use regent_sys::fs;

use super::{Event, Meaning, Surplus, newest, number, read};
use crate::account::Account;
use crate::error::Error;
use crate::files::write_durably;
use crate::protocol::Replaced;

/// Names the log that was the newest at the last start.
const STARTED_ON: &str = ".regent-started-on";
/// Begins a transaction: number 8, domain 4, flags 1 bytes, and more.
const GTID: u8 = 162;
/// What follows is encrypted.
const ENCRYPTED: u8 = 164;
/// Names the table of the rows that follow: 8 bytes, then database and table, each between its length and a zero.
const TABLE: u8 = 19;
/// The flag of a transaction of which an engine can roll something back.
const TRANSACTIONAL: u8 = 4;
/// Flags of what is done before it is logged: a statement on its own, a definition, both halves of XA.
const DONE: u8 = 1 | 32 | 64 | 128;

/// Reads a log from its first event to its last.
struct Reader<'a> {
    data_dir: &'a Path,
    replaced: &'a Replaced,
    /// The newest number that the successor holds, or that goes. What goes follows on it without a gap.
    last: u64,
}

/// Cuts off what the successor lacks and InnoDB has only prepared; returns how many transactions. `None`: there is something to cut,
/// and [`Replaced::committed`] is needed for it.
///
/// # Errors
/// A file cannot be read or written.
pub fn cut_prepared(data_dir: &Path, replaced: &Replaced) -> Result<Option<u64>, Error> {
    if read(&data_dir.join(STARTED_ON))? == newest(data_dir)? {
        return Ok(Some(0));
    }
    let mut reader = Reader { data_dir, replaced, last: replaced.successor_holds };
    let Some(mut surplus) = Surplus::of(data_dir, |event| reader.meaning(event))? else { return Ok(Some(0)) };
    let Some((name, end)) = &replaced.committed else { return Ok(None) };
    // Names sort as their numbers do while they are equally long.
    if name.len() != surplus.name.len() || (name, *end) > (&surplus.name, surplus.cut.at) {
        return Ok(Some(0));
    }
    surplus.keep(data_dir)?;
    surplus.cut_off(data_dir).map(Some)
}

/// Before each start. A recovery commits what the newest log has, and InnoDB does not count that among its commits: if the server dies
/// before it has begun another log, this one must not be cut any more.
///
/// # Errors
/// A file cannot be read or written.
pub fn note_start(data_dir: &Path) -> Result<(), Error> {
    let Some(name) = newest(data_dir)? else { return Ok(()) };
    let folder = fs::metadata(data_dir).map_err(Error::path("look at", data_dir))?;
    write_durably(&data_dir.join(STARTED_ON), &name, Some(&Account::owning(&folder)))
}

// === impl Reader ===

impl Reader<'_> {
    fn meaning(&mut self, event: &Event<'_>) -> Meaning {
        let goes = self.last > self.replaced.successor_holds;
        match (event.kind, event.body.get(..13)) {
            (GTID, Some(body)) => self.begins(event.server, (number(&body[8..12]), number(&body[..8])), body[12]),
            (GTID | ENCRYPTED, _) => Meaning::Refuses,
            (TABLE, _) if goes && self.is_innodb(event.body).is_some() => Meaning::Nothing,
            // The commit, rows, the text of their statement, packed rows.
            (16 | 23..=25 | 30..=32 | 160 | 166..=171, _) => Meaning::Nothing,
            // A statement may have changed anything; and a recovery needs the log's own marks.
            _ => Meaning::Stays,
        }
    }

    fn begins(&mut self, server: u32, (domain, its): (u64, u64), flags: u8) -> Meaning {
        if server != self.replaced.server || domain != 0 || its <= self.last {
            return Meaning::Stays;
        }
        if its - self.last > 1 || flags & (TRANSACTIONAL | DONE) != TRANSACTIONAL {
            return Meaning::Refuses;
        }
        self.last = its;
        Meaning::Goes
    }

    /// By its file, or that of a partition: one transaction may have changed tables of several engines.
    fn is_innodb(&self, body: &[u8]) -> Option<()> {
        let (database, rest) = plain_name(body.get(8..)?)?;
        let (table, _) = plain_name(rest)?;
        let folder = self.data_dir.join(database);
        let is_part = |name: &str| name.strip_prefix(table).is_some_and(|rest| rest.starts_with("#P#") && rest.ends_with(".ibd"));
        let has_parts =
            || fs::read_dir(&folder).into_iter().flatten().flatten().any(|file| is_part(&file.file_name().to_string_lossy()));
        (folder.join(format!("{table}.ibd")).exists() || has_parts()).then_some(())
    }
}

/// A name that its file has, too, and what follows it.
fn plain_name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*length))?;
    let name = str::from_utf8(name).ok().filter(|name| name.bytes().all(|byte| byte == b'_' || byte.is_ascii_alphanumeric()))?;
    Some((name, rest.get(1..)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::binlog::made::{self, NEWEST, event};

    /// A row in a table of the database `d`.
    fn transaction(server: u8, number: u64, flags: u8, table: u8) -> Vec<u8> {
        let begins = [&number.to_le_bytes()[..], &[0, 0, 0, 0, flags], &[0; 10]].concat();
        let names = [&[0; 8][..], &[1, b'd', 0, 1, table, 0]].concat();
        [(GTID, &begins[..]), (TABLE, &names), (23, &[0; 9]), (16, &[0; 8])]
            .map(|(kind, body)| event(kind, server, 0, body))
            .concat()
    }

    fn own(number: u64) -> Vec<u8> {
        transaction(1, number, 12, b'i')
    }

    /// How many go, with a table of InnoDB (`i`), one in parts (`p`) and one of Aria (`a`).
    fn cut(log: &[Vec<u8>], successor_holds: u64, committed: Option<(&str, u64)>, before: fn(&Path)) -> Option<u64> {
        let replaced = Replaced { server: 1, successor_holds, committed: committed.map(|(name, end)| (name.to_owned(), end)) };
        let (cut, left) = made::after(1, log, |dir| {
            fs::create_dir(dir.join("d")).unwrap();
            ["i.ibd", "p#P#p0.ibd", "a.MAD"].iter().for_each(|file| fs::write(dir.join("d").join(file), "").unwrap());
            before(dir);
            cut_prepared(dir, &replaced).unwrap()
        });
        assert_eq!(left, log[..log.len() - usize::try_from(cut.unwrap_or(0)).unwrap()].concat().len());
        cut
    }

    #[test]
    fn nothing_goes_before_innodb_has_said_that_it_is_not_committed() {
        let log = [own(6), own(7), transaction(1, 8, 12, b'p')];
        let after = |holds, committed| cut(&log, holds, committed, |_| ());
        let end_of = |count: usize| Some((NEWEST.0, NEWEST.1 + log[..count].concat().len() as u64));
        assert_eq!((after(6, None), after(8, None)), (None, Some(0)), "it is asked where there is something to cut");
        assert_eq!(after(6, end_of(1)), Some(2));
        assert_eq!(after(6, Some(("./binlog.000001", 1 << 30))), Some(2), "what the successor holds stays");
        assert_eq!(after(6, end_of(2)), Some(0), "the seventh is committed");
        assert_eq!(after(6, Some(("./binlog.000003", 4))), Some(0), "a place in the log of a donor");
        assert_eq!(after(6, Some(("./bin.000001", 4))), Some(0), "a place in another kind of log");
        assert_eq!(cut(&log, 6, end_of(1), |dir| note_start(dir).unwrap()), Some(0), "a recovery may have committed them");
    }

    #[test]
    fn what_cannot_be_rolled_back_or_does_not_follow_on_the_successors_is_never_cut() {
        let flagged = [8, 4 | 32, 4 | 64].map(|flags| transaction(1, 8, flags, b'i'));
        let others = [own(9), transaction(2, 8, 12, b'i'), transaction(1, 8, 12, b'a')];
        let events = [2, 161, ENCRYPTED].map(|kind| event(kind, 1, 0, &[0; 20]));
        for end in [flagged, others, events].concat() {
            assert_eq!(cut(&[own(6), own(7), end], 6, Some(NEWEST), |_| ()), Some(0));
        }
        assert_eq!(cut(&[own(7)], 0, Some(NEWEST), |_| ()), Some(0), "not its successor");
    }
}
