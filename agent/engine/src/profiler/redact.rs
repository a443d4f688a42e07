//! Removes literals and comments from SQL. Does no I/O.
//!
//! The text may be truncated anywhere, and the session's SQL mode is unknown. Where it could be read in two ways, the rest is
//! dropped: one wrong guess would turn the inside of every later string into SQL.

use regent_core::EngineKind;
use serde::Serialize;

use crate::mysql_family::tokens::{is_word, quoted_length};

/// Longer statements are truncated. This is just below the servers' own limits on statement text, so that text which a server
/// truncated also ends in `…`.
const MAX_STATEMENT_BYTES: usize = 1000;
/// Statements that begin with these words accept a value without quotes, as in `SET app.key TO secret`.
const UTILITY_VERBS: [&str; 6] = ["set", "alter", "create", "grant", "change", "start"];
const TOKENS_BEFORE_VALUE: [&str; 4] = ["=", "to", "password", "identified"];
/// These precede the kind and name of a view, trigger or routine, and their values are no secrets.
const CLAUSES_BEFORE_OBJECT: [&str; 2] = [" DEFINER=", " ALGORITHM="];

/// SQL without comments, and with `?` for each literal or list of literals. It ends in `…` if the rest was dropped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Statement(Box<str>);

enum Token {
    Whitespace,
    Literal,
    Syntax,
}

impl Statement {
    /// Removes the literals and comments from `sql`. This is the only constructor, so no raw text leaves this crate.
    #[must_use]
    pub fn redact(engine: EngineKind, sql: &str) -> Self {
        let end = (0..=MAX_STATEMENT_BYTES.min(sql.len())).rfind(|at| sql.is_char_boundary(*at)).unwrap_or(0);
        let (mut rest, mut out, mut verb) = (&sql[..end], String::new(), None);
        while let Some((token, length)) = next_token(engine, rest) {
            let text;
            (text, rest) = rest.split_at(length);
            match token {
                Token::Whitespace if out.ends_with(' ') => {}
                Token::Whitespace => out.push(' '),
                Token::Literal => push_literal(&mut out),
                Token::Syntax => {
                    push_syntax(&mut out, text);
                    if text == ";" {
                        verb = None;
                    } else if is_one_of(verb.get_or_insert(text), &UTILITY_VERBS)
                        && is_one_of(text, &TOKENS_BEFORE_VALUE)
                        && (engine == EngineKind::Postgres || !CLAUSES_BEFORE_OBJECT.iter().any(|clause| out.ends_with(clause)))
                    {
                        break;
                    }
                }
            }
        }
        if rest.is_empty() && end == sql.len() {
            return Self(out.trim_matches([' ', ';']).into());
        }
        // Trim the unfinished list, so that the result does not depend on where the text was truncated.
        Self(format!("{} …", out.trim_start().trim_end_matches([' ', ',', '(', '-', '?'])).into())
    }

    /// The beginning of the statement, for a message.
    pub(crate) fn excerpt(&self) -> String {
        self.0.chars().take(80).collect()
    }
}

impl From<Statement> for String {
    fn from(statement: Statement) -> Self {
        statement.0.into()
    }
}

