//! Splits SQL that a server printed into words, quoted texts and single characters. Pure.

/// The tokens, which joined give `sql` again. Comments are not recognized, because versioned comments hold code.
pub(super) fn split(mut sql: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = sql.chars().next() {
        let length = match first {
            '`' | '\'' | '"' => quoted_length(sql.as_bytes()),
            _ if is_word(first) => sql.find(|c| !is_word(c)).unwrap_or(sql.len()),
            _ => first.len_utf8(),
        };
        let (token, rest) = sql.split_at(length);
        tokens.push(token);
        sql = rest;
    }
    tokens
}

/// The name that a token stands for.
pub(super) fn unquoted(token: &str) -> String {
    let inner = |quote: &str| Some(token.strip_prefix(quote)?.strip_suffix(quote)?.replace(&quote.repeat(2), quote));
    inner("`").or_else(|| inner("\"")).unwrap_or_else(|| token.to_owned())
}

/// Whether `sql` has `database` as a qualifier. Strings count too, because they may be dynamic SQL.
pub(super) fn mentions(sql: &str, database: &str) -> bool {
    let plain = |text: &str| text.to_lowercase().replace(['`', '"'], " ").split_whitespace().collect::<Vec<_>>().join(" ");
    let (sql, name) = (plain(sql), plain(database));
    sql.match_indices(&name).any(|(at, _)| !sql[..at].ends_with(is_word) && sql[at + name.len()..].trim_start().starts_with('.'))
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '$') || !c.is_ascii()
}

fn quoted_length(sql: &[u8]) -> usize {
    let (quote, mut at) = (sql[0], 1);
    while let Some(byte) = sql.get(at) {
        match *byte {
            b'\\' if quote == b'\'' => at += 2,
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
    fn quotes_keep_their_contents_together() {
        assert_eq!(split(r"`a``,\`('it''s\', é',x_1"), [r"`a``,\`", "(", r"'it''s\', é'", ",", "x_1"]);
    }

    #[test]
    fn a_qualifier_is_found_in_every_spelling() {
        for sql in ["INSERT INTO g.audit", "FROM`g`.`t`", "FROM G . t", "PREPARE s FROM 'DELETE FROM \"g\".t'"] {
            assert!(mentions(sql, "g"), "{sql}");
        }
        assert!(!mentions("SELECT log.g, g FROM log", "g"));
    }
}
