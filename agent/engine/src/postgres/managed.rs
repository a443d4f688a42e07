//! The parameters that Regent manages, with their values.
//!
//! ```text
//!   command line              the parameters in this file; they override all other sources
//!   regent*.conf, auto.conf   primary_conninfo, synchronous_standby_names: changed at run time, read after the user's
//!   postgresql.conf           the user's; applies to every parameter that Regent does not manage
//! ```
//!
//! [`regent_core::server_settings`] refuses the same names in the configuration file.

use std::path::Path;

use super::settings::RESERVED_CONNECTIONS;
use crate::config::Config;

/// The parameters that have the same value on every member and in every major version.
const FIXED_PARAMETERS: &[(&str, &str)] = &[
    ("unix_socket_permissions", "0777"),
    ("wal_level", "replica"),
    ("hot_standby", "on"),
    ("max_wal_senders", "20"),
    ("max_replication_slots", "20"),
    ("wal_log_hints", "on"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("synchronous_commit", "on"),
    // Disable `restore_command`, or a former primary could fetch the new primary's WAL from an archive, and replay it over its
    // own writes.
    ("restore_command", ""),
    // An inherited configuration file may set the following recovery parameters, and replicas would then stop early or never
    // catch up.
    ("primary_slot_name", ""),
    ("recovery_end_command", ""),
    ("recovery_min_apply_delay", "0"),
    ("recovery_target", ""),
    ("recovery_target_action", "pause"),
    ("recovery_target_inclusive", "on"),
    ("recovery_target_lsn", ""),
    ("recovery_target_name", ""),
    ("recovery_target_time", ""),
    ("recovery_target_timeline", "latest"),
    ("recovery_target_xid", ""),
    // Startup failures are diagnosed from the server's stderr.
    ("log_destination", "stderr"),
    ("log_error_verbosity", "default"),
    ("logging_collector", "off"),
    ("lc_messages", "C"),
    // A backend crash must stop the server, so that it becomes writable again only through a new promotion.
    ("restart_after_crash", "off"),
    ("password_encryption", "scram-sha-256"),
    // Short, because the startup process can miss a promote signal, and then sleeps this long before it promotes.
    ("wal_retrieve_retry_interval", "100ms"),
    // PostgreSQL's default, for CDC consumers. Replicas ask for a shorter one when they connect.
    ("wal_sender_timeout", "60s"),
    ("wal_receiver_status_interval", "1s"),
];

/// Version-specific parameters, with the first and last major version that has each. Other versions would not start with them.
const VERSIONED_PARAMETERS: &[(u32, u32, &str, &str)] = &[
    // A stale trigger file would promote a standby.
    (0, 15, "promote_trigger_file", ""),
    // If on, it would change the name of the agent's account.
    (0, 16, "db_user_namespace", "off"),
    // A nonzero value would reserve connection slots in addition to the agent's `superuser_reserved_connections`.
    (16, u32::MAX, "reserved_connections", "0"),
    // The agent writes `synchronous_standby_names` with `ALTER SYSTEM`.
    (17, u32::MAX, "allow_alter_system", "on"),
];

/// The values that are not PostgreSQL's defaults, and whose effect an application or an operator can notice.
pub(super) fn noticeable() -> impl Iterator<Item = String> {
    let fixed =
        FIXED_PARAMETERS.iter().filter(|(name, _)| ["lc_messages", "restart_after_crash", "wal_log_hints"].contains(name));
    fixed
        .map(|(name, value)| format!("{name} = {value}"))
        .chain([format!("superuser_reserved_connections = {RESERVED_CONNECTIONS}")])
}

/// All forced parameters for the server's `major` version, which is 0 if unknown.
pub(super) fn settings(config: &Config, listen: &str, major: u32) -> Vec<(&'static str, String)> {
    let path = |path: &Path| path.display().to_string();
    let in_data = |name: &str| path(&config.data_dir.join(name));
    let mut all = vec![
        ("data_directory", path(&config.data_dir)),
        ("config_file", path(&super::settings::main_file(config))),
        ("hba_file", in_data("pg_hba.conf")),
        ("ident_file", in_data("pg_ident.conf")),
        // Set a real path, because an empty value would be treated as a file name.
        ("external_pid_file", path(&config.run_dir.join("postgres.pid"))),
        ("unix_socket_directories", format!("\"{}\"", path(&config.run_dir))),
        ("cluster_name", config.cluster.clone()),
        ("listen_addresses", listen.to_owned()),
        ("port", config.port.to_string()),
        ("superuser_reserved_connections", RESERVED_CONNECTIONS.to_string()),
    ];
    all.extend(FIXED_PARAMETERS.iter().map(|(name, value)| (*name, (*value).to_owned())));
    let supported = VERSIONED_PARAMETERS.iter().filter(|(first, last, ..)| major > 0 && (*first..=*last).contains(&major));
    all.extend(supported.map(|(_, _, name, value)| (*name, (*value).to_owned())));
    all
}

#[cfg(test)]
mod tests {
    use regent_core::{EngineKind, server_settings};

    use super::*;
    use crate::config::tests::config;

    /// These change at run time, so they are not on the command line but in files that are read after the user's.
    const RUNTIME_PARAMETERS: [&str; 3] = ["primary_conninfo", "synchronous_standby_names", "wal_receiver_timeout"];

    #[test]
    fn parameters_refused_from_users_are_exactly_those_that_regent_forces() {
        let forced: Vec<&str> =
            [15, 17].iter().flat_map(|major| settings(&config(&[]), "*", *major)).map(|(name, _)| name).collect();
        let lines = crate::postgres::settings::main_lines(["user".to_owned()]);
        let overrides: Vec<&String> = lines.iter().skip_while(|line| *line != "user").collect();
        for name in server_settings::managed_postgres() {
            let in_file = overrides.iter().any(|line| line.starts_with(&format!("{name} = ")));
            assert!(
                forced.contains(&name) || (RUNTIME_PARAMETERS.contains(&name) && in_file),
                "{name} can be overridden in postgresql.conf"
            );
        }
        for name in forced {
            assert!(server_settings::check(EngineKind::Postgres, name).is_err(), "{name} is overridden and not refused");
        }
    }

    #[test]
    fn version_specific_parameters_are_passed_only_where_supported() {
        let names = |major| settings(&config(&[]), "*", major).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
        let has = |major, name| names(major).contains(&name);
        assert!(has(15, "promote_trigger_file") && !has(16, "promote_trigger_file"));
        assert!(has(17, "allow_alter_system") && !has(16, "allow_alter_system"));
        assert!(!has(0, "allow_alter_system") && !has(0, "promote_trigger_file"), "an unknown version gets neither");
    }
}
