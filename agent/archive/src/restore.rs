//! Verifies the position that a restore reached, and estimates its duration. No I/O.

use std::time::Duration;

pub use crate::compat::restore::*;
use regent_core::position::Position;

/// Minimum download and replay rates in bytes per second, for estimates only.
const COPY_RATE: u64 = 100 << 20;
const REPLAY_RATE: u64 = 20 << 20;
/// The fixed part of a restore's estimated duration: two server starts and a shutdown.
const STARTUP_TIME: Duration = Duration::from_secs(10);

/// Checks that a restored server is exactly at the `expected` position of the recovery target ([`crate::Log::reaches`]).
///
/// # Errors
///
/// A message about missing or extra transactions. The restore has then failed, even if its tools reported success.
pub fn check_position(expected: &Position, actual: &Position) -> Result<(), String> {
    let (expected, actual) = (normalize(expected), normalize(actual));
    if !actual.contains(&expected) {
        let missing = actual.missing_from(&expected).map(|amount| format!(" ({amount} {})", unit(&expected))).unwrap_or_default();
        return Err(format!("the server is at {actual}, but the backups have more{missing}: up to {expected}"));
    }
    // Skip this check on PostgreSQL, which may report an end a few padding bytes after the last record.
    if !matches!(expected, Position::Postgres(_)) && !expected.contains(&actual) {
        return Err(format!("the server is at {actual}, which is past the recovery target: {expected}"));
    }
    Ok(())
}

/// Reduces a MariaDB position to the newest GTID per domain, as a server reports it. The archive also tracks GTIDs per server.
fn normalize(position: &Position) -> Position {
    let Position::Mariadb(gtids) = position else { return position.clone() };
    gtids.newest_per_domain().parse().map_or_else(|_| position.clone(), Position::Mariadb)
}

/// Estimates the duration of a restore.
#[must_use]
pub fn estimate(base_bytes: u64, log_bytes: u64) -> Duration {
    Duration::from_secs((base_bytes + log_bytes) / COPY_RATE + log_bytes / REPLAY_RATE) + STARTUP_TIME
}

fn unit(position: &Position) -> &'static str {
    if matches!(position, Position::Postgres(_)) { "bytes" } else { "transactions" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_fails_unless_it_reaches_the_exact_position() {
        let at = |text: &str| Position::Mariadb(text.parse().expect("GTIDs"));
        let check = |actual: &str| check_position(&at("0-1-5,0-2-9"), &at(actual));
        assert_eq!(check("0-2-9"), Ok(()));
        assert!(check("0-2-8").is_err_and(|error| error.contains("(1 transactions): up to 0-2-9")));
        assert!(check("0-1-9").is_err(), "same sequence number, different transaction");
        assert!(check("0-2-10").is_err_and(|error| error.contains("past the recovery target")));
    }
}
