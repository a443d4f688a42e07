//! Splits the SQL of MySQL and MariaDB into words, quoted strings and single characters.

use std::ops::Range;

/// Tokenizes SQL that a server printed, where double quotes enclose identifiers. The tokens concatenate to `sql`.
pub(crate) fn split(mut sql: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while !sql.is_empty() {
        let (token, rest) = sql.split_at(token_length(sql.as_bytes(), b"'"));
        tokens.push(token);
        sql = rest;
    }
    tokens
}

/// The tokens of a statement that a client sent. Blanks and comments are skipped, except the comments that the server executes.
#[must_use]
pub fn significant(sql: &[u8]) -> Vec<Range<usize>> {
    let (mut tokens, mut at) = (Vec::new(), 0);
    while at < sql.len() {
        let rest = &sql[at..];
        let len_through =
            |end: &[u8]| rest.windows(end.len()).position(|window| window == end).map_or(rest.len(), |at| at + end.len());
        let (length, is_significant) = match rest {
            [b'/', b'*', b'!', ..] | [b'/', b'*', b'M', b'!', ..] => (len_through(b"!"), false),
            [b'/', b'*', ..] => (len_through(b"*/"), false),
            [b'#', ..] | [b'-', b'-', 0..=b' ', ..] => (len_through(b"\n"), false),
            _ => (token_length(rest, b"'\""), !rest[0].is_ascii_whitespace()),
        };
        tokens.extend(is_significant.then_some(at..at + length));
        at += length;
    }
    tokens
}

/// Removes the backticks or double quotes from an identifier.
#[must_use]
pub fn unquoted(token: &str) -> String {
    let inner = |quote: &str| Some(token.strip_prefix(quote)?.strip_suffix(quote)?.replace(&quote.repeat(2), quote));
    inner("`").or_else(|| inner("\"")).unwrap_or_else(|| token.to_owned())
}

/// Whether `sql` has `database` as a qualifier. Strings count too, because they may be dynamic SQL.
///
/// A table may be named like its database, so a qualifier before one of that table's `columns` (in lower case) does not count.
pub(crate) fn has_database_qualifier(sql: &str, database: &str, columns: &[String]) -> bool {
    let normalize = |text: &str| text.to_lowercase().replace(['`', '"'], " ").split_whitespace().collect::<Vec<_>>().join(" ");
    let (sql, name) = (normalize(sql), normalize(database));
    let is_column =
        |rest: &str| columns.iter().any(|column| rest.strip_prefix(column.as_str()).is_some_and(|end| !end.starts_with(is_word)));
    sql.match_indices(&name).any(|(at, _)| {
        let qualified = sql[at + name.len()..].trim_start().strip_prefix('.');
        !sql[..at].ends_with(is_word) && qualified.is_some_and(|rest| !is_column(rest.trim_start()))
    })
}

pub(crate) fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '$') || !c.is_ascii()
}

/// The byte length of the first token. A backslash escapes only within `string_quotes`.
fn token_length(sql: &[u8], string_quotes: &[u8]) -> usize {
    match sql[0] {
        quote @ (b'`' | b'\'' | b'"') => quoted_length(sql, string_quotes.contains(&quote)),
        _ => sql.iter().take_while(|byte| is_word(char::from(**byte))).count().max(1),
    }
}

pub(crate) fn quoted_length(sql: &[u8], has_escapes: bool) -> usize {
    let (quote, mut at) = (sql[0], 1);
    while let Some(byte) = sql.get(at) {
        match *byte {
            b'\\' if has_escapes => at += 2,
            byte if byte == quote && sql.get(at + 1) == Some(&quote) => at += 2,
            byte if byte == quote => return at + 1,
            _ => at += 1,
        }
    }
    sql.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_string_or_identifier_is_one_token() {
        assert_eq!(split(r"`a``,\`('it''s\', é',x_1"), [r"`a``,\`", "(", r"'it''s\', é'", ",", "x_1"]);
    }

    #[test]
    fn qualifier_is_found_in_any_quoting_or_case() {
        for sql in ["INSERT INTO g.audit", "FROM`g`.`t`", "FROM G . t", "PREPARE s FROM 'DELETE FROM \"g\".t'"] {
            assert!(has_database_qualifier(sql, "g", &["a".to_owned()]), "{sql}");
        }
        assert!(!has_database_qualifier("SELECT log.g, g FROM log", "g", &[]));
        assert!(!has_database_qualifier("SELECT `g`.`a` FROM `g`", "g", &["a".to_owned()]));
    }
}
