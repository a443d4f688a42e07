//! Reads the user's parameters from the variables of a MySQL or MariaDB server. That covers option files with their includes, the
//! command line and persisted values alike.

use std::collections::BTreeMap;

use regent_core::{EngineKind, server_settings};

use super::family_facts::{Facts, Login};
use super::is_managed;
use super::runtime_changes::{self, RuntimeChange};
use crate::mysql::settings::DISABLED_ENGINES;

/// The old server's parameters, grouped by how Regent treats them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    /// Carried over to the members.
    pub(super) kept: BTreeMap<String, String>,
    /// Managed by Regent from now on.
    pub(super) managed: BTreeMap<String, String>,
    /// Changed at runtime and not persisted.
    pub(super) transient: Vec<String>,
}

/// Options that the server does not report as explicitly set, so they are kept if they differ from the default. Each is
/// (variable, default, option).
const HIDDEN_OPTIONS: [(&str, &str, &str); 3] = [
    ("time_zone", "SYSTEM", "default_time_zone"),
    ("transaction_isolation", "REPEATABLE-READ", "transaction_isolation"),
    ("tx_isolation", "REPEATABLE-READ", "transaction_isolation"),
];

/// Kept even if not set explicitly: Regent's defaults differ from the server's, and for some of them MySQL does not report
/// whether they were set.
const ALWAYS_KEPT_VARIABLES: [&str; 10] = [
    "binlog_expire_logs_seconds",
    "character_set_server",
    "collation_server",
    "event_scheduler",
    "innodb_buffer_pool_size",
    "innodb_page_size",
    "lower_case_table_names",
    "max_allowed_packet",
    "max_connections",
    "sql_mode",
];

/// Specific to the old installation, or meaningless under the supervisor, which captures the server's log.
const HOST_SPECIFIC_VARIABLES: [&str; 10] = [
    "basedir",
    "character_sets_dir",
    "hostname",
    "lc_messages_dir",
    "log_basename",
    "log_bin_basename",
    "log_error",
    "plugin_dir",
    "syslog_tag",
    "system_time_zone",
];

pub(super) const TMP_ENGINE: &str = "default_tmp_storage_engine";

/// Variables that the server sets itself at startup, so they are not carried over.
const SET_BY_SERVER: [&str; 11] = [
    "character_set_client",
    "character_set_connection",
    "character_set_results",
    "collation_connection",
    "foreign_key_checks",
    "gtid_executed",
    "gtid_purged",
    "server_uuid",
    "gtid_binlog_pos",
    "gtid_binlog_state",
    "gtid_slave_pos",
];

impl Settings {
    pub(super) fn classify(kind: EngineKind, facts: &Facts) -> Self {
        let mut settings = Self::default();
        for setting in &facts.explicit_settings {
            let (name, value) = (setting.name.clone(), setting.value.clone());
            if SET_BY_SERVER.contains(&name.as_str()) || is_host_specific(&name, &value) {
                continue;
            }
            let is_valid = server_settings::check_value(kind, &name, &value)
                .and_then(|()| server_settings::check_init_sql(kind, &name, &value))
                .is_ok();
            // The old server's list is no decision to do without the rows of MyISAM tables in clones and backups.
            if is_managed(kind, &name) || !is_valid || name == DISABLED_ENGINES {
                settings.managed.insert(name, value);
            } else if setting.set_at_runtime {
                let is_persisted = facts.explicit_settings.iter().any(|other| other.name == name && !other.set_at_runtime);
                // Without the performance schema, any variable must be assumed to have a session scope.
                let per_session = facts.session_vars.contains(&name) || facts.variable("performance_schema") == "OFF";
                match runtime_changes::classify(kind, &name, &value, per_session) {
                    _ if is_persisted => {}
                    RuntimeChange::Ignored => {}
                    RuntimeChange::Kept(option) => drop(settings.kept.insert(option, value)),
                    RuntimeChange::Transient => settings.transient.push(format!("{name}={value}")),
                }
            } else {
                settings.kept.insert(name, value);
            }
        }
        for name in ALWAYS_KEPT_VARIABLES {
            if let Some(value) = facts.variables.get(name) {
                settings.kept.remove(&format!("loose_{name}"));
                settings.transient.retain(|entry| !entry.starts_with(&format!("{name}=")));
                settings.kept.insert(name.to_owned(), value.clone());
            }
        }
        if kind == EngineKind::Mysql {
            settings.keep_temporary_tables_working(facts);
        }
        if !facts.is_on("log_bin") {
            // Without a binlog the old value was unused, so drop it. MariaDB's default would keep binlogs until the disk is full.
            settings.kept.remove("binlog_expire_logs_seconds");
        }
        for (variable, default, option) in HIDDEN_OPTIONS {
            settings.kept.retain(|name, _| name.trim_start_matches("loose_") != variable);
            if let Some(value) = facts.variables.get(variable).filter(|value| *value != default) {
                settings.kept.insert(option.to_owned(), value.clone());
            }
        }
        // Members do not resolve client addresses, unless some account has a host name.
        if facts.logins.iter().any(Login::has_named_host) && !facts.is_on("skip_name_resolve") && kind == EngineKind::Mysql {
            settings.kept.insert("skip_name_resolve".to_owned(), "OFF".to_owned());
        }
        if let Some(libraries) = configured_plugins(kind, facts) {
            settings
                .kept
                .insert(if kind == EngineKind::Mariadb { "plugin_load_add" } else { "early_plugin_load" }.to_owned(), libraries);
        }
        settings
    }

