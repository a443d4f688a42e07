//! Validates the SQL that MySQL and MariaDB run at the start of a session, including Regent's replication sessions.
//!
//! A session ends if `init_connect` fails, and replication accounts have a single privilege, so SQL that needs another privilege
//! locks all replicas out. Writes by `init_replica` would be errant transactions. So both settings may only set variables.

use super::without_modifiers;

const INIT_SETTINGS: [&str; 3] = ["init_connect", "init_replica", "init_slave"];

/// Built-in functions and keywords that change nothing and need no privilege.
const SAFE_FUNCTIONS: &str = "and case cast char_length coalesce concat concat_ws connection_id convert current_user database else \
    find_in_set if ifnull in instr left length locate lower ltrim not now nullif or position regexp_replace replace right rtrim \
    select session_user substring substring_index then trim unix_timestamp upper user utc_timestamp uuid version when";

/// MySQL's session variables that need a privilege. Each stands for all that start with it. A scenario compares them with the server's.
const RESTRICTED_VARIABLES: &str = "binlog_ bulk_insert_buffer_size character_set_database character_set_filesystem connection_memory_ \
    debug default_table_encryption global_connection_memory_tracking gtid_next histogram_generation_max_mem_size \
    immediate_server_version innodb_strict_mode innodb_tmpdir internal_tmp_mem_storage_engine low_priority_updates max_delayed_threads \
    max_error_count max_insert_delayed_threads min_examined_row_limit original_ preload_buffer_size pseudo_ select_into_buffer_size \
    select_into_disk_sync_delay show_old_temporals sql_generate_invisible_primary_key sql_log_ sql_require_primary_key \
    transaction_write_set_extraction xa_detach_on_prepare";

/// Whether the setting holds initialisation SQL that would break replication.
pub(super) fn is_unsafe(name: &str, sql: &str) -> bool {
    // The replication applier thread runs `init_replica` and `init_slave` with all privileges, so they may set global variables.
    let is_connect = "init_connect".starts_with(without_modifiers(name));
    let is_safe = if is_connect { only_sets_session(sql) } else { all_statements(sql, is_safe_set) };
    is_init_sql(name) && !is_safe
}

/// Whether the setting holds initialisation SQL, in any spelling that the servers accept.
fn is_init_sql(name: &str) -> bool {
    let name = without_modifiers(name);
    name.len() > "init_".len() && INIT_SETTINGS.iter().any(|setting| setting.starts_with(name))
}

/// Whether `sql` only sets session state, which every account may do.
#[must_use]
pub fn only_sets_session(sql: &str) -> bool {
    // A variable's name may be quoted.
    all_statements(sql, is_safe_set) && all_statements(&sql.replace('`', " "), |statement| !needs_privilege(statement))
}

fn all_statements(sql: &str, check: fn(&str) -> bool) -> bool {
    let Some(masked) = mask_quoted(sql) else { return false };
    masked.split(';').map(str::trim).filter(|statement| !statement.is_empty()).all(check)
}

fn is_safe_set(statement: &str) -> bool {
    let is_word = |ch: char| ch.is_ascii_alphanumeric() || matches!(ch, '_' | '@' | '.' | '\'');
    let words: Vec<&str> = statement.split(|ch: char| !is_word(ch)).filter(|word| !word.is_empty()).collect();
    let session = match words[..] {
        ["set", "role", role, ..] => matches!(role, "all" | "default" | "none"),
        ["set", "default" | "password" | "resource" | "statement", ..] => false,
        ["set", ..] => !words.contains(&"from") && !words.contains(&"table"),
        _ => false,
    };
    // A word before a parenthesis is a function name, so it must be in `SAFE_FUNCTIONS`.
    let safe = |before: &str| {
        let before = before.trim_end();
        let name = &before[before.rfind(|ch: char| !is_word(ch)).map_or(0, |end| end + 1)..];
        name.is_empty() || SAFE_FUNCTIONS.split_whitespace().any(|safe| safe == name)
    };
    session && statement.match_indices('(').all(|(at, _)| safe(&statement[..at]))
}