/// The first token and its length. `None` at the end, or if it is ambiguous.
fn next_token(engine: EngineKind, sql: &str) -> Option<(Token, usize)> {
    let (bytes, is_postgres) = (sql.as_bytes(), engine == EngineKind::Postgres);
    let line = |ends: &[char]| sql.find(ends).unwrap_or(sql.len());
    Some(match (bytes, is_postgres) {
        ([], _) => return None,
        ([0..=b' ', ..], _) => (Token::Whitespace, 1),
        ([b'-', b'-', ..], true) => (Token::Whitespace, line(&['\n', '\r'])),
        ([b'#', ..] | [b'-', b'-', 0..=b' ', ..], false) => (Token::Whitespace, line(&['\n'])),
        ([b'/', b'*', ..], true) => (Token::Whitespace, nested_comment_length(bytes)?),
        ([b'/', b'*', ..], false) => (Token::Whitespace, mysql_comment_length(sql)?),
        ([b'\'', ..], _) | ([b'"', ..], false) => (Token::Literal, string_length(bytes)?),
        ([b'e' | b'E' | b'x' | b'X' | b'b' | b'B' | b'n' | b'N', b'\'', ..], _) => {
            (Token::Literal, 1 + string_length(&bytes[1..])?)
        }
        ([b'"', ..], true) | ([b'`', ..], false) => (Token::Syntax, quoted_name_length(sql)?),
        ([b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..], _) | ([b'$', b'0'..=b'9', ..], true) => {
            (Token::Literal, number_length(sql)?)
        }
        ([b'$', ..], true) => (Token::Literal, dollar_quoted_length(sql)?),
        ([b'?', ..], false) => (Token::Literal, 1),
        // Ambiguous: these start a quote or comment only in some versions, modes or character sets.
        ([b'$' | b'[', ..] | [b'-', b'-', ..], false) => return None,
        _ => {
            let length = sql.find(|c| !is_word(c)).unwrap_or(sql.len()).max(1);
            (if is_one_of(&sql[..length], &["true", "false"]) { Token::Literal } else { Token::Syntax }, length)
        }
    })
}

/// The length of a string literal, if it is the same with and without backslash escapes.
fn string_length(sql: &[u8]) -> Option<usize> {
    Some(quoted_length(sql, true)).filter(|length| *length == quoted_length(sql, false))
}

/// The length of a quoted identifier. `None` if the name contains a quote or comment opener: in GBK and Shift JIS a backtick can
/// be half of a character, so an apparent name may span a string or comment.
fn quoted_name_length(sql: &str) -> Option<usize> {
    let name = sql[1..].split_once(&sql[..1])?.0;
    (!has_quote_or_comment(name)).then_some(name.len() + 2)
}

/// The length of a number or of a parameter such as `$1`. `None` if a `$` follows its first character, because server versions
/// disagree on whether that opens a quote.
fn number_length(sql: &str) -> Option<usize> {
    let length = sql[1..].find(|c| !is_word(c) && c != '.').map_or(sql.len(), |at| at + 1);
    (!sql[1..length].contains('$')).then_some(length)
}

fn dollar_quoted_length(sql: &str) -> Option<usize> {
    let (tag, rest) = sql.split_at(sql[1..].find('$')? + 2);
    tag.chars().all(is_word).then_some(rest.find(tag)? + 2 * tag.len())
}

fn nested_comment_length(sql: &[u8]) -> Option<usize> {
    let (mut at, mut depth) = (2, 1);
    while depth > 0 {
        (at, depth) = match sql.get(at..at + 2)? {
            b"/*" => (at + 2, depth + 1),
            b"*/" => (at + 2, depth - 1),
            _ => (at + 1, depth),
        };
    }
    Some(at)
}

/// The length of a `/* */` comment. `None` if the first `*/` may lie in a string or inner comment, as it can in hints and
/// versioned comments, which the server parses.
fn mysql_comment_length(sql: &str) -> Option<usize> {
    let end = sql[2..].find("*/")? + 4;
    let body = &sql[2..end];
    let is_parsed = body.starts_with(['!', '+']) || body.starts_with("M!");
    (!(is_parsed && (has_quote_or_comment(body) || body.contains(['`', '$', '['])))).then_some(end)
}

fn has_quote_or_comment(sql: &str) -> bool {
    ["'", "\"", "#", "--", "/*"].iter().any(|opener| sql.contains(opener))
}

fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Appends `?`. Drops a minus sign and merges lists, so that statements differing only in these become equal.
fn push_literal(out: &mut String) {
    if out.strip_suffix('-').is_some_and(|before| before.trim_end().ends_with(['(', ',', '=', '<', '>', '+', '*', '/'])) {
        out.pop();
    }
    out.truncate(out.trim_end().strip_suffix("?,").map_or(out.len(), str::len));
    out.push('?');
}

/// Appends `text`. Merges `(?), (?)`, so that statements differing only in the number of rows become equal.
fn push_syntax(out: &mut String, text: &str) {
    out.push_str(text);
    if let Some(before) = out.strip_suffix("(?)").map(str::trim_end).filter(|before| before.ends_with("(?),")) {
        out.truncate(before.len() - 1);
    }
}