    /// A stored program has its own `sql_mode`, and a disabled default has no substitute. MEMORY stays allowed for those, because
    /// it never kept rows. Only the operator may allow MyISAM, whose rows a clone would lose.
    fn keep_temporary_tables_working(&mut self, facts: &Facts) {
        let is_memory = |variable: &str| variable == TMP_ENGINE && facts.variable(variable) == "MEMORY";
        for variable in ["default_storage_engine", TMP_ENGINE] {
            if !matches!(facts.variable(variable), "" | "InnoDB") && !is_memory(variable) {
                self.kept.remove(&format!("loose_{variable}"));
                self.kept.insert(variable.to_owned(), "InnoDB".to_owned());
            }
        }
        if !facts.memory_users.is_empty() || is_memory(TMP_ENGINE) {
            self.kept.insert(DISABLED_ENGINES.to_owned(), "MyISAM,ARCHIVE,MERGE,FEDERATED,BLACKHOLE,ROCKSDB,TOKUDB".to_owned());
        }
        if let Some(mode) = self.kept.get_mut("sql_mode") {
            // The server lists the parts of `TRADITIONAL` too.
            let flags = mode.split(',').filter(|flag| !["NO_ENGINE_SUBSTITUTION", "TRADITIONAL"].contains(flag));
            *mode = Vec::from_iter(flags).join(",");
        }
    }
}

impl Login {
    /// Whether matching this account requires DNS resolution.
    pub(super) fn has_named_host(&self) -> bool {
        self.host != "localhost" && self.host.chars().any(|letter| letter.is_ascii_alphabetic())
            // IPv6 addresses have letters, too.
            && !self.host.contains(':')
    }
}

pub(super) fn is_host_specific(name: &str, value: &str) -> bool {
    // Members disable the X protocol, so they would not recognize `mysqlx_` options.
    HOST_SPECIFIC_VARIABLES.contains(&name) || name.starts_with("mysqlx_") || (name == "tmpdir" && value == "/tmp")
}

/// The libraries of plugins that are loaded by option rather than by `INSTALL PLUGIN`. For MySQL, only keyrings, which must load
/// early.
fn configured_plugins(kind: EngineKind, facts: &Facts) -> Option<String> {
    let wanted = |name: &str| kind == EngineKind::Mariadb || name.starts_with("keyring");
    let mut libraries: Vec<String> = facts
        .plugins
        .iter()
        .filter(|plugin| !plugin.installed && wanted(&plugin.name))
        .map(|plugin| plugin.library.trim_end_matches(".so").to_owned())
        .collect();
    libraries.sort();
    libraries.dedup();
    (!libraries.is_empty()).then(|| libraries.iter().map(|library| format!("{library}.so")).collect::<Vec<_>>().join(";"))
}

#[cfg(test)]
mod tests {
    use super::super::family_facts::{ExplicitSetting, Plugin};
    use super::*;

    fn explicit(name: &str, value: &str) -> ExplicitSetting {
        ExplicitSetting { name: name.to_owned(), value: value.to_owned(), set_at_runtime: false }
    }

    fn facts(list: &[(&str, &str)]) -> Facts {
        Facts {
            explicit_settings: list.iter().map(|(name, value)| explicit(name, value)).collect(),
            variables: list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            ..Facts::default()
        }
    }

    #[test]
    fn user_settings_are_kept_unless_managed_or_host_specific() {
        let values =
            [("sql_mode", "ANSI"), ("log_bin", "ON"), ("port", "3306"), ("log_error", "/var/log/e"), ("mysqlx_port", "1")];
        let settings = Settings::classify(EngineKind::Mysql, &facts(&values));
        assert_eq!(settings.kept.keys().collect::<Vec<_>>(), ["sql_mode"]);
        assert_eq!(settings.managed.keys().collect::<Vec<_>>(), ["log_bin", "port"]);
    }

