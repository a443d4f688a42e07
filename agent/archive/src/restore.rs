//! Verifies the position that a restore reached, and estimates its duration. Pure.

use std::time::Duration;

use regent_core::position::Position;

/// Bytes a second that a copy brings at least, and a replay applies; only for an estimate.
const COPIED: u64 = 100 << 20;
const APPLIED: u64 = 20 << 20;
/// Two starts of a server, and its stop.
const STARTS: Duration = Duration::from_secs(10);

/// Whether a server holds exactly what the store says that the database held at the instant that was asked for: `all` of the log
/// ([`crate::Log::reaches`]), and nothing more.
///
/// # Errors
///
/// What is missing or too much, for people: then the restore has failed, whatever the tools said.
pub fn judge(all: &Position, held: &Position) -> Result<(), String> {
    let (all, held) = (newest(all), newest(held));
    if !held.contains(&all) {
        let missing = held.missing_from(&all).map(|amount| format!(" ({amount} {})", unit(&all))).unwrap_or_default();
        return Err(format!("the server is at {held}, but the backups have more{missing}: up to {all}"));
    }
    // What a server of PostgreSQL counts as its end may lie a few empty bytes behind that of the last record.
    if !matches!(all, Position::Postgres(_)) && !all.contains(&held) {
        return Err(format!("the server is at {held}, which is past the recovery target: {all}"));
    }
    Ok(())
}

/// MariaDB's servers remember the newest transaction of each domain, and the archive that of each server, too.
fn newest(position: &Position) -> Position {
    let Position::Mariadb(gtids) = position else { return position.clone() };
    gtids.newest_per_domain().parse().map_or_else(|_| position.clone(), Position::Mariadb)
}

/// About how long a restore takes: `bytes` of the base, `log` bytes behind it.
#[must_use]
pub fn estimate(bytes: u64, log: u64) -> Duration {
    Duration::from_secs((bytes + log) / COPIED + log / APPLIED) + STARTS
}

fn unit(position: &Position) -> &'static str {
    if matches!(position, Position::Postgres(_)) { "bytes" } else { "transactions" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_that_ended_without_an_error_and_without_the_rows_has_failed() {
        let at = |text: &str| Position::Mariadb(text.parse().expect("GTIDs"));
        let judged = |held: &str| judge(&at("0-1-5,0-2-9"), &at(held));
        assert_eq!(judged("0-2-9"), Ok(()));
        assert!(judged("0-2-8").is_err_and(|why| why.contains("(1 transactions): up to 0-2-9")));
        assert!(judged("0-1-9").is_err(), "another transaction of that number");
        assert!(judged("0-2-10").is_err_and(|why| why.contains("past the recovery target")));
    }
}
