//! Tracks from the binlog which scheduled events are disabled. A replay loses this, because the applier gives enabled and
//! disabled events the same status.

use std::collections::{BTreeMap, BTreeSet};

use regent_engine::mysql_family::tokens::{significant, unquoted};

/// Database and name, in lower case.
type EventName = (String, String);

/// What the statements so far have done to scheduled events. Other events keep the status that the database has recorded.
#[derive(Default)]
pub(crate) struct ScheduledEvents {
    pub(crate) is_disabled: BTreeMap<EventName, bool>,
    /// The events that are known not to exist.
    dropped: BTreeSet<EventName>,
}

impl ScheduledEvents {
    /// Takes note of one statement. `None` if it is not about a scheduled event.
    pub(super) fn track(&mut self, database: &str, sql: &[u8]) -> Option<()> {
        let words: Vec<String> =
            significant(sql).into_iter().map(|token| String::from_utf8_lossy(&sql[token]).to_lowercase()).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let is_prefix = |word: &str| {
            matches!(word, "create" | "alter" | "drop" | "or" | "replace" | "definer") || !word.starts_with(char::is_alphabetic)
        };
        let (rest, is_conditional) = match &words[words.iter().position(|word| !is_prefix(word))?..] {
            ["event", "if", "not", "exists", rest @ ..] => (rest, true),
            ["event", "if", "exists", rest @ ..] | ["event", rest @ ..] => (rest, false),
            ["database" | "schema", .., name] if words[0] == "drop" => {
                self.is_disabled.retain(|(database, _), _| *database != unquoted(name));
                return Some(());
            }
            _ => return None,
        };
        let (event, clauses) = split_name(database, rest)?;
        // The server logs `CREATE EVENT IF NOT EXISTS` even if it changed nothing.
        if !self.dropped.remove(&event) && is_conditional {
            return Some(());
        }
        if words[0] == "drop" {
            self.dropped.insert(event.clone());
        }
        let is_disabled = if words[0] == "alter" { self.is_disabled.remove(&event) } else { Some(false) };
        self.apply_clauses(database, (event, is_disabled), clauses)
    }

    fn apply_clauses(&mut self, database: &str, before: (EventName, Option<bool>), mut clauses: &[&str]) -> Option<()> {
        let (mut event, mut is_disabled) = before;
        loop {
            match clauses {
                [] | ["do", ..] => break,
                ["rename", "to", new @ ..] => {
                    self.dropped.insert(std::mem::replace(&mut event, split_name(database, new)?.0));
                    self.dropped.remove(&event);
                }
                ["enable", ..] | ["disable", "on", ..] => is_disabled = Some(false),
                ["disable", ..] => is_disabled = Some(true),
                _ => {}
            }
            clauses = &clauses[1..];
        }
        self.is_disabled.extend(Some(event).zip(is_disabled));
        Some(())
    }
}

/// Splits a scheduled event's name off the start of `words`. Returns its database and name, and the remaining words.
fn split_name<'a>(database: &str, words: &'a [&'a str]) -> Option<(EventName, &'a [&'a str])> {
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
        let mut events = ScheduledEvents::default();
        for sql in [
            "CREATE DEFINER=`a`@`%` EVENT `pa``used` ON SCHEDULE EVERY 1 DAY DISABLE DO SELECT 1",
            "CREATE EVENT runs ON SCHEDULE EVERY 1 DAY COMMENT 'disable' DO ALTER TABLE t DISABLE KEYS",
            "ALTER EVENT resumed DISABLE",
            "ALTER EVENT shop.Resumed ENABLE",
            "ALTER EVENT `pa``used` RENAME TO old.paused",
            "ALTER EVENT unknown COMMENT 'has its status from the base backup'",
            "ALTER TABLE event DISABLE KEYS",
        ] {
            events.track("shop", sql.as_bytes());
        }
        let expected = [("old", "paused", true), ("shop", "resumed", false), ("shop", "runs", false)];
        assert_eq!(
            events.is_disabled,
            expected.map(|(db, name, is_disabled)| ((db.to_owned(), name.to_owned()), is_disabled)).into()
        );
    }

    #[test]
    fn conditional_creation_sets_the_status_only_of_an_event_that_was_dropped() {
        let status_after = |earlier: &str| {
            let mut events = ScheduledEvents::default();
            for sql in [earlier, "CREATE EVENT IF NOT EXISTS e ON SCHEDULE EVERY 1 DAY DISABLE DO SELECT 1"] {
                events.track("shop", sql.as_bytes());
            }
            events.is_disabled.into_values().next()
        };
        assert_eq!(["DO 0", "ALTER EVENT e ENABLE", "DROP EVENT e"].map(status_after), [None, Some(false), Some(true)]);
    }
}
