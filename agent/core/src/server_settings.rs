//! Separates the database parameters that users may set from those that Regent manages.
//!
//! High availability depends on the managed ones: another value would lose acknowledged writes or lock the agent out. They are
//! rejected by name, in the configuration file and in a pod template, instead of being silently overridden.

mod init_sql;

use crate::ids::EngineKind;
pub use init_sql::only_sets;

/// A server setting that is not taken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadServerSetting {
    /// Regent sets it itself.
    #[error("server setting '{0}' is managed by Regent: remove it")]
    Owned(String),
    /// The server would not know it, or would read more than a name.
    #[error("'{0}' is not a valid server setting name")]
    NoName(String),
    /// Replicas would be shut out, or write: it does not count.
    #[error(
        "server setting '{0}' also runs for Regent's replicas, and a missing privilege would lock them out: it may only set \
         session variables (SET …), without tables or user-defined functions"
    )]
    Runs(String),
}

/// Of both servers of the MySQL family, without the prefixes that they drop.
const FAMILY: &str = "bind_address binlog_format chroot datadir defaults_extra_file defaults_file grant_tables init_file \
    innodb_flush_log_at_trx_commit log_bin log_bin_index log_replica_updates log_slave_updates networking pid_file port read_only \
    relay_log relay_log_index relay_log_purge relay_log_recovery secure_file_priv server_id slave_net_timeout slave_start socket \
    sync_binlog sync_relay_log tc_heuristic_recover transaction_read_only tx_read_only user";

const MYSQL: &str = "admin_address admin_port basedir binlog_error_action binlog_order_commits binlog_row_image \
    daemonize disabled_storage_engines enforce_gtid_consistency gtid_mode initialize initialize_insecure innodb_doublewrite \
    innodb_read_only mysqlx offline_mode performance_schema persisted_globals_load plugin_load plugin_load_add \
    protocol_compression_algorithms replica_net_timeout replica_preserve_commit_order replica_start rpl_stop_replica_timeout ssl \
    super_read_only validate_config";

const MARIADB: &str = "binlog_directory binlog_row_event_max_size binlog_storage_engine extra_max_connections extra_port \
    gtid_domain_id gtid_strict_mode init_connect init_rpl_role innodb_doublewrite innodb_read_only master_retry_count name_resolve \
    relay_log_info_file report_host report_port require_secure_transport slave_parallel_mode slave_parallel_threads sql_log_bin \
    sync_master_info sync_relay_log_info";

const POSTGRES: &str = "allow_alter_system cluster_name config_file data_directory db_user_namespace external_pid_file fsync full_page_writes \
    hba_file hot_standby ident_file lc_messages listen_addresses log_destination log_error_verbosity logging_collector max_replication_slots \
    max_wal_senders password_encryption port primary_conninfo primary_slot_name \
    promote_trigger_file recovery_end_command recovery_min_apply_delay recovery_target recovery_target_action \
    recovery_target_inclusive recovery_target_lsn recovery_target_name recovery_target_time recovery_target_timeline \
    recovery_target_xid reserved_connections restart_after_crash restore_command superuser_reserved_connections synchronous_commit \
    synchronous_standby_names unix_socket_directories unix_socket_permissions wal_level wal_log_hints wal_receiver_status_interval \
    wal_receiver_timeout wal_retrieve_retry_interval wal_sender_timeout";

/// Owned as well, and taken: clusters had them before they were Regent's. What they say does not count. A replica that passes over errors
/// parts from its primary without a word; the last but one shuts out all accounts that have passwords of the usual form. Why a server ended
/// is read from its standard error. A server that was forced to start on damaged data serves them, and gives them to others.
const WITHOUT_EFFECT: &str = "innodb_force_recovery replica_exec_mode replica_skip_errors rpl_stop_slave_timeout slave_exec_mode \
    slave_preserve_commit_order slave_skip_errors caching_sha2_password_enforce_storage_format log_error";

/// Owned settings that the first release accepted. Refusing them would stop an upgrade halfway, so they are ignored with a warning.
const OWNED_LATER: &str = "binlog_directory binlog_storage_engine chroot daemonize db_user_namespace persisted_globals_load \
    protocol_compression_algorithms ssl tc_heuristic_recover transaction_read_only tx_read_only validate_config";

