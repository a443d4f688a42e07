//! Adoption blockers and warnings for MySQL and MariaDB.

use regent_core::{EngineKind, Position};

use super::family_facts::Facts;
use super::family_settings::Settings;
use super::{Access, Examined, Finding, Heritage, Holdings};
use crate::error::{EngineError, Fault};

/// Reserved by Regent.
const OURS: &str = "regent";

/// These plugins are loaded by Regent, or by the server itself.
const LOADED_ANYWAY: [&str; 6] =
    ["clone", "mysqlx", "rpl_semi_sync_source", "rpl_semi_sync_replica", "rpl_semi_sync_master", "rpl_semi_sync_slave"];

pub(super) async fn examine(kind: EngineKind, access: &Access) -> Result<Examined, EngineError> {
    let facts = Facts::read(kind, access).await?;
    let is_mariadb = facts.variable("version").contains("MariaDB") || facts.variable("version_comment").contains("MariaDB");
    if is_mariadb != (kind == EngineKind::Mariadb) {
        let other = if is_mariadb { EngineKind::Mariadb } else { EngineKind::Mysql };
        let detail = format!("the server is {other}, but the configuration says {kind}: correct `engine`");
        return Err(EngineError::new("query the old server", Fault::Refused, detail));
    }
    Ok(conclude(kind, &facts))
}

/// All that follows from the facts.
fn conclude(kind: EngineKind, facts: &Facts) -> Examined {
    let settings = Settings::of(kind, facts);
    let mut findings = judge(kind, facts);
    findings.extend(unresolved_accounts(facts, &settings));
    findings.extend(Finding::about(
        false,
        &settings.fleeting,
        "parameters changed at runtime are not migrated, nor are their values in the option files",
        "add them to `database.server_settings` to keep them",
    ));
    let is_path =
        |(name, value): &(&String, &String)| value.starts_with('/') && ["ssl_", "key"].iter().any(|part| name.contains(part));
    let files: Vec<String> = settings.come.iter().filter(is_path).map(|(name, value)| format!("{name}={value}")).collect();
    findings.extend(Finding::about(false, &files, "every member needs these files", "copy them there before it starts"));
    let holds = format!(
        "{} databases with {} tables, {} accounts",
        facts.databases.len(),
        facts.tables,
        facts.logins.iter().filter(|login| !login.user.starts_with("mysql.") && login.user != "mariadb.sys").count()
    );
    let heritage = Heritage {
        version: facts.variable("version").to_owned(),
        gtid_state: facts.variable("gtid_binlog_state").to_owned(),
        upstream: facts.receives.first().cloned().unwrap_or_default(),
        writable: matches!(facts.variable("read_only"), "OFF" | "0"),
        held: Holdings { position: position(kind, facts), ..Holdings::default() },
        followers: facts.followers.clone(),
        log_index: facts.variable("log_bin_index").to_owned(),
        settings: settings.come,
        taken: settings.taken,
        ..Heritage::default()
    };
    Examined { findings, holds, heritage }
}

/// What its GTIDs say. Without them all servers would look as if they held the same.
fn position(kind: EngineKind, facts: &Facts) -> Option<Position> {
    let told = match kind {
        EngineKind::Mysql if !facts.is_on("gtid_mode") => return None,
        EngineKind::Mysql => Position::Mysql(facts.gtids.join(",").parse().ok()?),
        _ => {
            let both = format!("{},{}", facts.variable("gtid_binlog_state"), facts.variable("gtid_slave_pos"));
            Position::Mariadb(both.parse().ok()?)
        }
    };
    Some(told).filter(|position| !position.is_empty())
}

fn judge(kind: EngineKind, facts: &Facts) -> Vec<Finding> {
    let mut all: Vec<Finding> = [
        Finding::about(
            true,
            &facts.sources,
            "it replicates from another server",
            "adopt that one; or, once everything is applied, STOP REPLICA; RESET REPLICA ALL",
        ),
        Finding::about(
            false,
            &facts.followers,
            "its replicas will stop replicating from it",
            "run `regent adopt --set-aside` on their machines to stop them and keep their data; their members then clone \
             the primary",
        ),
        Finding::about(
            false,
            &facts.above_fences,
            "accounts that can bypass read_only",
            "REVOKE SUPER, CONNECTION_ADMIN, READ_ONLY ADMIN (MariaDB) and SYSTEM_VARIABLES_ADMIN (MySQL) ON *.* from \
             application accounts",
        ),
    ]
    .into_iter()
    .flatten()
    .chain(tables(facts))
    .collect();
    if facts.prepared > 0 {
        all.push(Finding::refuse(
            format!("{} prepared XA transactions would stay unresolved", facts.prepared),
            "XA RECOVER lists them: XA COMMIT or XA ROLLBACK each",
        ));
    }
    all.extend(names_of_ours(facts));
    all.extend(plugins(kind, facts));
    all.extend(variables(kind, facts));
    all
}

