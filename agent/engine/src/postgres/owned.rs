//! The settings that are Regent's own, each with its value.
//!
//! ```text
//!   command line              what stands here: nothing that is written anywhere else beats it
//!   regent*.conf, auto.conf   the upstream, the sync rule: changed while the server runs, read after the user's
//!   postgresql.conf           the user's: whatever is not Regent's own counts
//! ```
//!
//! [`regent_core::server_settings`] refuses the same names in the settings file.

use std::path::Path;

use super::settings::RESERVED;
use crate::config::Config;

/// The same on every member and in every version.
const FIXED: &[(&str, &str)] = &[
    ("unix_socket_permissions", "0777"),
    ("wal_level", "replica"),
    ("hot_standby", "on"),
    ("max_wal_senders", "20"),
    ("max_replication_slots", "20"),
    ("wal_log_hints", "on"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("synchronous_commit", "on"),
    // A former primary that took its successor's segments from an archive would replay them over what it wrote itself.
    ("restore_command", ""),
    // A file that came with the data may name these: replicas would stop short of the primary, or never reach it.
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
    // Why a server did not start is read from its last words.
    ("log_destination", "stderr"),
    ("log_error_verbosity", "default"),
    ("logging_collector", "off"),
    ("lc_messages", "C"),
    // A backend that crashes ends the run: the epoch ends with it.
    ("restart_after_crash", "off"),
    ("password_encryption", "scram-sha-256"),
    // A promotion may miss its wake-up and sleep this long.
    ("wal_retrieve_retry_interval", "100ms"),
    // The stock value, for CDC consumers. Replicas ask for a shorter one when they connect.
    ("wal_sender_timeout", "60s"),
    ("wal_receiver_status_interval", "1s"),
];

/// What some versions do not know, and would not start with: the first and the last major version that has it.
const BY_VERSION: &[(u32, u32, &str, &str)] = &[
    // An old file would promote a standby by itself.
    (0, 15, "promote_trigger_file", ""),
    // The agent's account would have another name.
    (0, 16, "db_user_namespace", "off"),
    // They would come on top of the agent's own.
    (16, u32::MAX, "reserved_connections", "0"),
    // What commits wait for is written by it.
    (17, u32::MAX, "allow_alter_system", "on"),
];

/// All that is forced on the server, whose major version this is; 0 where it is not known.
pub(super) fn settings(config: &Config, listen: &str, major: u32) -> Vec<(&'static str, String)> {
    let path = |path: &Path| path.display().to_string();
    let in_data = |name: &str| path(&config.data_dir.join(name));
    let mut all = vec![
        ("data_directory", path(&config.data_dir)),
        ("config_file", path(&super::settings::main_file(config))),
        ("hba_file", in_data("pg_hba.conf")),
        ("ident_file", in_data("pg_ident.conf")),
        // An empty one would be taken for a name.
        ("external_pid_file", path(&config.run_dir.join("postgres.pid"))),
        ("unix_socket_directories", format!("\"{}\"", path(&config.run_dir))),
        ("cluster_name", config.cluster.clone()),
        ("listen_addresses", listen.to_owned()),
        ("port", config.port.to_string()),
        ("superuser_reserved_connections", RESERVED.to_string()),
    ];
    all.extend(FIXED.iter().map(|(name, value)| (*name, (*value).to_owned())));
    let known = BY_VERSION.iter().filter(|(first, last, ..)| major > 0 && (*first..=*last).contains(&major));
    all.extend(known.map(|(_, _, name, value)| (*name, (*value).to_owned())));
    all
}

#[cfg(test)]
mod tests {
    use regent_core::{EngineKind, server_settings};

    use super::*;
    use crate::config::tests::config;

    /// Changed while the server runs, so not on its command line: they stand in files that are read after the user's.
    const IN_FILES: [&str; 3] = ["primary_conninfo", "synchronous_standby_names", "wal_receiver_timeout"];

    #[test]
    fn whatever_is_refused_by_name_is_forced_wherever_else_it_is_written() {
        let forced: Vec<&str> =
            [15, 17].iter().flat_map(|major| settings(&config(&[]), "*", *major)).map(|(name, _)| name).collect();
        let lines = crate::postgres::settings::main_lines(["user".to_owned()]);
        let after_the_users: Vec<&String> = lines.iter().skip_while(|line| *line != "user").collect();
        for name in server_settings::owned_by_postgres() {
            let in_file = after_the_users.iter().any(|line| line.starts_with(&format!("{name} = ")));
            assert!(forced.contains(&name) || (IN_FILES.contains(&name) && in_file), "{name} is the user's in postgresql.conf");
        }
        for name in forced {
            assert!(server_settings::check(EngineKind::Postgres, name).is_err(), "{name} is overridden and not refused");
        }
    }

    #[test]
    fn no_server_is_given_a_name_that_its_version_does_not_know() {
        let names = |major| settings(&config(&[]), "*", major).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
        let has = |major, name| names(major).contains(&name);
        assert!(has(15, "promote_trigger_file") && !has(16, "promote_trigger_file"));
        assert!(has(17, "allow_alter_system") && !has(16, "allow_alter_system"));
        assert!(!has(0, "allow_alter_system") && !has(0, "promote_trigger_file"), "an unknown version gets neither");
    }
}
