//! What only an adoption does with the old server's parameters: it reads the option files too, and lists what will change.

use std::collections::BTreeSet;

use regent_core::EngineKind;
use regent_core::server_settings::{canonical_name, parse_size, variable_name, without_modifiers};

use super::family_facts::Facts;
use super::family_settings::{Settings, TMP_ENGINE, is_host_specific};
use super::{Finding, is_managed, short_list};
use crate::mysql::settings::DISABLED_ENGINES;
use crate::mysql_family::plugins::{INSTRUMENTS, PLUGINS};
use crate::{mariadb, mysql};

/// The options that no variable shows, and that are carried over. Each stands for all that start with it.
const PLAIN_OPTIONS: &str = "character_set_client_handshake log_short_format old_style_user_limits performance_schema_consumer_ \
    performance_schema_instrument safe_user_create symbolic_links sysdate_is_now";
/// Their effect is carried over in another way, or they concern only the old process.
const COVERED_OPTIONS: &str = "ansi default_time_zone defaults_ early_plugin_load expire_logs_days ledir mysqlx nice \
    plugin_load provider_ replica_start syslog tx_isolation";
/// Regent's defaults for these suit a new, small server, whose binlog nobody reads yet.
const MYSQL_KEPT: [&str; 7] = [
    "binlog_transaction_compression",
    "innodb_log_buffer_size",
    "innodb_redo_log_capacity",
    "key_buffer_size",
    "table_definition_cache",
    "table_open_cache",
    "temptable_max_ram",
];
/// Regent sets these on its command line, but the agent changes them or they are only a file's name.
const UNCOMPARED: [&str; 7] =
    ["event_scheduler", "log_bin", "offline_mode", "read_only", "relay_log", "skip_replica_start", "super_read_only"];
/// These are carried over, but not always unchanged.
const ADAPTED: [&str; 4] = ["default_storage_engine", TMP_ENGINE, DISABLED_ENGINES, "sql_mode"];
const PERFORMANCE_SCHEMA: &str = "performance_schema_";
/// These plugins are loaded by Regent, or by the server itself.
const OWN_PLUGINS: [&str; 4] = ["clone", "keyring", "mysqlx", "rpl_semi_sync"];

fn starts_with_one(name: &str, prefixes: &str) -> bool {
    prefixes.split_whitespace().any(|prefix| name.starts_with(prefix))
}

/// `options` come from the server's files and its command line, without their dashes.
pub(super) fn complete(kind: EngineKind, facts: &Facts, options: &[String], settings: &mut Settings) -> Vec<Finding> {
    let dropped = Vec::from_iter(BTreeSet::from_iter(options.iter().filter_map(|option| keep(kind, facts, option, settings))));
    if kind == EngineKind::Mysql {
        keep_mysql_values(facts, settings);
        keep_mysql_plugins(facts, settings);
    }
    let list = |what: &str, entries: Vec<String>, remedy: &str| {
        (!entries.is_empty()).then(|| Finding::warning(format!("{what}: {}", entries.join(", ")), remedy))
    };
    let findings = [
        list("these options are not migrated", dropped, "set those that you need with `regentctl config set`"),
        list("these values change", changes(kind, facts, settings), "docs/reference/differences.md gives the reasons"),
    ];
    let memory = settings.kept.contains_key(DISABLED_ENGINES).then(|| {
        let users = if facts.memory_users.is_empty() { TMP_ENGINE.to_owned() } else { short_list(&facts.memory_users) };
        let remedy = "create no permanent tables with it, because clones and backups lack their rows";
        Finding::warning(format!("the engine MEMORY stays allowed, for {users}"), remedy)
    });
    let myisam = Finding::for_objects(
        false,
        &facts.myisam_users,
        "these stored programs ask for MyISAM, and will fail with error 3161",
        "remove that clause first, or allow the engine afterwards as in docs/reference/differences.md",
    );
    findings.into_iter().flatten().chain(memory).chain(myisam).collect()
}

/// Returns the name of an option that loses its effect.
fn keep(kind: EngineKind, facts: &Facts, option: &str, settings: &mut Settings) -> Option<String> {
    let (given, value) = option.split_once('=').unwrap_or((option, "ON"));
    let name = variable_name(given);
    let bare = without_modifiers(&name);
    let is_covered =
        starts_with_one(bare, COVERED_OPTIONS) || settings.managed.contains_key(bare) || is_host_specific(bare, value);
    if is_covered || is_managed(kind, &name) {
        return None;
    }
    if starts_with_one(bare, PLAIN_OPTIONS) || name.starts_with("maximum_") {
        // It keeps its prefix `loose`, because this version of the server may not know it.
        let given = canonical_name(given);
        let earlier = settings.kept.get(&given).filter(|_| name == INSTRUMENTS).map(|earlier| format!("{earlier};"));
        settings.kept.insert(given, earlier.unwrap_or_default() + value);
    } else if let Some((variable, running)) = [&*name, bare].into_iter().find_map(|each| facts.variables.get_key_value(each)) {
        // MySQL does not know the source of every value, and forgets it as soon as a session sets the variable.
        settings.transient.retain(|entry| !entry.starts_with(&format!("{variable}=")));
        let is_kept = settings.kept.keys().any(|kept| variable_name(kept) == *variable);
        if !is_kept && !option.contains('=') {
            // A parameter has a value, which an option such as `core-file` refuses.
            return Some(variable.clone());
        } else if !is_kept && !running.is_empty() {
            settings.kept.insert(variable.clone(), running.clone());
        }
    } else if !facts.variables.keys().any(|variable| variable.starts_with(bare)) {
        return Some(name);
    }
    None
}

