//! Separates the database parameters that users may set from those that Regent manages.
//!
//! High availability depends on the managed ones: another value would lose acknowledged writes or lock the agent out. They are
//! rejected by name, in the configuration file and in a pod template, instead of being silently overridden.

mod init_sql;

pub use crate::compat::names::server_settings::*;
use crate::ids::EngineKind;
pub use init_sql::only_sets_session;

/// Why a database parameter is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadServerSetting {
    /// Regent manages the parameter.
    #[error("server setting '{0}' is managed by Regent: remove it")]
    Owned(String),
    /// The name is malformed, or the server would parse it as more than a name.
    #[error("'{0}' is not a valid server setting name")]
    NoName(String),
    /// Initialisation SQL that could lock replicas out or write on them. It is not applied.
    #[error(
        "server setting '{0}' also runs for Regent's replicas, and a missing privilege would lock them out: it may only set \
         session variables (SET …), without tables or user-defined functions"
    )]
    Runs(String),
}

/// The parameters that Regent manages on both MySQL and MariaDB. They are listed without modifiers such as `skip_` or `loose_`.
const MYSQL_FAMILY_MANAGED: &str = "bind_address binlog_format chroot datadir defaults_extra_file defaults_file grant_tables init_file \
    innodb_flush_log_at_trx_commit log_bin log_bin_index log_replica_updates log_slave_updates networking pid_file port read_only \
    relay_log relay_log_index relay_log_purge relay_log_recovery secure_file_priv server_id slave_net_timeout slave_start socket \
    sync_binlog sync_relay_log tc_heuristic_recover transaction_read_only tx_read_only user";

const MYSQL_MANAGED: &str = "admin_address admin_port basedir binlog_error_action binlog_order_commits binlog_row_image \
    daemonize enforce_gtid_consistency gtid_mode initialize initialize_insecure innodb_doublewrite \
    innodb_read_only mysqlx offline_mode performance_schema persisted_globals_load plugin_load \
    protocol_compression_algorithms replica_net_timeout replica_preserve_commit_order replica_start rpl_stop_replica_timeout ssl \
    super_read_only validate_config";

const MARIADB_MANAGED: &str = "binlog_directory binlog_row_event_max_size binlog_storage_engine extra_max_connections extra_port \
    gtid_domain_id gtid_strict_mode init_connect init_rpl_role innodb_doublewrite innodb_read_only master_retry_count name_resolve \
    relay_log_info_file report_host report_port require_secure_transport slave_parallel_mode slave_parallel_threads sql_log_bin \
    sync_master_info sync_relay_log_info";

const POSTGRES_MANAGED: &str = "allow_alter_system cluster_name config_file data_directory db_user_namespace external_pid_file fsync full_page_writes \
    hba_file hot_standby ident_file lc_messages listen_addresses log_destination log_error_verbosity logging_collector max_replication_slots \
    max_wal_senders password_encryption port primary_conninfo primary_slot_name \
    promote_trigger_file recovery_end_command recovery_min_apply_delay recovery_target recovery_target_action \
    recovery_target_inclusive recovery_target_lsn recovery_target_name recovery_target_time recovery_target_timeline \
    recovery_target_xid reserved_connections restart_after_crash restore_command superuser_reserved_connections synchronous_commit \
    synchronous_standby_names unix_socket_directories unix_socket_permissions wal_level wal_log_hints wal_receiver_status_interval \
    wal_receiver_timeout wal_retrieve_retry_interval wal_sender_timeout";

/// Managed, but accepted and ignored, because clusters set them before Regent managed them. Why they are managed: skipping errors
/// makes a replica diverge silently; enforcing the password storage format locks out accounts with ordinary passwords;
/// `log_error` would hide the cause of an exit, which Regent reads from standard error; forced recovery serves and replicates
/// damaged data.
const MYSQL_FAMILY_IGNORED: &str = "innodb_force_recovery replica_exec_mode replica_skip_errors rpl_stop_slave_timeout slave_exec_mode \
    slave_preserve_commit_order slave_skip_errors caching_sha2_password_enforce_storage_format log_error";

