//! Classifies variables that the server reports as changed at runtime. MySQL also reports a runtime change once any session has
//! set its own value, and then forgets that an option file set the variable. Regent's sessions
//! ([`crate::mysql_family::session_setup`]) and most drivers set such values.

use regent_core::EngineKind;

/// Options that Regent's sessions set, with the server's defaults.
const DEFAULTS: [(&str, &str); 12] = [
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

/// Session variables that an option file cannot set.
const NON_OPTION_VARIABLES: [&str; 11] = [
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RuntimeChange {
    /// Not carried over: the variable has its default value, or an option file cannot set it.
    Ignored,
    /// An option file may have set the variable, so it is carried over under this option name.
    Kept(String),
    /// Set globally, until the next restart.
    Transient,
}

/// Decides whether members inherit a variable that is reported as changed at runtime. `value` is its global value. `per_session`
/// means that the variable also has a session scope.
pub(super) fn classify(kind: EngineKind, name: &str, value: &str, per_session: bool) -> RuntimeChange {
    match DEFAULTS.iter().find(|(known, _)| *known == name) {
        _ if kind != EngineKind::Mysql => RuntimeChange::Transient,
        Some((_, default)) if *default == value => RuntimeChange::Ignored,
        Some(_) => RuntimeChange::Kept(name.to_owned()),
        None if NON_OPTION_VARIABLES.contains(&name) => RuntimeChange::Ignored,
        // Use the `loose_` prefix, so that the server still starts if the variable is not a valid option.
        None if per_session => RuntimeChange::Kept(format!("loose_{name}")),
        None => RuntimeChange::Transient,
    }
}
