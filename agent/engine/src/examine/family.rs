//! Adoption blockers and warnings for MySQL and MariaDB.

use regent_core::{EngineKind, Position};

use super::family_facts::Facts;
use super::family_settings::Settings;
use super::{Finding, PreflightReport, ServerPosition, SocketLogin, SourceProfile};
use crate::error::{EngineError, Fault};

const RESERVED_NAME: &str = "regent";

pub(super) async fn examine(kind: EngineKind, login: &SocketLogin, options: &[String]) -> Result<PreflightReport, EngineError> {
    let facts = Facts::read(kind, login).await?;
    let is_mariadb = facts.variable("version").contains("MariaDB") || facts.variable("version_comment").contains("MariaDB");
    if is_mariadb != (kind == EngineKind::Mariadb) {
        let other = if is_mariadb { EngineKind::Mariadb } else { EngineKind::Mysql };
        let detail = format!("the server is {other}, but the configuration says {kind}: correct `engine`");
        return Err(EngineError::new("query the old server", Fault::Refused, detail));
    }
    Ok(build_report(kind, &facts, options))
}

fn build_report(kind: EngineKind, facts: &Facts, options: &[String]) -> PreflightReport {
    let mut settings = Settings::classify(kind, facts);
    let mut findings = collect_findings(kind, facts);
    findings.extend(super::family_options::complete(kind, facts, options, &mut settings));
    findings.extend(check_hostname_accounts(facts, &settings));
    findings.extend(Finding::for_objects(
        false,
        &settings.transient,
        "parameters changed at runtime are not migrated",
        "add them to `database.server_settings` to keep them",
    ));
    let is_path = |(_, value): &(&String, &String)| {
        value.starts_with('/') && !std::path::Path::new(value).starts_with(facts.variable("datadir"))
    };
    let files: Vec<String> = settings.kept.iter().filter(is_path).map(|(name, value)| format!("{name}={value}")).collect();
    findings.extend(Finding::for_objects(
        false,
        &files,
        "every member needs these paths",
        "create or copy them there before it starts",
    ));
    let summary = format!(
        "{} databases with {} tables, {} accounts",
        facts.databases.len(),
        facts.table_count,
        facts.logins.iter().filter(|login| !login.user.starts_with("mysql.") && login.user != "mariadb.sys").count()
    );
    let profile = SourceProfile {
        version: facts.variable("version").to_owned(),
        gtid_state: facts.variable("gtid_binlog_state").to_owned(),
        upstream: facts.active_sources.first().cloned().unwrap_or_default(),
        writable: matches!(facts.variable("read_only"), "OFF" | "0"),
        held: ServerPosition { position: position(kind, facts), ..ServerPosition::default() },
        followers: facts.replicas.clone(),
        log_index: facts.variable("log_bin_index").to_owned(),
        settings: settings.kept,
        taken: settings.managed,
        ..SourceProfile::default()
    };
    PreflightReport { findings, holds: summary, heritage: profile }
}

/// The server's GTID position. Returns `None` without GTIDs, because an empty position would make all such servers look equal.
fn position(kind: EngineKind, facts: &Facts) -> Option<Position> {
    let position = match kind {
        EngineKind::Mysql if !facts.is_on("gtid_mode") => return None,
        EngineKind::Mysql => Position::Mysql(facts.gtids.join(",").parse().ok()?),
        _ => {
            let both = format!("{},{}", facts.variable("gtid_binlog_state"), facts.variable("gtid_slave_pos"));
            Position::Mariadb(both.parse().ok()?)
        }
    };
    Some(position).filter(|position| !position.is_empty())
}

fn collect_findings(kind: EngineKind, facts: &Facts) -> Vec<Finding> {
    let mut findings: Vec<Finding> = [
        Finding::for_objects(
            true,
            &facts.sources,
            "it replicates from another server",
            "adopt that one; or, once everything is applied, STOP REPLICA; RESET REPLICA ALL",
        ),
        Finding::for_objects(
            false,
            &facts.replicas,
            "its replicas will stop replicating from it",
            "run `regent adopt --set-aside` on their machines to stop them and keep their data; their members then clone \
             the primary",
        ),
        Finding::for_objects(
            false,
            &facts.bypass_accounts,
            "accounts that can bypass read_only",
            "REVOKE SUPER, CONNECTION_ADMIN, READ_ONLY ADMIN (MariaDB) and SYSTEM_VARIABLES_ADMIN (MySQL) ON *.* from \
             application accounts",
        ),
    ]
    .into_iter()
    .flatten()
    .chain(check_tables(facts))
    .collect();
    if facts.prepared_xa > 0 {
        findings.push(Finding::blocker(
            format!("{} prepared XA transactions would stay unresolved", facts.prepared_xa),
            "XA RECOVER lists them: XA COMMIT or XA ROLLBACK each",
        ));
    }
    findings.extend(check_reserved_names(facts));
    findings.extend(check_plugins(kind, facts));
    findings.extend(check_variables(kind, facts));
    findings
}