/// What is wrong with tables, wherever members get them from.
pub(super) fn tables(facts: &Facts) -> impl Iterator<Item = Finding> {
    let all = [
        Finding::about(
            true,
            &facts.not_innodb,
            "tables that a clone would not include",
            "ALTER TABLE … ENGINE=InnoDB, or drop them",
        ),
        Finding::about(
            true,
            &facts.outside,
            "tablespaces outside of the data directory",
            "move them into it (ALTER TABLE … TABLESPACE innodb_file_per_table, or dump and load these tables)",
        ),
        Finding::about(
            false,
            &facts.without_key,
            "tables without a key, which replicas scan in full for each changed row",
            "give them a primary key",
        ),
        Finding::about(
            false,
            &facts.encrypted,
            "encrypted tablespaces",
            "each member needs the same keyring before it is cloned",
        ),
    ];
    all.into_iter().flatten()
}

/// Others that decide who takes writes.
pub(super) fn managers(facts: &Facts) -> impl Iterator<Item = Finding> {
    let group = facts.plugins.iter().any(|plugin| plugin.name.eq_ignore_ascii_case("group_replication")).then(|| {
        Finding::refuse(
            "Group Replication (InnoDB Cluster) manages this server",
            "end it: STOP GROUP_REPLICATION; UNINSTALL PLUGIN group_replication",
        )
    });
    let galera = facts.is_on("wsrep_on").then(|| {
        Finding::refuse("Galera manages this server", "stop the Galera cluster, and start this server with wsrep_on=OFF")
    });
    group.into_iter().chain(galera)
}

/// A history that members cannot go on with (MariaDB).
pub(super) fn domains(facts: &Facts) -> Option<Finding> {
    let state = facts.variable("gtid_binlog_state").split(',').map(str::trim).filter(|gtid| !gtid.is_empty());
    let mut others: Vec<String> = state.filter(|gtid| !gtid.starts_with("0-")).map(str::to_owned).collect();
    let writes = facts.variable("gtid_domain_id");
    if others.is_empty() && !matches!(writes, "" | "0") {
        others.push(format!("gtid_domain_id={writes}"));
    }
    let remedy = "SET GLOBAL gtid_domain_id = 0, then RESET MASTER, once nobody follows it any more";
    Finding::about(true, &others, "its GTID history has domains other than 0", remedy)
}

/// Accounts that match a TCP client only on a server that resolves host names.
fn unresolved_accounts(facts: &Facts, settings: &Settings) -> Option<Finding> {
    if facts.is_on("skip_name_resolve") || settings.come.contains_key("skip_name_resolve") {
        return None;
    }
    let is_system =
        |user: &str| user.starts_with("mysql.") || ["root", "mysql", "mariadb.sys", "debian-sys-maint"].contains(&user);
    let named =
        facts.logins.iter().filter(|login| login.has_named_host() || login.host == "localhost" && !is_system(&login.user));
    Finding::about(
        false,
        &named.map(|login| format!("{}@{}", login.user, login.host)).collect::<Vec<_>>(),
        "these accounts can no longer log in over TCP, because members resolve no host names",
        "give them an IP address or pattern with RENAME USER",
    )
}

pub(super) fn names_of_ours(facts: &Facts) -> Option<Finding> {
    let databases = facts.databases.iter().filter(|name| name.eq_ignore_ascii_case(OURS)).map(|name| format!("database {name}"));
    let logins = facts.logins.iter().filter(|login| login.user.starts_with(OURS));
    let taken: Vec<String> = databases.chain(logins.map(|login| format!("{}@{}", login.user, login.host))).collect();
    Finding::about(true, &taken, "names that Regent reserves", "rename or drop them")
}