/// The same of MariaDB alone.
const MARIADB_WITHOUT_EFFECT: [&str; 2] = ["innodb_doublewrite", "innodb_read_only"];

/// Galera's, a way to replicate of its own. Without effect, too: images and old settings name them.
const GALERA: &str = "wsrep_";

/// The same of PostgreSQL.
const POSTGRES_WITHOUT_EFFECT: [&str; 1] = ["log_error_verbosity"];

/// Whole families of names: filters make replicas that lack data, semi-sync is the promise itself.
const FAMILIES: [&str; 6] = ["rpl_semi_sync", "replicate_", "binlog_do_", "binlog_ignore_", "group_replication", GALERA];

/// What the servers of the MySQL family take before a name and drop.
const PREFIXES: [&str; 5] = ["loose_", "skip_", "disable_", "enable_", "maximum_"];

/// One spelling for a setting's name: all servers take a hyphen for an underscore.
#[must_use]
pub fn plain_name(given: &str) -> String {
    given.trim().to_ascii_lowercase().replace('-', "_")
}

/// The variable that an option sets: its [`plain_name`] without the prefix `loose`.
#[must_use]
pub fn variable_name(given: &str) -> String {
    plain_name(given).trim_start_matches("loose_").to_owned()
}

/// The settings of PostgreSQL that are Regent's own.
pub fn owned_by_postgres() -> impl Iterator<Item = &'static str> {
    POSTGRES.split_whitespace()
}

/// Whether a user may set `given`, in any spelling that the server takes.
///
/// # Errors
/// It is Regent's own, or no name.
pub fn check(engine: EngineKind, given: &str) -> Result<(), BadServerSetting> {
    let name = plain_name(given);
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.');
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || !name.chars().all(plain) {
        return Err(BadServerSetting::NoName(given.to_owned()));
    }
    let owned = match engine {
        EngineKind::Mysql => family_owns(MYSQL, &name),
        EngineKind::Mariadb => family_owns(MARIADB, &name),
        EngineKind::Postgres => POSTGRES.split_whitespace().any(|owned| owned == name),
    };
    if owned { Err(BadServerSetting::Owned(given.to_owned())) } else { Ok(()) }
}

/// The same for a value: one that Regent gives the setting itself is taken, for it stood there before the setting was Regent's.
///
/// # Errors
/// As [`check`].
pub fn check_value(engine: EngineKind, given: &str, value: &str) -> Result<(), BadServerSetting> {
    if is_tolerated(engine, given, value) { Ok(()) } else { check_strictly(engine, given, value) }
}

/// Whether an owned setting is accepted only because the first release accepted it. It has no effect.
#[must_use]
pub fn is_tolerated(engine: EngineKind, given: &str, value: &str) -> bool {
    if !matches!(check_strictly(engine, given, value), Err(BadServerSetting::Owned(_))) {
        return false;
    }
    let name = plain_name(given);
    let is_later = |owned: &str| OWNED_LATER.split_whitespace().any(|later| later == owned) || is_without_effect(engine, owned);
    if engine == EngineKind::Postgres {
        return is_later(&name);
    }
    // An abbreviation may stand for several settings.
    let name = bare(&name);
    let matches =
        |owned: &&String| owned.starts_with(name) || owned.strip_suffix('*').is_some_and(|family| name.starts_with(family));
    family_owned(engine).iter().filter(matches).all(|owned| is_later(owned))
}

fn check_strictly(engine: EngineKind, given: &str, value: &str) -> Result<(), BadServerSetting> {
    let name = plain_name(given);
    match (engine, name.as_str(), value.trim().to_ascii_lowercase().as_str()) {
        (EngineKind::Postgres, "password_encryption", "scram-sha-256" | "'scram-sha-256'")
        | (EngineKind::Mariadb, "require_secure_transport", "off" | "0" | "false")
        | (EngineKind::Mysql, "ssl", "on" | "1" | "true") => Ok(()),
        // The agent speaks without.
        (EngineKind::Mysql, "protocol_compression_algorithms", algorithms) if algorithms.contains("uncompressed") => Ok(()),
        _ if is_without_effect(engine, given) => Ok(()),
        _ => check(engine, given),
    }
}