/// Table checks for both adoption and migration.
pub(super) fn check_tables(facts: &Facts) -> impl Iterator<Item = Finding> {
    let findings = [
        Finding::for_objects(
            true,
            &facts.non_innodb_tables,
            "tables that a clone would not include",
            "ALTER TABLE … ENGINE=InnoDB, or drop them",
        ),
        Finding::for_objects(
            true,
            &facts.external_files,
            "tablespaces outside of the data directory",
            "move them into it (ALTER TABLE … TABLESPACE innodb_file_per_table, or dump and load these tables)",
        ),
        Finding::for_objects(
            false,
            &facts.keyless_tables,
            "tables without a key, which replicas scan in full for each changed row",
            "give them a primary key",
        ),
        Finding::for_objects(
            false,
            &facts.encrypted_tablespaces,
            "encrypted tablespaces",
            "each member needs the same keyring before it is cloned",
        ),
    ];
    findings.into_iter().flatten()
}

/// Detects other cluster managers, which would also choose the primary.
pub(super) fn check_cluster_managers(facts: &Facts) -> impl Iterator<Item = Finding> {
    let group = facts.plugins.iter().any(|plugin| plugin.name.eq_ignore_ascii_case("group_replication")).then(|| {
        Finding::blocker(
            "Group Replication (InnoDB Cluster) manages this server",
            "end it: STOP GROUP_REPLICATION; UNINSTALL PLUGIN group_replication",
        )
    });
    let galera = facts.is_on("wsrep_on").then(|| {
        Finding::blocker("Galera manages this server", "stop the Galera cluster, and start this server with wsrep_on=OFF")
    });
    group.into_iter().chain(galera)
}

/// Blocks a MariaDB server that uses a GTID domain other than 0, because members can continue only domain 0.
pub(super) fn check_gtid_domains(facts: &Facts) -> Option<Finding> {
    let state = facts.variable("gtid_binlog_state").split(',').map(str::trim).filter(|gtid| !gtid.is_empty());
    let mut others: Vec<String> = state.filter(|gtid| !gtid.starts_with("0-")).map(str::to_owned).collect();
    let domain = facts.variable("gtid_domain_id");
    if others.is_empty() && !matches!(domain, "" | "0") {
        others.push(format!("gtid_domain_id={domain}"));
    }
    let remedy = "SET GLOBAL gtid_domain_id = 0, then RESET MASTER, once nobody follows it any more";
    Finding::for_objects(true, &others, "its GTID history has domains other than 0", remedy)
}

/// Warns about accounts that match a TCP client only if the server resolves host names.
fn check_hostname_accounts(facts: &Facts, settings: &Settings) -> Option<Finding> {
    if facts.is_on("skip_name_resolve") || settings.kept.contains_key("skip_name_resolve") {
        return None;
    }
    let is_system =
        |user: &str| user.starts_with("mysql.") || ["root", "mysql", "mariadb.sys", "debian-sys-maint"].contains(&user);
    let named =
        facts.logins.iter().filter(|login| login.has_named_host() || login.host == "localhost" && !is_system(&login.user));
    Finding::for_objects(
        false,
        &named.map(|login| format!("{}@{}", login.user, login.host)).collect::<Vec<_>>(),
        "these accounts can no longer log in over TCP, because members resolve no host names",
        "give them an IP address or pattern with RENAME USER",
    )
}

pub(super) fn check_reserved_names(facts: &Facts) -> Option<Finding> {
    let databases =
        facts.databases.iter().filter(|name| name.eq_ignore_ascii_case(RESERVED_NAME)).map(|name| format!("database {name}"));
    let logins = facts.logins.iter().filter(|login| login.user.starts_with(RESERVED_NAME));
    let conflicts: Vec<String> = databases.chain(logins.map(|login| format!("{}@{}", login.user, login.host))).collect();
    Finding::for_objects(true, &conflicts, "names that Regent reserves", "rename or drop them")
}

