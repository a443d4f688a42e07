//! Errant transactions: those that a MySQL or MariaDB replica has logged, and its primary has not.
//!
//! A read-only server still logs `FLUSH`, and some versions log `ANALYZE TABLE` and `OPTIMIZE TABLE`. These change no rows, so the
//! histories can be reconciled without a reclone.

use crate::position::MariadbGtids;
use crate::state::Primary;
use crate::{MemberId, Position};

/// The transactions of replica `me` that may be errant: `primary` did not have them at its promotion, and did not write them.
/// They are only suspected, because a MySQL primary may since have committed empty transactions with their GTIDs.
#[must_use]
pub fn suspected_transactions(me: MemberId, position: &Position, primary: &Primary) -> Option<Position> {
    match (position, primary.began_at.as_ref()?) {
        (Position::Mysql(position), Position::Mysql(start)) => {
            let extra = position.minus(start).without_server(&primary.origin);
            (extra.count() > 0).then_some(Position::Mysql(extra))
        }
        (Position::Mariadb(position), Position::Mariadb(start)) => {
            let server = u32::try_from(me.0).ok()?;
            let (mut own, newest) = (MariadbGtids::default(), position.newest_of(0, server));
            own.insert(0, server, newest);
            (newest > start.newest_of(0, server)).then_some(Position::Mariadb(own))
        }
        _ => None,
    }
}

/// Whether a statement, as `SHOW BINLOG EVENTS` prints it, certainly changes neither rows nor definitions.
#[must_use]
pub fn is_harmless(statement: &str) -> bool {
    let Some(statement) = strip_use_prefix(statement).and_then(strip_leading_comments) else { return false };
    let words = statement.split(|c: char| c.is_ascii_whitespace() || c == '`').filter(|word| !word.is_empty());
    let words: Vec<String> = words.take(2).map(str::to_ascii_uppercase).collect();
    // MariaDB's `ANALYZE UPDATE` runs the update, and `REPAIR TABLE` may drop rows.
    matches!(
        words.iter().map(String::as_str).collect::<Vec<_>>()[..],
        ["BEGIN" | "COMMIT"] | ["FLUSH", _] | ["ANALYZE" | "OPTIMIZE", "TABLE" | "TABLES"]
    )
}

fn strip_use_prefix(statement: &str) -> Option<&str> {
    let Some(mut rest) = statement.strip_prefix("use ") else { return Some(statement) };
    // An escaped (doubled) backtick looks like two quoted names in a row, so skip quoted names in a loop.
    while let Some(quoted) = rest.strip_prefix('`') {
        rest = quoted.split_once('`')?.1;
    }
    rest.strip_prefix(';')
}

/// Strips the leading comments that drivers and tools add. `None` for an executable comment.
fn strip_leading_comments(mut statement: &str) -> Option<&str> {
    loop {
        statement = statement.trim_start();
        statement = match statement.strip_prefix("/*") {
            Some(comment) if comment.starts_with('!') || comment.starts_with("M!") => return None,
            Some(comment) => comment.split_once("*/")?.1,
            None if statement.starts_with('#') || statement.starts_with("--") => statement.split_once('\n')?.1,
            None => return Some(statement),
        };
    }
}
