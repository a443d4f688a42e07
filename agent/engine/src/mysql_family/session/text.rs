//! Quoting of text in SQL statements.

use std::time::Duration;

/// `text` as a quoted SQL literal. Correct under any `sql_mode` except `NO_BACKSLASH_ESCAPES`, which every session disables.
pub(crate) fn literal(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('\'');
    for c in text.chars() {
        match c {
            '\'' => quoted.push_str("''"),
            '\\' => quoted.push_str("\\\\"),
            '\0' => quoted.push_str("\\0"),
            // `--init-file` takes one statement per line.
            '\n' => quoted.push_str("\\n"),
            other => quoted.push(other),
        }
    }
    quoted.push('\'');
    quoted
}

/// `name` as an SQL identifier, back-quotes included.
pub(crate) fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Escapes the characters of a database name that `GRANT` treats as wildcards.
pub(crate) fn escape_wildcards(database: &str) -> String {
    database.replace('\\', "\\\\").replace('_', "\\_").replace('%', "\\%")
}

/// `wait` as the timeout of a function that waits for GTIDs. Never zero, with which MySQL would wait forever.
pub(crate) fn timeout_seconds(wait: Duration) -> String {
    format!("{:.3}", wait.as_secs_f64().max(0.001))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_and_identifiers_are_escaped() {
        assert_eq!(literal(r"it's a \ trap"), r"'it''s a \\ trap'");
        assert_eq!(literal("a line\n"), r"'a line\n'");
        assert_eq!(identifier("a`b"), "`a``b`");
    }

    #[test]
    fn zero_timeout_is_rounded_up() {
        assert_eq!(timeout_seconds(Duration::ZERO), "0.001");
        assert_eq!(timeout_seconds(Duration::from_micros(400)), "0.001");
        assert_eq!(timeout_seconds(Duration::from_millis(2500)), "2.500");
    }
}