/// Whether SQL that runs for replicas, too, does no more than it may. Clusters had such settings before that was asked: where somebody
/// looks it is refused, elsewhere it is told and left out.
///
/// # Errors
/// [`BadServerSetting::Runs`].
pub fn check_run(engine: EngineKind, given: &str, value: &str) -> Result<(), BadServerSetting> {
    let runs = engine != EngineKind::Postgres && init_sql::is_run(&plain_name(given)) && !only_sets(value);
    if runs { Err(BadServerSetting::Runs(given.to_owned())) } else { Ok(()) }
}

/// Whether the server is given what [`check_value`] has taken.
#[must_use]
pub fn counts(engine: EngineKind, given: &str, value: &str) -> bool {
    !is_without_effect(engine, given) && !is_tolerated(engine, given, value) && check_run(engine, given, value).is_ok()
}

/// Whether [`check_value`] takes the setting and Regent's own value counts all the same: somebody should be told.
#[must_use]
pub fn is_without_effect(engine: EngineKind, given: &str) -> bool {
    let name = plain_name(given);
    let name = if engine == EngineKind::Postgres { name.as_str() } else { bare(&name) };
    match engine {
        EngineKind::Postgres => POSTGRES_WITHOUT_EFFECT.contains(&name),
        EngineKind::Mariadb if MARIADB_WITHOUT_EFFECT.contains(&name) => true,
        EngineKind::Mysql | EngineKind::Mariadb => {
            name.starts_with(GALERA) || WITHOUT_EFFECT.split_whitespace().any(|owned| owned == name)
        }
    }
}

/// All that Regent owns of a server of the MySQL family, for whoever meets full names only. A name that ends in `*` stands for all that
/// begin so.
#[must_use]
pub fn family_owned(engine: EngineKind) -> Vec<String> {
    let own = if engine == EngineKind::Mariadb { MARIADB } else { MYSQL };
    let names = [FAMILY, own, WITHOUT_EFFECT].into_iter().flat_map(str::split_whitespace).map(str::to_owned);
    names.chain(FAMILIES.iter().map(|family| format!("{family}*"))).collect()
}

/// A name without what the servers of the MySQL family take before it.
fn bare(mut name: &str) -> &str {
    while let Some(rest) = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) {
        name = rest;
    }
    name
}

