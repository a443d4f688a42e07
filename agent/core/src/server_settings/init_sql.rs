//! Validates the SQL that MySQL and MariaDB run at the start of a session, including Regent's replication sessions.
//!
//! A session ends if `init_connect` fails, and replicas have a single privilege, so SQL that needs another locks them all out.
//! Writes by `init_replica` would be errant transactions. So both may only set session variables.

use super::bare;

const RUN: [&str; 3] = ["init_connect", "init_replica", "init_slave"];

/// Functions of the servers' own that change nothing and need no right.
const CALM: &str = "and case cast char_length coalesce concat concat_ws connection_id convert current_user database else \
    find_in_set if ifnull in instr left length locate lower ltrim not now nullif or position regexp_replace replace right rtrim \
    select session_user substring substring_index then trim unix_timestamp upper user utc_timestamp uuid version when";

/// Whether the setting is such SQL, in any spelling that the servers take.
pub(super) fn is_run(name: &str) -> bool {
    let name = bare(name);
    name.len() > "init_".len() && RUN.iter().any(|run| run.starts_with(name))
}

/// Whether it says no more than what its session is like, and nobody can fail in that.
#[must_use]
pub fn only_sets(sql: &str) -> bool {
    let Some(plain) = without_texts(sql) else { return false };
    plain.split(';').map(str::trim).filter(|statement| !statement.is_empty()).all(sets)
}

fn sets(statement: &str) -> bool {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '@' | '.' | '\'');
    let words: Vec<&str> = statement.split(|letter: char| !is_word(letter)).filter(|word| !word.is_empty()).collect();
    let session = match words[..] {
        ["set", "role", which, ..] => matches!(which, "all" | "default" | "none"),
        ["set", "default" | "password" | "resource", ..] => false,
        ["set", ..] => !words.contains(&"from"),
        _ => false,
    };
    // What stands before a bracket is a function, or nothing.
    let calm = |before: &str| {
        let before = before.trim_end();
        let name = &before[before.rfind(|letter: char| !is_word(letter)).map_or(0, |end| end + 1)..];
        name.is_empty() || CALM.split_whitespace().any(|calm| calm == name)
    };
    session && statement.match_indices('(').all(|(at, _)| calm(&statement[..at]))
}

/// In small letters, each quoted text and name as one quotation mark; `None` where that cannot be told, or comments hide something.
fn without_texts(sql: &str) -> Option<String> {
    let mut plain = String::with_capacity(sql.len());
    let mut letters = sql.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\'' | '"' | '`' => {
                loop {
                    match letters.next()? {
                        '\\' if letter != '`' => {
                            letters.next()?;
                        }
                        end if end == letter => break,
                        _ => {}
                    }
                }
                plain.push('\'');
            }
            // A letter of several bytes has no place outside of texts, and none before a bracket.
            other => plain.push(if other.is_ascii() { other.to_ascii_lowercase() } else { '\'' }),
        }
    }
    (!["--", "#", "/*"].iter().any(|comment| plain.contains(*comment))).then_some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_may_be_given_any_habits() {
        for sql in [
            "",
            "SET NAMES utf8mb4",
            "set names utf8mb4; SET time_zone = '+00:00';",
            "SET SESSION sql_mode=(SELECT REPLACE(@@sql_mode, 'ONLY_FULL_GROUP_BY', ''))",
            "SET sql_mode = CONCAT(@@sql_mode, ',ANSI'), @came = NOW()",
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
            "SET time_zone = CASE WHEN POSITION('batch' IN CURRENT_USER()) = 1 THEN 'UTC' ELSE 'US/Pacific' END",
            "SET ROLE ALL",
            "SET @note = 'it''s (not) from; me'",
        ] {
            assert!(only_sets(sql), "{sql}");
        }
    }

    #[test]
    fn whatever_needs_a_right_or_writes_is_refused() {
        for sql in [
            "INSERT INTO log.logins VALUES (USER(), NOW())",
            "SET NAMES utf8mb4; INSERT INTO log.logins VALUES (1)",
            "CALL audit.login()",
            "SET @a = audit.login()",
            "SET @a = login ()",
            "SET @a = `login`()",
            "SET @a = (SELECT COUNT(*) FROM log.logins)",
            "SET ROLE auditor",
            "SET PASSWORD = 'x'",
            "SET @a = 1 /*; INSERT */",
            "SET @a = 'open",
        ] {
            assert!(!only_sets(sql), "{sql}");
        }
    }

    #[test]
    fn the_settings_are_known_in_every_spelling() {
        assert!(is_run("init_connect") && is_run("loose_init_con") && is_run("init_replica"));
        assert!(!is_run("init_file") && !is_run("init_") && !is_run("innodb_io_capacity"));
    }
}
