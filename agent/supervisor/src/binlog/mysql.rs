//! Binlog truncation for MySQL. If the engine has already committed a removed transaction, it reappears after the start and the
//! server is detected as diverged.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Action, Event, UnackedTail, number, read};
use crate::error::Error;
use crate::files::remove;
use regent_logformat::binlog::uuid;

/// Starts a transaction. The body has the flags (1 byte), the server UUID (16), the sequence number (8), and more.
const GTID: u8 = 33;
/// Anonymous and tagged GTID events, which this module cannot parse.
const UNSUPPORTED_GTIDS: [u8; 2] = [34, 42];

/// The (first, last) sequence numbers of each server UUID.
struct GtidRanges(BTreeMap<String, Vec<(u64, u64)>>);

/// Removes the transactions that are not in `gtids`, the GTID set of the new primary (the successor). Returns their number.
pub fn truncate(data_dir: &Path, gtids: &str) -> Result<u64, Error> {
    let gtids = GtidRanges::parse(gtids);
    // A member that has none of this server's transactions cannot be its successor.
    let Some(own) = server_uuid(data_dir)?.filter(|own| gtids.0.contains_key(own)) else { return Ok(0) };
    let Some(mut tail) = UnackedTail::find(data_dir, |event| classify(event, &own, &gtids))? else { return Ok(0) };
    tail.save(data_dir)?;
    // An offline replica may have the removed GTIDs, so they must not be reused. Remove `auto.cnf` to get a new server UUID.
    remove(&data_dir.join("auto.cnf"))?;
    tail.truncate(data_dir)
}

fn classify(event: &Event<'_>, own: &str, gtids: &GtidRanges) -> Action {
    match (event.kind, event.body.get(1..17), event.body.get(17..25)) {
        (GTID, Some(server), Some(bytes)) if uuid(server) == own && !gtids.contains(own, number(bytes)) => Action::Remove,
        (GTID, Some(_), Some(_)) => Action::Keep,
        (kind, ..) if kind == GTID || UNSUPPORTED_GTIDS.contains(&kind) => Action::Abort,
        _ => Action::Neutral,
    }
}

fn server_uuid(data_dir: &Path) -> Result<Option<String>, Error> {
    let text = read(&data_dir.join("auto.cnf"))?.unwrap_or_default();
    Ok(text.lines().find_map(|line| line.strip_prefix("server-uuid=")).map(|name| name.trim().to_ascii_lowercase()))
}

impl GtidRanges {
    /// Parses `uuid:1-5:7,uuid:…` as the server prints it, ignoring tagged GTIDs.
    fn parse(text: &str) -> Self {
        let mut gtids: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
        for set in text.split(',') {
            let mut parts = set.trim().split(':');
            let server = parts.next().unwrap_or_default().to_ascii_lowercase();
            let numbers = parts.map_while(|part| {
                let (first, last) = part.split_once('-').unwrap_or((part, part));
                Some((first.parse().ok()?, last.parse().ok()?))
            });
            gtids.entry(server).or_default().extend(numbers);
        }
        Self(gtids)
    }

    fn contains(&self, server: &str, number: u64) -> bool {
        self.0.get(server).is_some_and(|all| all.iter().any(|(first, last)| (*first..=*last).contains(&number)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::binlog::fixtures::{self, event};

    const OWN_UUID: &str = "01020304-0506-0708-090a-0b0c0d0e0f10";

    fn transaction(server: u8, number: u64) -> Vec<u8> {
        let mut body = vec![0];
        body.extend((server..server + 16).collect::<Vec<u8>>());
        body.extend(number.to_le_bytes());
        body.extend([7; 9]);
        [event(GTID, 1, 0, &body), event(16, 1, 0, &[0; 8])].concat()
    }

    /// Returns the number of removed transactions and the remaining bytes.
    fn run(flags: u8, log: &[Vec<u8>], gtids: &str) -> (u64, usize) {
        fixtures::run_truncation(flags, log, |dir| {
            std::fs::write(dir.join("auto.cnf"), format!("[auto]\nserver-uuid={OWN_UUID}\n")).unwrap();
            let removed = truncate(dir, gtids).unwrap();
            assert_eq!(dir.join("auto.cnf").exists(), removed == 0, "a new server UUID must prevent GTID reuse");
            removed
        })
    }

    #[test]
    fn binlog_is_truncated_at_the_first_transaction_the_successor_lacks() {
        let log = [transaction(1, 6), transaction(1, 7), transaction(1, 8)];
        let one = log[0].len();
        assert_eq!(run(1, &log, &format!("{OWN_UUID}:1-6,{}:1", uuid(&[9; 16]))), (2, one));
        assert_eq!(run(1, &log, &format!("{OWN_UUID}:1-8")), (0, 3 * one), "the successor has every transaction");
        assert_eq!(
            run(0, &log, &format!("{OWN_UUID}:1-6")),
            (0, 3 * one),
            "transactions in a cleanly closed binlog are committed"
        );
        assert_eq!(run(1, &log, &format!("{}:1-9", uuid(&[9; 16]))), (0, 3 * one), "no truncation for an unrelated primary");
    }

    #[test]
    fn transactions_of_other_servers_are_never_truncated() {
        let log = [transaction(1, 6), transaction(3, 9), transaction(1, 7)];
        let all = 3 * log[0].len();
        assert_eq!(run(1, &log, &format!("{OWN_UUID}:1-7")), (0, all), "a replica may be ahead of its primary's last report");
        assert_eq!(run(1, &log, &format!("{OWN_UUID}:1-5")), (0, all), "a replicated transaction follows the truncation point");
    }
}