fn check_plugins(kind: EngineKind, facts: &Facts) -> Vec<Finding> {
    let matching =
        |test: &dyn Fn(&str) -> bool| facts.plugins.iter().filter(|plugin| test(&plugin.name.to_lowercase())).collect::<Vec<_>>();
    let mut findings: Vec<Finding> = check_cluster_managers(facts).collect();
    if kind == EngineKind::Mariadb {
        return findings;
    }
    let legacy: Vec<String> = matching(&|name| matches!(name, "rpl_semi_sync_master" | "rpl_semi_sync_slave"))
        .iter()
        .filter(|plugin| plugin.installed)
        .map(|plugin| plugin.name.clone())
        .collect();
    findings.extend(Finding::for_objects(
        true,
        &legacy,
        "old plugins that prevent Regent's from loading",
        "UNINSTALL PLUGIN each",
    ));
    findings
}

fn check_variables(kind: EngineKind, facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !matches!(facts.variable("innodb_force_recovery"), "" | "0") {
        findings.push(Finding::blocker(
            "innodb_force_recovery is on: its data are damaged",
            "dump them, and load them into a new cluster",
        ));
    }
    if facts.variable("innodb_fast_shutdown") == "2" {
        findings.push(Finding::blocker(
            "innodb_fast_shutdown=2 makes a shutdown equivalent to a crash",
            "SET GLOBAL innodb_fast_shutdown = 1",
        ));
    }
    let log = facts.variable("log_bin_basename");
    if !log.is_empty() && !log.starts_with(facts.variable("datadir").trim_end_matches('/')) {
        findings.push(Finding::warning(
            format!("its old binary logs stay where they are ({log}.*)"),
            "remove them when you no longer need them",
        ));
    }
    match kind {
        EngineKind::Mysql if facts.variable("gtid_mode") != "ON" && facts.variable("enforce_gtid_consistency") != "ON" => {
            findings.push(Finding::warning(
                "GTIDs will be enabled, so some statements will be refused (creating temporary tables in a transaction, \
                 and changing InnoDB and other tables together)",
                "SET GLOBAL enforce_gtid_consistency = WARN on the old server names them in its log",
            ));
        }
        EngineKind::Mariadb => findings.extend(check_gtid_domains(facts)),
        _ => {}
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::family_facts::{Login, Plugin};
    use super::*;

    fn names(list: &[&str]) -> Vec<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    /// The blockers' descriptions. Asserts that each has a remedy.
    fn blockers(kind: EngineKind, facts: &Facts) -> Vec<String> {
        let findings = collect_findings(kind, facts).into_iter().filter(|finding| finding.refuses);
        findings.inspect(|finding| assert!(!finding.remedy.is_empty(), "{finding}")).map(|finding| finding.what).collect()
    }

    fn assert_blocker(kind: EngineKind, facts: &Facts, expected: &str) {
        let found = blockers(kind, facts);
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
    }

    fn facts_with_variable(name: &str, value: &str) -> Facts {
        Facts { variables: [(name.to_owned(), value.to_owned())].into(), ..Facts::default() }
    }

    fn facts_with_plugin(name: &str, installed: bool) -> Facts {
        let plugin = Plugin { name: name.to_owned(), library: format!("{name}.so"), installed };
        Facts { plugins: vec![plugin], ..Facts::default() }
    }

    #[test]
    fn an_ordinary_server_is_not_refused() {
        let login = Login { user: "app".to_owned(), host: "%".to_owned(), ..Login::default() };
        let facts = Facts { databases: names(&["shop"]), logins: vec![login], ..Facts::default() };
        assert!(blockers(EngineKind::Mysql, &facts).is_empty() && blockers(EngineKind::Mariadb, &facts).is_empty());
    }

    #[test]
    fn accounts_that_need_name_resolution_are_reported() {
        let login = |(user, host): (&str, &str)| Login { user: user.to_owned(), host: host.to_owned(), ..Login::default() };
        let logins = [("root", "localhost"), ("app", "%"), ("cron", "localhost"), ("web", "web1")].map(login).into();
        let facts = Facts { logins, ..Facts::default() };
        let reported = |kind| check_hostname_accounts(&facts, &Settings::classify(kind, &facts));
        assert!(reported(EngineKind::Mariadb).unwrap().what.ends_with(": cron@localhost, web@web1"));
        assert!(reported(EngineKind::Mysql).is_none(), "MySQL keeps resolving names for web1");
    }

    #[test]
    fn non_innodb_tables_block_adoption_and_are_listed() {
        assert_blocker(
            EngineKind::Mysql,
            &Facts { non_innodb_tables: names(&["shop.log (MyISAM)"]), ..Facts::default() },
            "shop.log (MyISAM)",
        );
    }

    #[test]
    fn external_tablespaces_are_refused() {
        assert_blocker(EngineKind::Mysql, &Facts { external_files: names(&["/fast/t.ibd"]), ..Facts::default() }, "/fast/t.ibd");
    }

    #[test]
    fn prepared_transactions_are_refused() {
        assert_blocker(EngineKind::Mariadb, &Facts { prepared_xa: 2, ..Facts::default() }, "2 prepared XA transactions");
    }

    #[test]
    fn replica_of_another_server_is_refused() {
        assert_blocker(
            EngineKind::Mysql,
            &Facts { sources: names(&["db0"]), ..Facts::default() },
            "replicates from another server: db0",
        );
    }

    #[test]
    fn stopped_replication_source_is_not_reported_as_upstream() {
        let profile = |active_sources| {
            build_report(EngineKind::Mysql, &Facts { sources: names(&["db1"]), active_sources, ..Facts::default() }, &[]).heritage
        };
        assert_eq!(profile(Vec::new()).upstream, "", "a manually promoted server has no upstream");
        assert_eq!(profile(names(&["db1"])).upstream, "db1");
    }

    #[test]
    fn group_replication_and_galera_are_refused() {
        assert_blocker(EngineKind::Mysql, &facts_with_plugin("group_replication", true), "Group Replication");
        assert_blocker(EngineKind::Mariadb, &facts_with_variable("wsrep_on", "ON"), "Galera");
    }

    #[test]
    fn reserved_names_are_refused() {
        assert_blocker(EngineKind::Mysql, &Facts { databases: names(&["Regent"]), ..Facts::default() }, "database Regent");
        let login = Login { user: "regent_m1".to_owned(), host: "%".to_owned(), ..Login::default() };
        assert_blocker(EngineKind::Mariadb, &Facts { logins: vec![login], ..Facts::default() }, "regent_m1@%");
    }

    #[test]
    fn plugin_that_only_the_old_configuration_loads_is_carried_over() {
        assert_blocker(EngineKind::Mysql, &facts_with_plugin("rpl_semi_sync_master", true), "rpl_semi_sync_master");
        let settings =
            |installed| build_report(EngineKind::Mysql, &facts_with_plugin("auth_socket", installed), &[]).heritage.settings;
        assert_eq!((&*settings(false)["plugin_load_add"], settings(true).get("plugin_load_add")), ("auth_socket.so", None));
    }

    #[test]
    fn forced_recovery_and_unclean_shutdown_mode_are_refused() {
        assert_blocker(EngineKind::Mysql, &facts_with_variable("innodb_force_recovery", "3"), "damaged");
        assert_blocker(EngineKind::Mariadb, &facts_with_variable("innodb_fast_shutdown", "2"), "innodb_fast_shutdown=2");
    }

    #[test]
    fn multiple_gtid_domains_are_refused() {
        assert_blocker(EngineKind::Mariadb, &facts_with_variable("gtid_binlog_state", "0-1-7,5-1-100"), "5-1-100");
        assert!(blockers(EngineKind::Mariadb, &facts_with_variable("gtid_binlog_state", "0-1-7,0-2-9")).is_empty());
    }

    #[test]
    fn warnings_are_reported_and_do_not_block_adoption() {
        let facts = Facts {
            replicas: names(&["repl from 10.0.0.2"]),
            keyless_tables: names(&["shop.log"]),
            bypass_accounts: names(&["'app'@'%'"]),
            encrypted_tablespaces: names(&["shop/t"]),
            variables: [("log_bin_basename", "/var/log/mysql/bin"), ("datadir", "/var/lib/mysql/")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..Facts::default()
        };
        let findings = collect_findings(EngineKind::Mysql, &facts);
        assert!(findings.iter().all(|finding| !finding.refuses), "{findings:?}");
        for expected in ["repl from 10.0.0.2", "shop.log", "'app'@'%'", "shop/t", "/var/log/mysql/bin", "GTIDs"] {
            assert!(findings.iter().any(|finding| finding.what.contains(expected)), "{expected}: {findings:?}");
        }
    }
}