#[cfg(test)]
mod tests {
    use EngineKind::{Mysql, Postgres};

    use super::*;

    #[test]
    fn redaction_keeps_the_statement_structure() {
        for (engine, sql, expected) in [
            (
                Mysql,
                "/* app */ SELECT `a b`,\n c1 FROM t WHERE d IN (1, -2.5, \"x\") # y",
                "SELECT `a b`, c1 FROM t WHERE d IN (?)",
            ),
            (Mysql, "INSERT INTO t VALUES (0xFF, x'ff'), (TRUE, 'it''s')", "INSERT INTO t VALUES (?)"),
            (Mysql, r"SELECT a = 'x\', b = ' y '", "SELECT a = …"),
            (Mysql, "CREATE USER u IDENTIFIED BY `x`", "CREATE USER u IDENTIFIED …"),
            (Mysql, "CREATE DEFINER=`a`@`%` TRIGGER t ON u SET v = x", "CREATE DEFINER=`a`@`%` TRIGGER t ON u SET v = …"),
            (Postgres, r#"UPDATE "T" SET password = E'\n', é = $1 + $a$ $$ $a$"#, r#"UPDATE "T" SET password = ?, é = ? + ?"#),
            (Postgres, "BEGIN; SET app.key TO x", "BEGIN; SET app.key TO …"),
            (Postgres, &format!("SELECT  '{}'", "é".repeat(600)), "SELECT …"),
        ] {
            assert_eq!(&*Statement::redact(engine, sql).0, expected);
        }
    }

    struct Random(u64);

    impl Random {
        fn pick<T: Clone>(&mut self, from: &[T]) -> T {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            from[(self.0 >> 33) as usize % from.len()].clone()
        }
    }

    /// A valid literal or comment. Nothing else in the test's SQL contains `Z` or `7`, so those reveal a leak.
    fn random_secret(random: &mut Random, engine: EngineKind, backslashes: bool) -> String {
        let parts = ["Z", " Z ", "Z", "'", "\"", "`", "\\", "$$", "$", "/*", "*/", "-- ", "#", "\n", "\r", "é", ";"];
        let text: String = (0..5).map(|_| random.pick(&parts)).collect();
        let doubles = random.pick(&[true, false]);
        let quoted = |quote: &str, backslashes: bool| {
            let escaped = format!("{}{quote}", if backslashes && !doubles { "\\" } else { quote });
            format!("{quote}{}{quote}", text.replace('\\', if backslashes { r"\\" } else { r"\" }).replace(quote, &escaped))
        };
        let (string, comment) = (quoted("'", backslashes), text.replace('*', ""));
        let mut forms = vec![format!("N{string}"), format!("/*{comment} */"), format!("-- {}\n", text.replace(['\n', '\r'], ""))];
        forms.push(random.pick(&["7", "-7.7e-7", ".7", "0xA7", "x'a7'", "7_7"]).to_owned());
        forms.extend(if engine == Postgres {
            [format!("E{}", quoted("'", true)), format!("$q${text}$q$"), format!("/* /*{comment} */{comment} */")]
        } else {
            [quoted("\"", backslashes), format!("#{}\n", text.replace('\n', "")), format!("/*!50000 {string} Z */")]
        });
        forms.push(string);
        random.pick(&forms)
    }

    #[test]
    fn no_literal_leaks_in_any_sql_mode_or_truncation() {
        for seed in 0..2000 {
            let mut random = Random(seed);
            let (engine, backslashes) = (random.pick(&[Mysql, Postgres]), random.pick(&[true, false]));
            let name = if engine == Postgres { r#" "a\" "# } else { r" `a\` " };
            let mut sql = "SELECT ".to_owned();
            for _ in 0..5 {
                sql += &random_secret(&mut random, engine, backslashes);
                sql += random.pick(&[",", "=", " a$$b ", "),(", name]);
            }
            for (end, _) in sql.char_indices() {
                let Statement(text) = Statement::redact(engine, &sql[..end]);
                assert!(!text.contains(['Z', '7']), "seed {seed}: {:?} became {text:?}", &sql[..end]);
            }
        }
    }
}
