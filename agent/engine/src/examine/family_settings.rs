//! Reads the user's parameters from the variables of a MySQL or MariaDB server. That covers option files with their includes, the
//! command line and persisted values alike.

use std::collections::BTreeMap;

use regent_core::{EngineKind, server_settings};

use super::family_facts::{Facts, Login};
use super::is_taken;
use super::touched::{self, RuntimeChange};

/// What becomes of each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    /// They come along.
    pub(super) come: BTreeMap<String, String>,
    /// They are Regent's own from now on.
    pub(super) taken: BTreeMap<String, String>,
    /// They were changed while the server ran, and are written nowhere.
    pub(super) fleeting: Vec<String>,
}

/// Options whose variable does not tell that they were given: the variable, what it is where nobody gave it, the option.
const HIDDEN: [(&str, &str, &str); 3] = [
    ("time_zone", "SYSTEM", "default_time_zone"),
    ("transaction_isolation", "REPEATABLE-READ", "transaction_isolation"),
    ("tx_isolation", "REPEATABLE-READ", "transaction_isolation"),
];

/// These stay as they were, given or not: Regent gives a new server others than the server's own defaults, and MySQL does not tell of all
/// who set them.
const STAY: [&str; 10] = [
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

/// Of the old place and its programs, or without a meaning under a supervisor, which keeps the server's log.
const LEFT: [&str; 10] = [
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

/// The server sets them itself while it starts.
const ITS_OWN: [&str; 11] = [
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

// === impl Settings ===

impl Settings {
    pub(super) fn of(kind: EngineKind, facts: &Facts) -> Self {
        let mut all = Self::default();
        for given in &facts.given {
            let (name, value) = (given.name.clone(), given.value.clone());
            if ITS_OWN.contains(&name.as_str()) || is_of_the_old_place(&name, &value) {
                continue;
            }
            let is_good = server_settings::check_value(kind, &name, &value)
                .and_then(|()| server_settings::check_run(kind, &name, &value))
                .is_ok();
            if is_taken(kind, &name) || !is_good {
                all.taken.insert(name, value);
            } else if given.at_run_time {
                let lasts = facts.given.iter().any(|other| other.name == name && !other.at_run_time);
                // Without the performance schema nobody tells which variables are a session's: any may be.
                let of_sessions = facts.of_sessions.contains(&name) || facts.variable("performance_schema") == "OFF";
                match touched::judge(kind, &name, &value, of_sessions) {
                    _ if lasts => {}
                    RuntimeChange::Usual => {}
                    RuntimeChange::Comes(option) => drop(all.come.insert(option, value)),
                    RuntimeChange::Fleeting => all.fleeting.push(format!("{name}={value}")),
                }
            } else {
                all.come.insert(name, value);
            }
        }
        for name in STAY {
            if let Some(value) = facts.variables.get(name) {
                all.come.remove(&format!("loose_{name}"));
                all.come.insert(name.to_owned(), value.clone());
            }
        }
        if !facts.is_on("log_bin") {
            // Of a log that there was not: MariaDB's own value would keep the new one for ever, until the disk is full.
            all.come.remove("binlog_expire_logs_seconds");
        }
        for (variable, usual, option) in HIDDEN {
            all.come.retain(|name, _| name.trim_start_matches("loose_") != variable);
            if let Some(value) = facts.variables.get(variable).filter(|value| *value != usual) {
                all.come.insert(option.to_owned(), value.clone());
            }
        }
        // Regent's servers ask no name server about their clients, unless accounts go by names.
        if facts.logins.iter().any(Login::has_named_host) && !facts.is_on("skip_name_resolve") && kind == EngineKind::Mysql {
            all.come.insert("skip_name_resolve".to_owned(), "OFF".to_owned());
        }
        if let Some(libraries) = loaded_by_settings(kind, facts) {
            all.come
                .insert(if kind == EngineKind::Mariadb { "plugin_load_add" } else { "early_plugin_load" }.to_owned(), libraries);
        }
        all
    }
}

// === impl Login ===

impl Login {
    /// Whether the server must know its client's name.
    pub(super) fn has_named_host(&self) -> bool {
        self.host != "localhost" && self.host.chars().any(|letter| letter.is_ascii_alphabetic())
            // IPv6 addresses have letters, too.
            && !self.host.contains(':')
    }
}

fn is_of_the_old_place(name: &str, value: &str) -> bool {
    // The X protocol is off, and its plugin does not know these then.
    LEFT.contains(&name) || name.starts_with("mysqlx_") || (name == "tmpdir" && value == "/tmp")
}

/// Plugins that settings load have no trace in the data. MySQL: only key rings, which must be there first.
fn loaded_by_settings(kind: EngineKind, facts: &Facts) -> Option<String> {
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

    fn given(name: &str, value: &str) -> ExplicitSetting {
        ExplicitSetting { name: name.to_owned(), value: value.to_owned(), at_run_time: false }
    }

    fn facts(list: &[(&str, &str)]) -> Facts {
        Facts {
            given: list.iter().map(|(name, value)| given(name, value)).collect(),
            variables: list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            ..Facts::default()
        }
    }

    #[test]
    fn what_people_have_set_comes_along_unless_it_is_regents_own_or_of_the_old_place() {
        let given =
            [("sql_mode", "ANSI"), ("log_bin", "ON"), ("port", "3306"), ("log_error", "/var/log/e"), ("mysqlx_port", "1")];
        let all = Settings::of(EngineKind::Mysql, &facts(&given));
        assert_eq!(all.come.keys().collect::<Vec<_>>(), ["sql_mode"]);
        assert_eq!(all.taken.keys().collect::<Vec<_>>(), ["log_bin", "port"]);
    }

    #[test]
    fn time_zone_and_isolation_come_along_though_their_variables_do_not_tell_who_set_them() {
        let mut old = facts(&[]);
        let set = |old: &mut Facts, name: &str, value: &str| old.variables.insert(name.to_owned(), value.to_owned());
        set(&mut old, "time_zone", "Europe/Paris");
        set(&mut old, "tx_isolation", "READ-COMMITTED");
        let come = Settings::of(EngineKind::Mariadb, &old).come;
        assert_eq!(come.get("default_time_zone").map(String::as_str), Some("Europe/Paris"));
        assert_eq!(come.get("transaction_isolation").map(String::as_str), Some("READ-COMMITTED"));
        set(&mut old, "time_zone", "SYSTEM");
        assert!(!Settings::of(EngineKind::Mariadb, &old).come.contains_key("default_time_zone"));
    }

    #[test]
    fn how_long_a_log_is_kept_comes_along_only_where_there_was_one() {
        let mut old = facts(&[]);
        old.variables.insert("binlog_expire_logs_seconds".to_owned(), "0".to_owned());
        assert!(!Settings::of(EngineKind::Mariadb, &old).come.contains_key("binlog_expire_logs_seconds"));
        old.variables.insert("log_bin".to_owned(), "ON".to_owned());
        assert!(Settings::of(EngineKind::Mariadb, &old).come.contains_key("binlog_expire_logs_seconds"));
    }

    #[test]
    fn what_was_changed_while_the_server_ran_is_named_and_not_made_lasting() {
        let old =
            Facts { given: vec![ExplicitSetting { at_run_time: true, ..given("long_query_time", "2") }], ..Facts::default() };
        let all = Settings::of(EngineKind::Mysql, &old);
        assert_eq!((all.fleeting, all.come.len()), (vec!["long_query_time=2".to_owned()], 0));
    }

    #[test]
    fn what_a_session_of_mysql_has_set_for_itself_keeps_the_servers_value() {
        let touched = [("wait_timeout", "7777"), ("autocommit", "ON"), ("sort_buffer_size", "1048576"), ("sql_mode", "ANSI")];
        let given = touched.iter().map(|(name, value)| ExplicitSetting { at_run_time: true, ..given(name, value) }).collect();
        let of_sessions = touched.iter().map(|(name, _)| (*name).to_owned()).collect();
        let all = Settings::of(EngineKind::Mysql, &Facts { given, of_sessions, ..facts(&[("sql_mode", "ANSI")]) });
        assert_eq!(all.come.keys().collect::<Vec<_>>(), ["loose_sort_buffer_size", "sql_mode", "wait_timeout"]);
        assert_eq!(all.fleeting, Vec::<String>::new());
    }

    #[test]
    fn what_was_persisted_since_the_start_comes_along() {
        let persisted = [ExplicitSetting { at_run_time: true, ..given("long_query_time", "2") }, given("long_query_time", "2")];
        let all = Settings::of(EngineKind::Mysql, &Facts { given: persisted.to_vec(), ..Facts::default() });
        assert_eq!((all.fleeting.len(), all.come.get("long_query_time").map(String::as_str)), (0, Some("2")));
    }

    #[test]
    fn accounts_that_go_by_names_of_machines_still_find_their_server_asking_for_them() {
        let login = |host: &str| Login { host: host.to_owned(), ..Login::default() };
        let names = |host: &str| login(host).has_named_host();
        assert!(names("web1.example.com") && names("%.example.com"));
        assert!(!names("localhost") && !names("10.0.%") && !names("%") && !names("fe80::1"));
        let old = Facts { logins: vec![login("web1")], ..Facts::default() };
        let come = Settings::of(EngineKind::Mysql, &old).come;
        assert_eq!(come.get("skip_name_resolve").map(String::as_str), Some("OFF"));
    }

    #[test]
    fn key_rings_and_mariadbs_plugins_are_loaded_as_before() {
        let plugin = |name: &str, installed| Plugin { name: name.to_owned(), library: format!("{name}.so"), installed };
        let old = Facts { plugins: vec![plugin("keyring_file", false), plugin("other", true)], ..Facts::default() };
        let come = |kind| Settings::of(kind, &old).come;
        assert_eq!(come(EngineKind::Mysql).get("early_plugin_load").map(String::as_str), Some("keyring_file.so"));
        assert_eq!(come(EngineKind::Mariadb).get("plugin_load_add").map(String::as_str), Some("keyring_file.so"));
    }
}
