//! Binlog truncation for MySQL. Transactions that the engine has committed reappear anyway, and show as a diverged history.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Event, Meaning, Surplus, number, read};
use crate::error::Error;
use crate::files::remove;
use regent_logformat::binlog::uuid;

/// Begins a transaction: flags 1, server 16, number 8 bytes, and more.
const GTID: u8 = 33;
/// Transactions that this does not know how to read.
const OTHERS: [u8; 2] = [34, 42];

/// GTIDs: the numbers of each server, as (first, last).
struct Held(BTreeMap<String, Vec<(u64, u64)>>);

/// Cuts off what the successor lacks, which holds `held`; returns how many transactions.
///
/// # Errors
/// A file cannot be read or written.
pub fn cut(data_dir: &Path, held: &str) -> Result<u64, Error> {
    let held = Held::parse(held);
    // A successor that has nothing of this server's is none.
    let Some(own) = own_name(data_dir)?.filter(|own| held.0.contains_key(own)) else { return Ok(0) };
    let Some(mut surplus) = Surplus::of(data_dir, |event| meaning(event, &own, &held))? else { return Ok(0) };
    surplus.keep(data_dir)?;
    // Whoever was away may hold what goes: its numbers must not be given again under this name. The server takes another.
    remove(&data_dir.join("auto.cnf"))?;
    surplus.cut_off(data_dir)
}

fn meaning(event: &Event<'_>, own: &str, held: &Held) -> Meaning {
    match (event.kind, event.body.get(1..17), event.body.get(17..25)) {
        (GTID, Some(server), Some(its)) if uuid(server) == own && !held.has(own, number(its)) => Meaning::Goes,
        (GTID, Some(_), Some(_)) => Meaning::Stays,
        (kind, ..) if kind == GTID || OTHERS.contains(&kind) => Meaning::Refuses,
        _ => Meaning::Nothing,
    }
}

/// The name that the server's transactions carry.
fn own_name(data_dir: &Path) -> Result<Option<String>, Error> {
    let text = read(&data_dir.join("auto.cnf"))?.unwrap_or_default();
    Ok(text.lines().find_map(|line| line.strip_prefix("server-uuid=")).map(|name| name.trim().to_ascii_lowercase()))
}

// === impl Held ===

impl Held {
    /// From `uuid:1-5:7,uuid:…`, as the server prints it; without those that have a tag.
    fn parse(text: &str) -> Self {
        let mut held: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
        for set in text.split(',') {
            let mut parts = set.trim().split(':');
            let server = parts.next().unwrap_or_default().to_ascii_lowercase();
            let numbers = parts.map_while(|part| {
                let (first, last) = part.split_once('-').unwrap_or((part, part));
                Some((first.parse().ok()?, last.parse().ok()?))
            });
            held.entry(server).or_default().extend(numbers);
        }
        Self(held)
    }

    fn has(&self, server: &str, number: u64) -> bool {
        self.0.get(server).is_some_and(|all| all.iter().any(|(first, last)| (*first..=*last).contains(&number)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::binlog::made::{self, event};

    const OWN: &str = "01020304-0506-0708-090a-0b0c0d0e0f10";

    fn transaction(server: u8, number: u64) -> Vec<u8> {
        let mut body = vec![0];
        body.extend((server..server + 16).collect::<Vec<u8>>());
        body.extend(number.to_le_bytes());
        body.extend([7; 9]);
        [event(GTID, 1, 0, &body), event(16, 1, 0, &[0; 8])].concat()
    }

    /// Transactions that were cut, and bytes of the log that are left.
    fn after(flags: u8, log: &[Vec<u8>], held: &str) -> (u64, usize) {
        made::after(flags, log, |dir| {
            std::fs::write(dir.join("auto.cnf"), format!("[auto]\nserver-uuid={OWN}\n")).unwrap();
            let cut = cut(dir, held).unwrap();
            assert_eq!(dir.join("auto.cnf").exists(), cut == 0, "numbers that went are not given again");
            cut
        })
    }

    #[test]
    fn a_log_ends_before_the_first_transaction_that_the_successor_lacks() {
        let log = [transaction(1, 6), transaction(1, 7), transaction(1, 8)];
        let one = log[0].len();
        assert_eq!(after(1, &log, &format!("{OWN}:1-6,{}:1", uuid(&[9; 16]))), (2, one));
        assert_eq!(after(1, &log, &format!("{OWN}:1-8")), (0, 3 * one), "it has them all");
        assert_eq!(after(0, &log, &format!("{OWN}:1-6")), (0, 3 * one), "closed in order: they are committed");
        assert_eq!(after(1, &log, &format!("{}:1-9", uuid(&[9; 16]))), (0, 3 * one), "not its successor");
    }

    #[test]
    fn what_others_have_made_is_never_cut() {
        let log = [transaction(1, 6), transaction(3, 9), transaction(1, 7)];
        let all = 3 * log[0].len();
        assert_eq!(after(1, &log, &format!("{OWN}:1-7")), (0, all), "a replica may hold more than its primary told last");
        assert_eq!(after(1, &log, &format!("{OWN}:1-5")), (0, all), "something received stands behind");
    }
}