/// These servers take prefixes and abbreviations, too.
fn family_owns(engine: &str, name: &str) -> bool {
    let name = bare(name);
    let mut owned = [FAMILY, engine, WITHOUT_EFFECT].into_iter().flat_map(str::split_whitespace);
    owned.any(|owned| owned.starts_with(name))
        || FAMILIES.iter().any(|family| name.starts_with(family) || family.starts_with(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned(engine: EngineKind, name: &str) -> bool {
        matches!(check(engine, name), Err(BadServerSetting::Owned(_)))
    }

    /// All that the servers of the MySQL family take for this name.
    fn disguises(name: &str) -> Vec<String> {
        let name = name.replace('*', "x");
        let prefixed = PREFIXES.iter().map(|prefix| format!("{prefix}{name}"));
        // A beginning that no other option has.
        let beginning = name[..name.len() - 1].to_owned();
        let mut all: Vec<String> = prefixed.chain([beginning, format!("loose_skip_{name}"), name.clone()]).collect();
        all.extend(all.clone().iter().flat_map(|name| [name.replace('_', "-"), name.to_ascii_uppercase()]));
        all
    }

    #[test]
    fn an_owned_setting_is_refused_in_every_disguise() {
        for engine in [EngineKind::Mysql, EngineKind::Mariadb] {
            let all = family_owned(engine);
            assert!(all.len() > 50, "{all:?}");
            for name in all.iter().flat_map(|name| disguises(name)) {
                assert!(owned(engine, &name), "{engine}: {name}");
            }
        }
        assert!(owned(EngineKind::Mysql, "sync_bin") && owned(EngineKind::Mariadb, "relay"), "a short beginning");
        assert!(owned(EngineKind::Postgres, "Fsync") && owned(EngineKind::Postgres, "wal-level"));
    }

    #[test]
    fn what_clusters_had_before_it_was_owned_is_taken_without_effect() {
        for name in ["slave-exec-mode", "replica_skip_errors", "loose_slave_preserve_commit_order"] {
            assert_eq!(check_value(EngineKind::Mysql, name, "all"), Ok(()), "{name}");
            assert!(is_without_effect(EngineKind::Mysql, name), "{name}");
        }
        assert_eq!(check_value(EngineKind::Mariadb, "log-error", "/var/log/mysql/error.log"), Ok(()));
        for (name, value) in [("skip-innodb-doublewrite", ""), ("wsrep_on", "ON"), ("innodb_force_recovery", "1")] {
            assert_eq!(check_value(EngineKind::Mariadb, name, value), Ok(()), "{name}");
            assert!(is_without_effect(EngineKind::Mariadb, name) && owned(EngineKind::Mariadb, name), "{name}");
        }
        assert!(!is_without_effect(EngineKind::Mysql, "innodb_doublewrite"), "refused");
        assert_eq!(check_value(EngineKind::Postgres, "log_error_verbosity", "terse"), Ok(()));
        assert_eq!(check(EngineKind::Mysql, "log_error_verbosity"), Ok(()), "another one");
        assert!(!is_without_effect(EngineKind::Mysql, "sync_binlog") && !is_without_effect(EngineKind::Mariadb, "sql_mode"));
    }

    #[test]
    fn the_value_that_regent_gives_is_taken_and_no_other() {
        let postgres = |value| check_value(EngineKind::Postgres, "password_encryption", value);
        assert!(postgres("scram-sha-256").is_ok() && postgres("md5").is_err());
        let mariadb = |value| check_value(EngineKind::Mariadb, "require-secure-transport", value);
        assert!(mariadb("OFF").is_ok() && mariadb("ON").is_err());
        let mysql = |value| counts(EngineKind::Mysql, "protocol_compression_algorithms", value);
        assert!(mysql("zstd,uncompressed") && !mysql("zstd"));
    }

    #[test]
    fn sql_that_would_shut_replicas_out_is_taken_and_does_not_count() {
        let audit = "INSERT INTO log.logins VALUES (USER())";
        for (engine, name) in [(EngineKind::Mysql, "init-connect"), (EngineKind::Mariadb, "init_slave")] {
            assert_eq!((check_value(engine, name, audit), counts(engine, name, audit)), (Ok(()), false), "{name}");
            assert!(matches!(check_run(engine, name, audit), Err(BadServerSetting::Runs(_))), "{name}");
        }
        assert!(matches!(check_value(EngineKind::Mariadb, "init_connect", audit), Err(BadServerSetting::Owned(_))));
        assert!(counts(EngineKind::Mysql, "init_connect", "SET NAMES utf8mb4"));
        assert!(!counts(EngineKind::Mysql, "log_error", "/var/log/mysql/error.log"));
    }

    #[test]
    fn what_is_no_name_is_refused_as_such() {
        for engine in [EngineKind::Mysql, EngineKind::Mariadb, EngineKind::Postgres] {
            for name in ["a b", "", "--port", "work_mem=8MB -c fsync"] {
                assert!(matches!(check(engine, name), Err(BadServerSetting::NoName(_))), "{engine}: {name}");
            }
        }
    }

    #[test]
    fn a_setting_of_the_users_is_taken() {
        let family = ["max_connections", "innodb_io_capacity", "sql_mode", "lower-case-table-names", "character_set_server"];
        for name in family {
            assert_eq!((check(EngineKind::Mysql, name), check(EngineKind::Mariadb, name)), (Ok(()), Ok(())), "{name}");
        }
        assert_eq!(check(EngineKind::Mysql, "skip_name_resolve"), Ok(()));
        for name in ["work_mem", "pg_stat_statements.max"] {
            assert_eq!(check(EngineKind::Postgres, name), Ok(()), "{name}");
        }
    }
}