fn plugins(kind: EngineKind, facts: &Facts) -> Vec<Finding> {
    let named =
        |is: &dyn Fn(&str) -> bool| facts.plugins.iter().filter(|plugin| is(&plugin.name.to_lowercase())).collect::<Vec<_>>();
    let mut all: Vec<Finding> = managers(facts).collect();
    if kind == EngineKind::Mariadb {
        return all;
    }
    let old: Vec<String> = named(&|name| matches!(name, "rpl_semi_sync_master" | "rpl_semi_sync_slave"))
        .iter()
        .filter(|plugin| plugin.installed)
        .map(|plugin| plugin.name.clone())
        .collect();
    all.extend(Finding::about(true, &old, "old plugins that prevent Regent's from loading", "UNINSTALL PLUGIN each"));
    let by_settings: Vec<String> = facts
        .plugins
        .iter()
        .filter(|plugin| !plugin.installed && !plugin.name.starts_with("keyring"))
        .filter(|plugin| !LOADED_ANYWAY.contains(&plugin.name.to_lowercase().as_str()))
        .map(|plugin| format!("{} ({})", plugin.name, plugin.library))
        .collect();
    all.extend(Finding::about(
        true,
        &by_settings,
        "plugins that only the old configuration loads (plugin_load, plugin_load_add)",
        "remove them there, restart, and run INSTALL PLUGIN … SONAME '…' to register them in the data directory",
    ));
    all
}