fn needs_privilege(statement: &str) -> bool {
    let mut depth = 0;
    let mut assignments = statement.trim_start_matches("set").split(|ch: char| {
        depth += i32::from(ch == '(') - i32::from(ch == ')');
        ch == ',' && depth == 0
    });
    assignments.any(|text| {
        let target = text.split('=').next().unwrap_or_default().trim_start().trim_start_matches("@@");
        let mut words = target.split(|ch: char| !ch.is_ascii_alphanumeric() && !matches!(ch, '_' | '@'));
        words.any(|word| {
            matches!(word, "global" | "persist" | "persist_only")
                || RESTRICTED_VARIABLES.split_whitespace().any(|restricted| word.starts_with(restricted))
        })
    })
}

/// Lowercases `sql` and replaces each quoted string or name with one quote. `None` for an unclosed quote or a comment.
fn mask_quoted(sql: &str) -> Option<String> {
    let mut masked = String::with_capacity(sql.len());
    let mut chars = sql.chars();
    while let Some(ch) = chars.next() {
        match ch {
            '\'' | '"' | '`' => {
                loop {
                    match chars.next()? {
                        '\\' if ch != '`' => {
                            chars.next()?;
                        }
                        end if end == ch => break,
                        _ => {}
                    }
                }
                masked.push('\'');
            }
            // Replace a non-ASCII character with a quote too. `is_safe_set` treats a quote as part of a name, so it rejects a
            // call to a function whose name contains such a character.
            other => masked.push(if other.is_ascii() { other.to_ascii_lowercase() } else { '\'' }),
        }
    }
    (!["--", "#", "/*"].iter().any(|comment| masked.contains(*comment))).then_some(masked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_settings_are_accepted() {
        for sql in [
            "",
            "SET NAMES utf8mb4",
            "set names utf8mb4; SET time_zone = '+00:00';",
            "SET SESSION sql_mode=(SELECT REPLACE(@@sql_mode, 'ONLY_FULL_GROUP_BY', ''))",
            "SET sql_mode = CONCAT(@@sql_mode, ',ANSI'), @came = NOW()",
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
            "SET time_zone = CASE WHEN POSITION('batch' IN CURRENT_USER()) = 1 THEN 'UTC' ELSE 'US/Pacific' END",
            "SET sql_mode = CONCAT('ANSI,', @@GLOBAL.sql_mode)",
            "SET ROLE ALL",
            "SET @debug = @@sql_log_bin",
            "SET @note = 'it''s (not) from; me'",
        ] {
            assert!(only_sets_session(sql), "{sql}");
        }
    }

    #[test]
    fn sql_that_writes_or_needs_a_privilege_is_rejected() {
        for sql in [
            "INSERT INTO log.logins VALUES (USER(), NOW())",
            "SET NAMES utf8mb4; INSERT INTO log.logins VALUES (1)",
            "CALL audit.login()",
            "SET @a = audit.login()",
            "SET @a = login ()",
            "SET @a = `login`()",
            "SET @a = (SELECT COUNT(*) FROM log.logins)",
            "SET @a = (TABLE log.logins LIMIT 1)",
            "SET @a = 1, @@global.b = 1",
            "SET PERSIST a = 1",
            "SET NAMES utf8mb4, @@session.sql_log_bin = 0",
            "SET SESSION `innodb_strict_mode` = OFF",
            "SET STATEMENT a = 1 FOR UPDATE t SET b = 1",
            "SET ROLE auditor",
            "SET PASSWORD = 'x'",
            "SET @a = 1 /*; INSERT */",
            "SET @a = 'open",
        ] {
            assert!(!only_sets_session(sql), "{sql}");
        }
    }

    #[test]
    fn init_replica_may_set_global_variables_but_init_connect_may_not() {
        assert!(is_unsafe("init_connect", "SET GLOBAL a = 1") && !is_unsafe("init_replica", "SET GLOBAL a = 1"));
    }

    #[test]
    fn init_settings_are_recognised_in_every_spelling() {
        assert!(is_init_sql("init_connect") && is_init_sql("loose_init_con") && is_init_sql("init_replica"));
        assert!(!is_init_sql("init_file") && !is_init_sql("init_") && !is_init_sql("innodb_io_capacity"));
    }
}