/// Managed settings that the first release accepted. Refusing them would stop an upgrade halfway, so they are ignored with a
/// warning.
const FORMERLY_ALLOWED: &str = "binlog_directory binlog_storage_engine chroot daemonize db_user_namespace persisted_globals_load \
    protocol_compression_algorithms ssl tc_heuristic_recover transaction_read_only tx_read_only validate_config";

const MARIADB_IGNORED: [&str; 2] = ["innodb_doublewrite", "innodb_read_only"];

/// The prefix of Galera's settings. They are ignored rather than rejected, because images and old configurations contain them.
const GALERA_PREFIX: &str = "wsrep_";

const POSTGRES_IGNORED: [&str; 1] = ["log_error_verbosity"];

/// Regent manages every parameter that starts with one of these prefixes. Replication filters would leave replicas incomplete,
/// and durability depends on the semi-sync parameters.
const MANAGED_PREFIXES: [&str; 6] =
    ["rpl_semi_sync", "replicate_", "binlog_do_", "binlog_ignore_", "group_replication", GALERA_PREFIX];

/// The modifiers that MySQL and MariaDB accept before an option name.
const OPTION_PREFIXES: [&str; 5] = ["loose_", "skip_", "disable_", "enable_", "maximum_"];

/// On MariaDB, this parameter lets ordinary accounts create functions, which a replica's applier runs with all privileges.
pub const TRUST_FUNCTION_CREATORS: &str = "log_bin_trust_function_creators";

/// The options of `initdb` for a locale of the C library, such as `de_DE.UTF-8`, or of ICU, such as `de-DE`.
pub fn initdb_locale_args(locale: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.@-".contains(c);
    if !locale.starts_with(|c: char| c.is_ascii_alphabetic()) || !locale.chars().all(is_plain) {
        return Err("write a locale such as en_US.UTF-8, or an ICU language tag such as de-DE");
    }
    let is_icu = !locale.contains(['_', '.', '@']) && !matches!(locale, "C" | "POSIX");
    Ok(if is_icu { format!("--locale-provider=icu --icu-locale={locale}") } else { format!("--locale={locale}") })
}

/// The canonical spelling of a name. All servers treat a hyphen as an underscore.
#[must_use]
pub fn canonical_name(option: &str) -> String {
    option.trim().to_ascii_lowercase().replace('-', "_")
}

/// The variable that an option sets: its [`canonical_name`] without the prefix `loose`.
#[must_use]
pub fn variable_name(option: &str) -> String {
    canonical_name(option).trim_start_matches("loose_").to_owned()
}

/// The PostgreSQL parameters that Regent manages.
pub fn managed_postgres() -> impl Iterator<Item = &'static str> {
    POSTGRES_MANAGED.split_whitespace()
}

/// Rejects a malformed name, and a managed one in any spelling that the server accepts.
pub fn check(engine: EngineKind, option: &str) -> Result<(), BadServerSetting> {
    let name = canonical_name(option);
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.');
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || !name.chars().all(is_valid) {
        return Err(BadServerSetting::NoName(option.to_owned()));
    }
    let managed = match engine {
        EngineKind::Mysql => is_managed(MYSQL_MANAGED, &name),
        EngineKind::Mariadb => is_managed(MARIADB_MANAGED, &name),
        EngineKind::Postgres => POSTGRES_MANAGED.split_whitespace().any(|managed| managed == name),
    };
    if managed { Err(BadServerSetting::Owned(option.to_owned())) } else { Ok(()) }
}

/// Like [`check`], but accepts the value that Regent itself sets. Users may have configured it before Regent managed the parameter.
pub fn check_value(engine: EngineKind, option: &str, value: &str) -> Result<(), BadServerSetting> {
    // The old semi-sync plugins would keep Regent's from loading.
    let is_replication = ["semisync", "group_replication"].iter().any(|library| value.contains(library));
    if engine == EngineKind::Mysql && variable_name(option) == "plugin_load_add" && is_replication {
        return Err(BadServerSetting::Owned(format!("{option}={value}")));
    }
    if is_tolerated(engine, option, value) { Ok(()) } else { check_value_strictly(engine, option, value) }
}

