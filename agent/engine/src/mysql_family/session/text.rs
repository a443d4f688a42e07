//! Quoting of text in SQL statements.

use std::time::Duration;

/// `text` as an SQL literal, quotes included. Right under any `sql_mode` but `NO_BACKSLASH_ESCAPES`, which every session
/// switches off.
pub(crate) fn literal(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('\'');
    for c in text.chars() {
        match c {
            '\'' => quoted.push_str("''"),
            '\\' => quoted.push_str("\\\\"),
            '\0' => quoted.push_str("\\0"),
            // `--init-file` takes a statement a line.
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

/// `wait` as the time-out of a function that waits for GTIDs. Never zero: MySQL would wait for ever.
pub(crate) fn seconds(wait: Duration) -> String {
    format!("{:.3}", wait.as_secs_f64().max(0.001))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_literal_ends_where_it_should() {
        assert_eq!(literal(r"it's a \ trap"), r"'it''s a \\ trap'");
        assert_eq!(literal("a line\n"), r"'a line\n'");
        assert_eq!(identifier("a`b"), "`a``b`");
    }

    #[test]
    fn a_wait_with_no_time_left_is_not_one_for_ever() {
        assert_eq!(seconds(Duration::ZERO), "0.001");
        assert_eq!(seconds(Duration::from_micros(400)), "0.001");
        assert_eq!(seconds(Duration::from_millis(2500)), "2.500");
    }
}
