//! Variables that the server reports as changed at runtime. MySQL also reports that once any session has set its own value, and
//! then forgets that a file set the variable. Regent's sessions ([`crate::mysql_family::setup`]) and most drivers cause this.

use regent_core::EngineKind;

/// Options that Regent's sessions set, and what they are where nobody gave them.
const USUAL: [(&str, &str); 12] = [
    ("autocommit", "ON"),
    ("completion_type", "NO_CHAIN"),
    ("default_storage_engine", "InnoDB"),
    ("group_concat_max_len", "1024"),
    ("innodb_lock_wait_timeout", "50"),
    ("interactive_timeout", "28800"),
    ("lc_messages", "en_US"),
    ("lock_wait_timeout", "31536000"),
    ("max_execution_time", "0"),
    ("net_read_timeout", "30"),
    ("net_write_timeout", "60"),
    ("wait_timeout", "28800"),
];

/// Variables of sessions that no file can give.
const NO_OPTIONS: [&str; 11] = [
    "character_set_database",
    "collation_database",
    "profiling",
    "sql_auto_is_null",
    "sql_big_selects",
    "sql_notes",
    "sql_quote_show_create",
    "sql_safe_updates",
    "sql_select_limit",
    "sql_warnings",
    "unique_checks",
];

/// What becomes of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RuntimeChange {
    /// Nobody need say it.
    Usual,
    /// A file may have given it: it comes along, as this option.
    Comes(String),
    /// Somebody has set it for all, until the next start.
    Fleeting,
}

/// `value` is the server's own; `of_sessions`: a session can set it for itself.
pub(super) fn judge(kind: EngineKind, name: &str, value: &str, of_sessions: bool) -> RuntimeChange {
    match USUAL.iter().find(|(known, _)| *known == name) {
        _ if kind != EngineKind::Mysql => RuntimeChange::Fleeting,
        Some((_, usual)) if *usual == value => RuntimeChange::Usual,
        Some(_) => RuntimeChange::Comes(name.to_owned()),
        None if NO_OPTIONS.contains(&name) => RuntimeChange::Usual,
        // It may be no option either, and must not keep a server from starting.
        None if of_sessions => RuntimeChange::Comes(format!("loose_{name}")),
        None => RuntimeChange::Fleeting,
    }
}
