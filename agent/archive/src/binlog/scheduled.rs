//! Tracks from the binlog which scheduled events are disabled. A replay loses this, because the applier gives enabled and
//! disabled events the same status.

use std::collections::BTreeMap;

use regent_engine::mysql_family::tokens::{significant, unquoted};

/// Whether a scheduled event is disabled, by database and name in lower case.
pub(crate) type DisabledEvents = BTreeMap<(String, String), bool>;

/// Updates `events` from one statement. `None` if the statement is not about a scheduled event.
pub(super) fn track(database: &str, sql: &[u8], events: &mut DisabledEvents) -> Option<()> {
    let words: Vec<String> =
        significant(sql).into_iter().map(|token| String::from_utf8_lossy(&sql[token]).to_lowercase()).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let is_prefix = |word: &str| {
        matches!(word, "create" | "alter" | "drop" | "or" | "replace" | "definer") || !word.starts_with(char::is_alphabetic)
    };
    let (rest, keeps_status) = match &words[words.iter().position(|word| !is_prefix(word))?..] {
        ["event", "if", "not", "exists", rest @ ..] => (rest, true),
        ["event", "if", "exists", rest @ ..] | ["event", rest @ ..] => (rest, words[0] == "alter"),
        _ => return None,
    };
    let (mut event, mut rest) = split_name(database, rest)?;
    let mut is_disabled = if keeps_status { events.remove(&event) } else { Some(false) };
    loop {
        match rest {
            [] | ["do", ..] => break,
            ["rename", "to", new @ ..] => event = split_name(database, new)?.0,
            ["enable", ..] | ["disable", "on", ..] => is_disabled = Some(false),
            ["disable", ..] => is_disabled = Some(true),
            _ => {}
        }
        rest = &rest[1..];
    }
    events.extend(Some(event).zip(is_disabled));
    Some(())
}

/// Splits a scheduled event's name off the start of `words`. Returns its database and name, and the remaining words.
fn split_name<'a>(database: &str, words: &'a [&'a str]) -> Option<((String, String), &'a [&'a str])> {
    match words {
        [database, ".", name, rest @ ..] => Some(((unquoted(database), unquoted(name)), rest)),
        [name, rest @ ..] => Some(((database.to_owned(), unquoted(name)), rest)),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_status_change_of_an_event_wins() {
        let mut events = DisabledEvents::new();
        for sql in [
            "CREATE DEFINER=`a`@`%` EVENT `pa``used` ON SCHEDULE EVERY 1 DAY DISABLE DO SELECT 1",
            "CREATE EVENT runs ON SCHEDULE EVERY 1 DAY COMMENT 'disable' DO ALTER TABLE t DISABLE KEYS",
            "ALTER EVENT resumed DISABLE",
            "ALTER EVENT shop.Resumed ENABLE",
            "ALTER EVENT `pa``used` RENAME TO old.paused",
            "ALTER EVENT unknown COMMENT 'has its status from the base backup'",
            "ALTER TABLE event DISABLE KEYS",
        ] {
            track("shop", sql.as_bytes(), &mut events);
        }
        let expected = [("old", "paused", true), ("shop", "resumed", false), ("shop", "runs", false)];
        assert_eq!(events, expected.map(|(db, name, is_disabled)| ((db.to_owned(), name.to_owned()), is_disabled)).into());
    }
}