fn keep_mysql_values(facts: &Facts, settings: &mut Settings) {
    let number = |name: &str| facts.variable(name).parse::<u64>().ok();
    // Before MySQL 9, these set the capacity without showing in its variable.
    let is_by_files = ["innodb_log_file_size", "innodb_log_files_in_group"].iter().any(|name| settings.kept.contains_key(*name));
    if let (true, Some(size), Some(files)) = (is_by_files, number("innodb_log_file_size"), number("innodb_log_files_in_group")) {
        settings.kept.entry("innodb_redo_log_capacity".to_owned()).or_insert_with(|| (size * files).to_string());
    }
    let is_instrumented = settings.kept.keys().any(|name| name.starts_with(PERFORMANCE_SCHEMA));
    let schema_sizes =
        regents_values(EngineKind::Mysql).map(|(name, _)| name).filter(|name| name.starts_with(PERFORMANCE_SCHEMA));
    for name in MYSQL_KEPT.map(str::to_owned).into_iter().chain(schema_sizes.filter(|_| is_instrumented)) {
        if let Some(value) = facts.variables.get(&name) {
            settings.kept.entry(name).or_insert_with(|| value.clone());
        }
    }
}

fn keep_mysql_plugins(facts: &Facts, settings: &mut Settings) {
    let is_own = |name: &str| OWN_PLUGINS.iter().any(|own| name.to_lowercase().starts_with(own));
    let plugins = facts.plugins.iter().filter(|plugin| !plugin.installed && !is_own(&plugin.name));
    let libraries = Vec::from_iter(BTreeSet::from_iter(plugins.map(|plugin| plugin.library.as_str())));
    settings.kept.extend((!libraries.is_empty()).then(|| (PLUGINS.to_owned(), libraries.join(";"))));
}

/// The values on Regent's command line that are the same everywhere.
fn regents_values(kind: EngineKind) -> impl Iterator<Item = (String, &'static str)> {
    let lists = match kind {
        EngineKind::Mysql => [mysql::settings::DEFAULTS, mysql::settings::MANAGED],
        _ => [mariadb::launch::DEFAULTS, mariadb::launch::FIXED_OPTIONS],
    };
    let options = lists.into_iter().flatten().map(|option| option.split_once('=').unwrap_or((option, "ON")));
    options.map(|(name, value)| (variable_name(name.trim_start_matches('-')), value))
}

fn changes(kind: EngineKind, facts: &Facts, settings: &Settings) -> Vec<String> {
    let is_equal =
        |old: &str, new: &str| old.eq_ignore_ascii_case(new) || parse_size(old).is_some_and(|old| Some(old) == parse_size(new));
    // MariaDB has two names for the binlog's retention.
    let is_kept = |name: &str| {
        settings.kept.contains_key(name) || name == "binlog_expire_logs_seconds" && settings.kept.contains_key("expire_logs_days")
    };
    let is_compared = |name: &str| !is_kept(name) && !UNCOMPARED.contains(&name) && !name.starts_with("rpl_semi_sync");
    let own = regents_values(kind).filter(|(name, _)| is_compared(name));
    let adapted = ADAPTED.iter().filter_map(|name| Some(((*name).to_owned(), settings.kept.get(*name)?.as_str())));
    let (mut changes, mut shrinks_schema) = (Vec::new(), false);
    for (name, new) in adapted.chain(own.map(|(name, value)| (name, value as &str))) {
        match facts.variables.get(&name).filter(|old| !is_equal(old, new)) {
            Some(_) if name.starts_with(PERFORMANCE_SCHEMA) => shrinks_schema = true,
            Some(old) => changes.push(format!("{name} from '{old}' to '{new}'")),
            None => {}
        }
    }
    changes.extend((!facts.is_on("log_bin")).then(|| "log_bin from 'OFF' to 'ON'".to_owned()));
    changes.extend(facts.variables.contains_key("mysqlx_port").then(|| "the X Protocol (mysqlx*) to off".to_owned()));
    changes.extend(shrinks_schema.then(|| format!("most {PERFORMANCE_SCHEMA}* sizes to 0")));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_carried_over_or_named_and_changed_values_are_listed() {
        let variables =
            [("log_bin", "ON"), ("sync_binlog", "0"), ("innodb_redo_log_capacity", "100"), ("max_binlog_size", "16777216")];
        let facts =
            Facts { variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into(), ..Facts::default() };
        let options = "sysdate-is-now user=mysql memlock performance-schema-instrument=a=ON performance_schema_instrument=b=OFF";
        let mut settings = Settings::default();
        let findings = complete(EngineKind::Mysql, &facts, &Vec::from_iter(options.split(' ').map(str::to_owned)), &mut settings);
        let kept = Vec::from_iter(settings.kept.iter().map(|(name, value)| format!("{name}={value}")));
        assert_eq!(kept, ["innodb_redo_log_capacity=100", "performance_schema_instrument=a=ON;b=OFF", "sysdate_is_now=ON"]);
        let found = Vec::from_iter(findings.iter().map(|finding| finding.what.as_str()));
        assert_eq!(found, ["these options are not migrated: memlock", "these values change: sync_binlog from '0' to '1'"]);
    }
}
