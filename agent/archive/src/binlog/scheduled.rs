//! Finds the scheduled events that a binary log leaves disabled. An applier gives enabled and disabled events the same status.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use super::statements::{self, tokens};

/// Database and name, in lower case.
type Events = BTreeSet<(String, String)>;

/// Applies the statements of one file to the set of `disabled` events.
pub(crate) fn track_disabled_events(path: &Path, disabled: &mut Events) -> io::Result<()> {
    statements::visit(path, |database, sql| {
        track(&String::from_utf8_lossy(database).to_lowercase(), sql, disabled);
        false
    })
}

fn track(database: &str, sql: &[u8], disabled: &mut Events) -> Option<()> {
    let words: Vec<String> = tokens(sql).into_iter().map(|token| String::from_utf8_lossy(&sql[token]).to_lowercase()).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let is_prefix = |word: &str| {
        matches!(word, "create" | "alter" | "drop" | "or" | "replace" | "definer") || !word.starts_with(char::is_alphabetic)
    };
    let (rest, keeps_status) = match &words[words.iter().position(|word| !is_prefix(word))?..] {
        ["event", "if", "not", "exists", rest @ ..] => (rest, true),
        ["event", "if", "exists", rest @ ..] | ["event", rest @ ..] => (rest, words[0] == "alter"),
        _ => return None,
    };
    let (mut event, mut rest) = name(database, rest)?;
    let mut is_disabled = disabled.remove(&event) && keeps_status;
    loop {
        match rest {
            [] | ["do", ..] => break,
            ["rename", "to", new @ ..] => event = name(database, new)?.0,
            ["enable", ..] | ["disable", "on", ..] => is_disabled = false,
            ["disable", ..] => is_disabled = true,
            _ => {}
        }
        rest = &rest[1..];
    }
    disabled.extend(is_disabled.then_some(event));
    Some(())
}

/// The name with which `words` begin, and the words after it.
fn name<'a>(database: &str, words: &'a [&'a str]) -> Option<((String, String), &'a [&'a str])> {
    let plain = |word: &str| {
        let unquote = |quote: &str| Some(word.strip_prefix(quote)?.strip_suffix(quote)?.replace(&quote.repeat(2), quote));
        unquote("`").or_else(|| unquote("\"")).unwrap_or_else(|| word.to_owned())
    };
    match words {
        [database, ".", name, rest @ ..] => Some(((plain(database), plain(name)), rest)),
        [name, rest @ ..] => Some(((database.to_owned(), plain(name)), rest)),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_status_that_a_statement_gave_counts() {
        let mut disabled = Events::new();
        for sql in [
            "CREATE DEFINER=`a`@`%` EVENT `pa``used` ON SCHEDULE EVERY 1 DAY DISABLE DO SELECT 1",
            "CREATE EVENT runs ON SCHEDULE EVERY 1 DAY COMMENT 'disable' DO ALTER TABLE t DISABLE KEYS",
            "ALTER EVENT resumed DISABLE",
            "ALTER EVENT shop.Resumed ENABLE",
            "ALTER EVENT `pa``used` RENAME TO old.paused",
            "ALTER TABLE event DISABLE KEYS",
        ] {
            track("shop", sql.as_bytes(), &mut disabled);
        }
        assert_eq!(disabled, [("old".to_owned(), "paused".to_owned())].into());
    }
}