fn variables(kind: EngineKind, facts: &Facts) -> Vec<Finding> {
    let mut all = Vec::new();
    if !matches!(facts.variable("innodb_force_recovery"), "" | "0") {
        all.push(Finding::refuse(
            "innodb_force_recovery is on: its data are damaged",
            "dump them, and load them into a new cluster",
        ));
    }
    if facts.variable("innodb_fast_shutdown") == "2" {
        all.push(Finding::refuse(
            "innodb_fast_shutdown=2 makes a shutdown equivalent to a crash",
            "SET GLOBAL innodb_fast_shutdown = 1",
        ));
    }
    let log = facts.variable("log_bin_basename");
    if !log.is_empty() && !log.starts_with(facts.variable("datadir").trim_end_matches('/')) {
        all.push(Finding::tell(
            format!("its old binary logs stay where they are ({log}.*)"),
            "remove them when you no longer need them",
        ));
    }
    match kind {
        EngineKind::Mysql if facts.variable("gtid_mode") != "ON" && facts.variable("enforce_gtid_consistency") != "ON" => {
            all.push(Finding::tell(
                "GTIDs will be enabled, so some statements will be refused (creating temporary tables in a transaction, \
                 and changing InnoDB and other tables together)",
                "SET GLOBAL enforce_gtid_consistency = WARN on the old server names them in its log",
            ));
        }
        EngineKind::Mariadb => all.extend(domains(facts)),
        _ => {}
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::family_facts::{Login, Plugin};
    use super::*;

    fn names(list: &[&str]) -> Vec<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    /// What is refused, each with a remedy.
    fn refused(kind: EngineKind, facts: &Facts) -> Vec<String> {
        let findings = judge(kind, facts).into_iter().filter(|finding| finding.refuses);
        findings.inspect(|finding| assert!(!finding.remedy.is_empty(), "{finding}")).map(|finding| finding.what).collect()
    }

    fn says(kind: EngineKind, facts: &Facts, words: &str) {
        let all = refused(kind, facts);
        assert!(all.len() == 1 && all[0].contains(words), "{all:?}");
    }

    fn variable(name: &str, value: &str) -> Facts {
        Facts { variables: [(name.to_owned(), value.to_owned())].into(), ..Facts::default() }
    }

    fn plugin(name: &str, installed: bool) -> Facts {
        let plugin = Plugin { name: name.to_owned(), library: format!("{name}.so"), installed };
        Facts { plugins: vec![plugin], ..Facts::default() }
    }

    #[test]
    fn an_ordinary_server_is_not_refused() {
        let login = Login { user: "app".to_owned(), host: "%".to_owned(), ..Login::default() };
        let facts = Facts { databases: names(&["shop"]), logins: vec![login], ..Facts::default() };
        assert!(refused(EngineKind::Mysql, &facts).is_empty() && refused(EngineKind::Mariadb, &facts).is_empty());
    }

    #[test]
    fn accounts_that_need_name_resolution_are_reported() {
        let login = |(user, host): (&str, &str)| Login { user: user.to_owned(), host: host.to_owned(), ..Login::default() };
        let logins = [("root", "localhost"), ("app", "%"), ("cron", "localhost"), ("web", "web1")].map(login).into();
        let facts = Facts { logins, ..Facts::default() };
        let reported = |kind| unresolved_accounts(&facts, &Settings::of(kind, &facts));
        assert!(reported(EngineKind::Mariadb).unwrap().what.ends_with(": cron@localhost, web@web1"));
        assert!(reported(EngineKind::Mysql).is_none(), "MySQL keeps resolving names for web1");
    }

    #[test]
    fn tables_that_no_copy_would_have_are_refused_by_name() {
        says(EngineKind::Mysql, &Facts { not_innodb: names(&["shop.log (MyISAM)"]), ..Facts::default() }, "shop.log (MyISAM)");
    }

    #[test]
    fn tablespaces_elsewhere_are_refused() {
        says(EngineKind::Mysql, &Facts { outside: names(&["/fast/t.ibd"]), ..Facts::default() }, "/fast/t.ibd");
    }

    #[test]
    fn prepared_transactions_are_refused() {
        says(EngineKind::Mariadb, &Facts { prepared: 2, ..Facts::default() }, "2 prepared XA transactions");
    }

    #[test]
    fn a_replica_of_something_else_is_refused() {
        says(EngineKind::Mysql, &Facts { sources: names(&["db0"]), ..Facts::default() }, "replicates from another server: db0");
    }

    #[test]
    fn a_server_that_only_names_a_source_receives_from_nobody() {
        let old =
            |receives| conclude(EngineKind::Mysql, &Facts { sources: names(&["db1"]), receives, ..Facts::default() }).heritage;
        assert_eq!(old(Vec::new()).upstream, "", "it was promoted by hand");
        assert_eq!(old(names(&["db1"])).upstream, "db1");
    }

    #[test]
    fn other_managers_are_refused() {
        says(EngineKind::Mysql, &plugin("group_replication", true), "Group Replication");
        says(EngineKind::Mariadb, &variable("wsrep_on", "ON"), "Galera");
    }

    #[test]
    fn names_of_regents_own_are_refused() {
        says(EngineKind::Mysql, &Facts { databases: names(&["Regent"]), ..Facts::default() }, "database Regent");
        let login = Login { user: "regent_m1".to_owned(), host: "%".to_owned(), ..Login::default() };
        says(EngineKind::Mariadb, &Facts { logins: vec![login], ..Facts::default() }, "regent_m1@%");
    }

    #[test]
    fn plugins_that_only_the_old_settings_load_are_refused() {
        says(EngineKind::Mysql, &plugin("auth_socket", false), "auth_socket (auth_socket.so)");
        says(EngineKind::Mysql, &plugin("rpl_semi_sync_master", true), "rpl_semi_sync_master");
        assert!(refused(EngineKind::Mysql, &plugin("auth_socket", true)).is_empty());
        assert!(refused(EngineKind::Mysql, &plugin("keyring_file", false)).is_empty());
        assert!(refused(EngineKind::Mariadb, &plugin("server_audit", false)).is_empty());
    }

    #[test]
    fn damaged_data_and_a_stop_like_a_crash_are_refused() {
        says(EngineKind::Mysql, &variable("innodb_force_recovery", "3"), "damaged");
        says(EngineKind::Mariadb, &variable("innodb_fast_shutdown", "2"), "innodb_fast_shutdown=2");
    }

    #[test]
    fn a_history_of_several_domains_is_refused() {
        says(EngineKind::Mariadb, &variable("gtid_binlog_state", "0-1-7,5-1-100"), "5-1-100");
        assert!(refused(EngineKind::Mariadb, &variable("gtid_binlog_state", "0-1-7,0-2-9")).is_empty());
    }

    #[test]
    fn what_people_should_know_is_told_and_keeps_nobody_from_adopting() {
        let facts = Facts {
            followers: names(&["repl from 10.0.0.2"]),
            without_key: names(&["shop.log"]),
            above_fences: names(&["'app'@'%'"]),
            encrypted: names(&["shop/t"]),
            variables: [("log_bin_basename", "/var/log/mysql/bin"), ("datadir", "/var/lib/mysql/")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..Facts::default()
        };
        let told = judge(EngineKind::Mysql, &facts);
        assert!(told.iter().all(|finding| !finding.refuses), "{told:?}");
        for words in ["repl from 10.0.0.2", "shop.log", "'app'@'%'", "shop/t", "/var/log/mysql/bin", "GTIDs"] {
            assert!(told.iter().any(|finding| finding.what.contains(words)), "{words}: {told:?}");
        }
    }
}