    #[test]
    fn non_default_time_zone_and_isolation_are_kept_even_if_not_reported_as_set() {
        let mut old = facts(&[]);
        let set = |old: &mut Facts, name: &str, value: &str| old.variables.insert(name.to_owned(), value.to_owned());
        set(&mut old, "time_zone", "Europe/Paris");
        set(&mut old, "tx_isolation", "READ-COMMITTED");
        let kept = Settings::classify(EngineKind::Mariadb, &old).kept;
        assert_eq!(kept.get("default_time_zone").map(String::as_str), Some("Europe/Paris"));
        assert_eq!(kept.get("transaction_isolation").map(String::as_str), Some("READ-COMMITTED"));
        set(&mut old, "time_zone", "SYSTEM");
        assert!(!Settings::classify(EngineKind::Mariadb, &old).kept.contains_key("default_time_zone"));
    }

    #[test]
    fn binlog_expiry_is_kept_only_if_binlog_was_enabled() {
        let mut old = facts(&[]);
        old.variables.insert("binlog_expire_logs_seconds".to_owned(), "0".to_owned());
        assert!(!Settings::classify(EngineKind::Mariadb, &old).kept.contains_key("binlog_expire_logs_seconds"));
        old.variables.insert("log_bin".to_owned(), "ON".to_owned());
        assert!(Settings::classify(EngineKind::Mariadb, &old).kept.contains_key("binlog_expire_logs_seconds"));
    }

    #[test]
    fn runtime_change_is_reported_and_not_kept() {
        let old = Facts {
            explicit_settings: vec![ExplicitSetting { set_at_runtime: true, ..explicit("long_query_time", "2") }],
            ..Facts::default()
        };
        let settings = Settings::classify(EngineKind::Mysql, &old);
        assert_eq!((settings.transient, settings.kept.len()), (vec!["long_query_time=2".to_owned()], 0));
    }

    #[test]
    fn mysql_variable_set_by_a_session_keeps_its_global_value() {
        let changed = [("wait_timeout", "7777"), ("autocommit", "ON"), ("sort_buffer_size", "1048576"), ("sql_mode", "ANSI")];
        let explicit =
            changed.iter().map(|(name, value)| ExplicitSetting { set_at_runtime: true, ..explicit(name, value) }).collect();
        let session_vars = changed.iter().map(|(name, _)| (*name).to_owned()).collect();
        let settings = Settings::classify(
            EngineKind::Mysql,
            &Facts { explicit_settings: explicit, session_vars, ..facts(&[("sql_mode", "ANSI")]) },
        );
        assert_eq!(settings.kept.keys().collect::<Vec<_>>(), ["loose_sort_buffer_size", "sql_mode", "wait_timeout"]);
        assert_eq!(settings.transient, Vec::<String>::new());
    }

    #[test]
    fn variable_persisted_since_startup_is_kept() {
        let persisted =
            [ExplicitSetting { set_at_runtime: true, ..explicit("long_query_time", "2") }, explicit("long_query_time", "2")];
        let settings =
            Settings::classify(EngineKind::Mysql, &Facts { explicit_settings: persisted.to_vec(), ..Facts::default() });
        assert_eq!((settings.transient.len(), settings.kept.get("long_query_time").map(String::as_str)), (0, Some("2")));
    }

    #[test]
    fn accounts_with_host_names_keep_name_resolution_enabled() {
        let login = |host: &str| Login { host: host.to_owned(), ..Login::default() };
        let is_named = |host: &str| login(host).has_named_host();
        assert!(is_named("web1.example.com") && is_named("%.example.com"));
        assert!(!is_named("localhost") && !is_named("10.0.%") && !is_named("%") && !is_named("fe80::1"));
        let old = Facts { logins: vec![login("web1")], ..Facts::default() };
        let kept = Settings::classify(EngineKind::Mysql, &old).kept;
        assert_eq!(kept.get("skip_name_resolve").map(String::as_str), Some("OFF"));
    }

    #[test]
    fn options_that_load_keyrings_and_mariadb_plugins_are_carried_over() {
        let plugin = |name: &str, installed| Plugin { name: name.to_owned(), library: format!("{name}.so"), installed };
        let old = Facts { plugins: vec![plugin("keyring_file", false), plugin("other", true)], ..Facts::default() };
        let kept = |kind| Settings::classify(kind, &old).kept;
        assert_eq!(kept(EngineKind::Mysql).get("early_plugin_load").map(String::as_str), Some("keyring_file.so"));
        assert_eq!(kept(EngineKind::Mariadb).get("plugin_load_add").map(String::as_str), Some("keyring_file.so"));
    }
}
