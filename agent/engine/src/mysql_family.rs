//! Code shared by MySQL and MariaDB.

pub(crate) mod binlog_purge;
pub(crate) mod binlog_tail;
pub(crate) mod blockers;
pub(crate) mod clients;
pub(crate) mod column;
pub(crate) mod commit_throttle;
pub(crate) mod connection_reserve;
pub(crate) mod copy;
pub(crate) mod counters;
pub(crate) mod declared;
pub(crate) mod dump;
pub(crate) mod effective_privileges;
pub(crate) mod events;
pub(crate) mod exact_json;
pub(crate) mod external_files;
pub(crate) mod follow_lock;
pub(crate) mod holders;
pub(crate) mod keyless_tables;
pub(crate) mod lock_diagnosis;
pub(crate) mod log_retention;
pub(crate) mod other_engines;
pub(crate) mod parameters;
pub(crate) mod partial_restore;
pub(crate) mod plugins;
pub(crate) mod privileges;
pub(crate) mod profiler;
pub(crate) mod relay_log;
pub(crate) mod secret_options;
pub(crate) mod session;
pub(crate) mod session_setup;
pub(crate) mod stored_programs;
pub(crate) mod task_account;
pub(crate) mod temporary;
pub(crate) mod tls;
pub mod tokens;
pub(crate) mod warming;

/// An SQL regular expression for the accounts of the agent, its health checks, cloning and replication.
pub(crate) const REGENT_ACCOUNT_PATTERN: &str = "^regent(_check|_clone|_m[0-9]+(_async)?)?$";

/// An SQL condition on a column `user`: whether it is a member's replication account, unlike a user's `regent_monitor`.
macro_rules! is_member_account {
    () => {
        "user REGEXP '^regent_m[0-9]+(_async)?$'"
    };
}
pub(crate) use is_member_account;

/// An SQL condition: whether Regent has created the account that the expression `user` names, permanently or for a task.
pub(crate) fn is_regent_account(user: &str) -> String {
    // MySQL's REGEXP fails on a literal in the character set `binary`, which a session may have.
    format!("({user} REGEXP _utf8mb4'{REGENT_ACCOUNT_PATTERN}|^regent_(read(_[0-9]+)?|load|views)$')")
}

/// An SQL condition for `init_connect`: whether the session is one of Regent's.
pub(crate) fn is_regent_session() -> String {
    is_regent_account("SUBSTRING_INDEX(CURRENT_USER(), _utf8mb4'@', 1)")
}