/// Whether a managed setting is accepted only because the first release accepted it. It has no effect.
#[must_use]
pub fn is_tolerated(engine: EngineKind, option: &str, value: &str) -> bool {
    if !matches!(check_value_strictly(engine, option, value), Err(BadServerSetting::Owned(_))) {
        return false;
    }
    let name = canonical_name(option);
    let was_allowed =
        |managed: &str| FORMERLY_ALLOWED.split_whitespace().any(|allowed| allowed == managed) || is_ignored(engine, managed);
    if engine == EngineKind::Postgres {
        return was_allowed(&name);
    }
    // An abbreviation may stand for several settings, so tolerate it only if all of them are tolerated.
    let name = without_modifiers(&name);
    let matches =
        |managed: &&String| managed.starts_with(name) || managed.strip_suffix('*').is_some_and(|prefix| name.starts_with(prefix));
    managed_mysql_family(engine).iter().filter(matches).all(|managed| was_allowed(managed))
}

fn check_value_strictly(engine: EngineKind, option: &str, value: &str) -> Result<(), BadServerSetting> {
    let name = canonical_name(option);
    match (engine, name.as_str(), value.trim().to_ascii_lowercase().as_str()) {
        (EngineKind::Postgres, "password_encryption", "scram-sha-256" | "'scram-sha-256'")
        | (EngineKind::Mariadb, "require_secure_transport", "off" | "0" | "false")
        | (EngineKind::Mysql, "ssl", "on" | "1" | "true") => Ok(()),
        // The agent connects without compression, so accept any list that includes `uncompressed`.
        (EngineKind::Mysql, "protocol_compression_algorithms", algorithms) if algorithms.contains("uncompressed") => Ok(()),
        _ if is_ignored(engine, option) => Ok(()),
        _ => check(engine, option),
    }
}

/// Checks that initialisation SQL, which also runs for replicas, only sets session variables. Older clusters may violate this
/// rule, so a violation is fatal only where a user sees the error, as in a configuration check. The agent and the controller only
/// warn, and the setting is not applied.
pub fn check_init_sql(engine: EngineKind, option: &str, value: &str) -> Result<(), BadServerSetting> {
    let is_unsafe = engine != EngineKind::Postgres && init_sql::is_unsafe(&canonical_name(option), value);
    if is_unsafe { Err(BadServerSetting::Runs(option.to_owned())) } else { Ok(()) }
}

/// Whether a setting that [`check_value`] accepted is passed to the server.
#[must_use]
pub fn is_applied(engine: EngineKind, option: &str, value: &str) -> bool {
    !is_ignored(engine, option) && !is_tolerated(engine, option, value) && check_init_sql(engine, option, value).is_ok()
}

/// Whether [`check_value`] accepts the setting but Regent's own value applies. The user should be warned.
#[must_use]
pub fn is_ignored(engine: EngineKind, option: &str) -> bool {
    let name = canonical_name(option);
    let name = if engine == EngineKind::Postgres { name.as_str() } else { without_modifiers(&name) };
    match engine {
        EngineKind::Postgres => POSTGRES_IGNORED.contains(&name),
        EngineKind::Mariadb if MARIADB_IGNORED.contains(&name) => true,
        EngineKind::Mysql | EngineKind::Mariadb => {
            name.starts_with(GALERA_PREFIX) || MYSQL_FAMILY_IGNORED.split_whitespace().any(|managed| managed == name)
        }
    }
}

/// The full names of all managed MySQL or MariaDB parameters. A trailing `*` matches any suffix.
#[must_use]
pub fn managed_mysql_family(engine: EngineKind) -> Vec<String> {
    let specific = if engine == EngineKind::Mariadb { MARIADB_MANAGED } else { MYSQL_MANAGED };
    let names =
        [MYSQL_FAMILY_MANAGED, specific, MYSQL_FAMILY_IGNORED].into_iter().flat_map(str::split_whitespace).map(str::to_owned);
    names.chain(MANAGED_PREFIXES.iter().map(|prefix| format!("{prefix}*"))).collect()
}

