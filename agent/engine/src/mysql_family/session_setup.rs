//! The session variables that Regent's statements depend on, set at the start of each MySQL or MariaDB session.
//!
//! The user's parameters are the defaults of Regent's sessions too. `autocommit=0` would lock the write probe's row forever,
//! `sql_select_limit=0` would return no rows, and `max_statement_time` would abort a replay. If a new statement depends on
//! another variable, add it here.

/// Sent once after connecting, as one batch. `/*!80000 … */` applies only to MySQL, and `/*M! … */` only to MariaDB. It needs no
/// privilege.
pub(crate) const SESSION_SETUP: &str = "SET SESSION autocommit = 1, completion_type = 0, sql_mode = '', time_zone = '+00:00', \
    lock_wait_timeout = 2, innodb_lock_wait_timeout = 2, group_concat_max_len = 1048576, \
    wait_timeout = 28800, interactive_timeout = 28800, net_read_timeout = 60, net_write_timeout = 60, \
    sql_select_limit = 18446744073709551615, sql_big_selects = 1, sql_safe_updates = 0, sql_auto_is_null = 0, \
    foreign_key_checks = 1, unique_checks = 1, default_storage_engine = InnoDB, lc_messages = 'en_US' \
    /*!80000 , max_execution_time = 0 */ \
    /*M!100000 , max_statement_time = 0, idle_transaction_timeout = 0, default_regex_flags = '', sql_if_exists = 0 */; \
    SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE; \
    SET NAMES utf8mb4 COLLATE utf8mb4_general_ci";

/// For writes that must not replicate, such as accounts and probes.
pub(crate) const NO_BINLOG: &str = "SET SESSION sql_log_bin = 0";