/// A canonical name without prefixes such as `loose_` and `skip_`.
#[must_use]
pub fn without_modifiers(mut name: &str) -> &str {
    while let Some(rest) = OPTION_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) {
        name = rest;
    }
    name
}

/// Whether Regent manages the parameter. Also matches option prefixes and abbreviations, because MySQL and MariaDB accept them.
fn is_managed(specific: &str, name: &str) -> bool {
    let name = without_modifiers(name);
    let mut managed = [MYSQL_FAMILY_MANAGED, specific, MYSQL_FAMILY_IGNORED].into_iter().flat_map(str::split_whitespace);
    managed.any(|managed| managed.starts_with(name))
        || MANAGED_PREFIXES.iter().any(|prefix| name.starts_with(prefix) || prefix.starts_with(name))
}

/// The value of a MySQL or MariaDB option that is a whole number, or a size such as `2G`.
#[must_use]
pub fn parse_size(value: &str) -> Option<i128> {
    let lower = value.trim().to_ascii_lowercase();
    let digits = lower.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = ["", "k", "m", "g", "t", "p"].iter().position(|unit| *unit == lower[digits.len()..].trim_end_matches('b'))?;
    Some(i128::from(digits.parse::<i64>().ok()?) << (10 * unit))
}

/// Whether the `running` value is another number than `wanted`. Rounding to a block size does not count, and neither do zero and
/// negative values, which often let the server choose.
#[must_use]
pub fn is_adjusted(wanted: &str, running: &str) -> bool {
    relative_difference(wanted, running) > 0.01
}

/// Like [`is_adjusted`], but rounding counts too.
#[must_use]
pub fn is_other_number(wanted: &str, running: &str) -> bool {
    relative_difference(wanted, running) > 0.0
}

/// Zero unless both are numbers.
fn relative_difference(wanted: &str, running: &str) -> f64 {
    let number = |text: &str| parse_size(text).map(|size| size as f64).or_else(|| text.trim().parse().ok());
    let wanted = number(wanted).filter(|wanted| *wanted > 0.0);
    wanted.zip(number(running)).map_or(0.0, |(wanted, running)| (running - wanted).abs() / wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_rejected_as_managed(engine: EngineKind, name: &str) -> bool {
        matches!(check(engine, name), Err(BadServerSetting::Owned(_)))
    }

    /// The spellings that MySQL and MariaDB accept for this name.
    fn spellings(name: &str) -> Vec<String> {
        let name = name.replace('*', "x");
        let prefixed = OPTION_PREFIXES.iter().map(|prefix| format!("{prefix}{name}"));
        // An unambiguous abbreviation.
        let abbreviated = name[..name.len() - 1].to_owned();
        let mut all: Vec<String> = prefixed.chain([abbreviated, format!("loose_skip_{name}"), name.clone()]).collect();
        all.extend(all.clone().iter().flat_map(|name| [name.replace('_', "-"), name.to_ascii_uppercase()]));
        all
    }

    #[test]
    fn managed_setting_is_rejected_in_every_spelling() {
        for engine in [EngineKind::Mysql, EngineKind::Mariadb] {
            let all = managed_mysql_family(engine);
            assert!(all.len() > 50, "{all:?}");
            for name in all.iter().flat_map(|name| spellings(name)) {
                assert!(is_rejected_as_managed(engine, &name), "{engine}: {name}");
            }
        }
        assert!(
            is_rejected_as_managed(EngineKind::Mysql, "sync_bin") && is_rejected_as_managed(EngineKind::Mariadb, "relay"),
            "an abbreviated name is rejected"
        );
        assert!(
            is_rejected_as_managed(EngineKind::Postgres, "Fsync") && is_rejected_as_managed(EngineKind::Postgres, "wal-level")
        );
    }

    #[test]
    fn formerly_allowed_settings_are_accepted_and_ignored() {
        for name in ["slave-exec-mode", "replica_skip_errors", "loose_slave_preserve_commit_order"] {
            assert_eq!(check_value(EngineKind::Mysql, name, "all"), Ok(()), "{name}");
            assert!(is_ignored(EngineKind::Mysql, name), "{name}");
        }
        assert_eq!(check_value(EngineKind::Mariadb, "log-error", "/var/log/mysql/error.log"), Ok(()));
        for (name, value) in [("skip-innodb-doublewrite", ""), ("wsrep_on", "ON"), ("innodb_force_recovery", "1")] {
            assert_eq!(check_value(EngineKind::Mariadb, name, value), Ok(()), "{name}");
            assert!(is_ignored(EngineKind::Mariadb, name) && is_rejected_as_managed(EngineKind::Mariadb, name), "{name}");
        }
        assert!(!is_ignored(EngineKind::Mysql, "innodb_doublewrite"), "this setting is rejected, not ignored");
        assert_eq!(check_value(EngineKind::Postgres, "log_error_verbosity", "terse"), Ok(()));
        assert_eq!(check(EngineKind::Mysql, "log_error_verbosity"), Ok(()), "a different setting with a similar name is allowed");
        assert!(!is_ignored(EngineKind::Mysql, "sync_binlog") && !is_ignored(EngineKind::Mariadb, "sql_mode"));
    }

    #[test]
    fn managed_setting_is_accepted_only_with_regents_own_value() {
        let postgres = |value| check_value(EngineKind::Postgres, "password_encryption", value);
        assert!(postgres("scram-sha-256").is_ok() && postgres("md5").is_err());
        let mariadb = |value| check_value(EngineKind::Mariadb, "require-secure-transport", value);
        assert!(mariadb("OFF").is_ok() && mariadb("ON").is_err());
        let mysql = |value| is_applied(EngineKind::Mysql, "protocol_compression_algorithms", value);
        assert!(mysql("zstd,uncompressed") && !mysql("zstd"));
    }

    #[test]
    fn plugins_may_be_loaded_unless_they_replicate() {
        let is_accepted = |list| check_value(EngineKind::Mysql, "plugin-load-add", list).is_ok();
        assert_eq!(["validate_password.so", "a.so;semisync_master.so"].map(is_accepted), [true, false]);
    }

    #[test]
    fn unsafe_init_sql_is_accepted_but_not_applied() {
        let audit = "INSERT INTO log.logins VALUES (USER())";
        for (engine, name) in [(EngineKind::Mysql, "init-connect"), (EngineKind::Mariadb, "init_slave")] {
            assert_eq!((check_value(engine, name, audit), is_applied(engine, name, audit)), (Ok(()), false), "{name}");
            assert!(matches!(check_init_sql(engine, name, audit), Err(BadServerSetting::Runs(_))), "{name}");
        }
        assert!(matches!(check_value(EngineKind::Mariadb, "init_connect", audit), Err(BadServerSetting::Owned(_))));
        assert!(is_applied(EngineKind::Mysql, "init_connect", "SET NAMES utf8mb4"));
        assert!(!is_applied(EngineKind::Mysql, "log_error", "/var/log/mysql/error.log"));
    }

    #[test]
    fn malformed_name_is_rejected() {
        for engine in [EngineKind::Mysql, EngineKind::Mariadb, EngineKind::Postgres] {
            for name in ["a b", "", "--port", "work_mem=8MB -c fsync"] {
                assert!(matches!(check(engine, name), Err(BadServerSetting::NoName(_))), "{engine}: {name}");
            }
        }
    }

    #[test]
    fn unmanaged_setting_is_accepted() {
        let names = ["max_connections", "innodb_io_capacity", "sql_mode", "lower-case-table-names", "character_set_server"];
        for name in names {
            assert_eq!((check(EngineKind::Mysql, name), check(EngineKind::Mariadb, name)), (Ok(()), Ok(())), "{name}");
        }
        assert_eq!(check(EngineKind::Mysql, "skip_name_resolve"), Ok(()));
        for name in ["work_mem", "pg_stat_statements.max"] {
            assert_eq!(check(EngineKind::Postgres, name), Ok(()), "{name}");
        }
    }
}
