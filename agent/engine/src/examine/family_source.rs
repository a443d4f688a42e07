//! Preflight checks of a MySQL or MariaDB source server: replication blockers, and objects that are not migrated.

use std::collections::BTreeMap;
use std::time::Duration;

use regent_core::server_settings::canonical_name;
use regent_core::versions::{self, Version};
use regent_core::{EngineKind, MemberId};

use super::family_facts::Facts;
use super::family_settings::Settings;
use super::{Finding, PreflightReport, SourceProfile, family};
use crate::config::Config;
use crate::error::EngineError;
use crate::external::SourceEndpoint;
use crate::mysql_family::privileges::LoginPrivileges;
use crate::mysql_family::session::{Call, Target};

/// Parameters of the file layout, with their defaults. A clone opens only with the source's values, so members must configure any
/// that differ from the default.
const CLONE_SETTINGS: [(&str, &str); 4] = [
    ("innodb_page_size", "16384"),
    ("lower_case_table_names", "0"),
    ("innodb_data_file_path", "ibdata1:12M:autoextend"),
    ("innodb_undo_directory", "./"),
];
/// The subset of [`CLONE_SETTINGS`] that matters when members load a dump. They affect rows and table names.
const DUMP_SETTINGS: [(&str, &str); 2] = [("innodb_page_size", "16384"), ("lower_case_table_names", "0")];

/// A MariaDB source may be older than any member. It only has to support the dump and the blocking of writes.
const MIN_MARIADB_SOURCE: Version = Version(10, 5, 0);

const NO_GTIDS_REMEDY: &str = "members enforce GTID consistency: SET PERSIST enforce_gtid_consistency = WARN on the source, and \
     fix what it logs. With GTIDs, a member that is down during the cutover needs no reclone. To \
     enable them online: enforce_gtid_consistency = ON, then gtid_mode = OFF_PERMISSIVE, \
     ON_PERMISSIVE and, once Ongoing_anonymous_transaction_count is 0, ON";

/// Runs all checks. `is_prepared`: this cluster has already created Regent's accounts on the source.
pub(crate) async fn examine(
    kind: EngineKind,
    target: &Target,
    config: &Config,
    members: &[MemberId],
    is_prepared: bool,
    source: &SourceEndpoint,
) -> Result<PreflightReport, EngineError> {
    let call = Call::new("query the source server", Duration::from_secs(300));
    let mut session = target.connect(&call).await?;
    // `limited` holds the login's privileges if it lacks SUPER. That does not matter if the source is another Regent cluster: the
    // login is then a user account that Regent created, and that cluster's agents perform the privileged steps.
    let privileges = LoginPrivileges::read(&mut session, &call).await?;
    let limited = Some(&privileges).filter(|limited| limited.lacks_super() && !source.is_site);
    let remedy = "GRANT them to it ON *.*, on a managed service by the provider's first account";
    let missing = limited.map_or_else(|| privileges.missing_with(&[]), |limited| limited.missing(kind));
    if let Some(missing) =
        Finding::for_objects(true, &missing, "the login lacks privileges that members need to clone and replicate", remedy)
    {
        // Stop here: the other checks would miss the objects that this login cannot see.
        return Ok(PreflightReport { findings: vec![missing], ..PreflightReport::default() });
    }
    let mut bare = target.clone().without_setup().connect(&call).await?;
    let mut facts = Facts::query(kind, &mut session, &mut bare, call).await?;
    if source.closed_by_hand {
        // The operator may already have blocked writes, so `read_only` is no blocker.
        facts.variables.remove("read_only");
    }
    let mut settings = Settings::classify(kind, &facts);
    if kind == EngineKind::Mariadb {
        // MariaDB does not report whether the option files agree with a runtime change, so the value in effect is kept.
        let changed = settings.transient.iter().filter_map(|changed| changed.split_once('='));
        settings.kept.extend(changed.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    let summary =
        format!("{} databases with {} tables, {} accounts", facts.databases.len(), facts.table_count, facts.logins.len());
    let profile = SourceProfile {
        version: facts.variable("version").to_owned(),
        settings: settings.kept,
        gives_clones: facts.plugins.iter().any(|plugin| plugin.name.eq_ignore_ascii_case("clone")),
        is_dumped: kind == EngineKind::Mysql && (limited.is_some() || !facts.is_on("gtid_mode")),
        of_a_dump: if kind == EngineKind::Mysql { check_mysql_dump(&facts, config) } else { Vec::new() },
        ..SourceProfile::default()
    };
    let mut findings = collect_findings(kind, &facts, config, members, is_prepared || source.is_site);
    findings.extend(limited.map(|_| check_managed_database(source.closed_by_hand)));
    Ok(PreflightReport { findings, holds: summary, heritage: profile })
}

fn check_managed_database(manually_fenced: bool) -> Finding {
    let problem = "the login has no SUPER, as with a managed database";
    match manually_fenced {
        true => Finding::warning(
            format!("{problem}: creating the members' accounts is written to its binary log, and the first copy is a dump"),
            "set the provider's binary log retention to longer than the dump takes",
        ),
        false => Finding::blocker(
            format!("{problem}, and cannot block writes"),
            "set `manual_fencing: true` in `source`, or use a login with all privileges",
        ),
    }
}

fn collect_findings(kind: EngineKind, facts: &Facts, config: &Config, members: &[MemberId], is_prepared: bool) -> Vec<Finding> {
    let mut findings: Vec<Finding> = family::check_tables(facts).chain(family::check_cluster_managers(facts)).collect();
    findings.extend(Finding::for_objects(
        false,
        &facts.bypass_accounts,
        "accounts that can bypass read_only, once they are in the cluster",
        "REVOKE SUPER, CONNECTION_ADMIN, READ_ONLY ADMIN (MariaDB) and SYSTEM_VARIABLES_ADMIN (MySQL) ON *.* from \
         application accounts",
    ));
    findings.extend(Finding::for_objects(
        true,
        &facts.binlog_filters,
        "its binary log filters out databases, so members would miss their writes",
        "remove these from its configuration, and restart it",
    ));
    if !is_prepared {
        findings.extend(family::check_reserved_names(facts));
    }
    let has_value = |name: &str, value: &str| facts.variable(name).eq_ignore_ascii_case(value);
    let mut refuse = |applies: bool, what: String, remedy: &str| findings.extend(applies.then(|| Finding::blocker(what, remedy)));
    refuse(!facts.is_on("log_bin"), "binary logging is disabled".into(), "add log_bin to its configuration, and restart it");
    refuse(
        !has_value("binlog_format", "ROW"),
        "it logs statements, not rows".into(),
        match kind {
            EngineKind::Mariadb => {
                "set binlog_format = ROW in its configuration, run SET GLOBAL binlog_format = ROW, and reconnect its clients"
            }
            _ => "SET PERSIST binlog_format = ROW, and reconnect its clients",
        },
    );
    refuse(facts.is_on("read_only"), "it is not writable (read_only)".into(), "set `source.from` to the writable server");
    // Refuse a source that is itself a replica. Even an inactive receiver may just be waiting for its upstream server. Allow an
    // inactive receiver only if the source binlogs the changes that it applies, so that members get them.
    let logs_updates = facts.is_on("log_slave_updates") || facts.is_on("log_replica_updates");
    refuse(
        !facts.active_sources.is_empty() || (!facts.sources.is_empty() && !logs_updates),
        format!("it replicates from another server ({}), and members would miss those changes", facts.sources.join(", ")),
        "set `source.from` to that server, or end the replication: STOP REPLICA; RESET REPLICA ALL (MariaDB: STOP ALL \
         SLAVES; RESET SLAVE ALL)",
    );
    match kind {
        EngineKind::Mariadb => {
            let reported = facts.variable("version");
            let is_foreign = !reported.contains("MariaDB");
            let is_old = !is_foreign && Version::of(reported).is_some_and(|version| version < MIN_MARIADB_SOURCE);
            refuse(is_foreign, format!("it is not a MariaDB server ({reported})"), "correct `engine`, or `source.from`");
            refuse(is_old, format!("members cannot load a dump of {reported}"), "upgrade it to 10.6 first");
        }
        _ => {
            let verdict = versions::check_version(kind, facts.variable("version"));
            refuse(verdict.refuses(true), verdict.message, "");
        }
    }
    let configured: BTreeMap<String, &str> =
        config.server_settings.iter().map(|(name, value)| (canonical_name(name), value.as_str())).collect();
    let needed: &[(&str, &str)] = if kind == EngineKind::Mariadb { &DUMP_SETTINGS } else { &CLONE_SETTINGS };
    let missing: Vec<String> = needed
        .iter()
        .filter(|(name, default)| {
            !facts.variable(name).is_empty() && !has_value(name, default) && !configured.contains_key(*name)
        })
        .map(|(name, _)| format!("{name}: \"{}\"", facts.variable(name)))
        .collect();
    refuse(
        !missing.is_empty(),
        format!("a clone cannot start without these settings: {}", missing.join(", ")),
        "add them to `database.server_settings` on all members",
    );
    findings.extend(if kind == EngineKind::Mariadb { check_mariadb(facts, members) } else { check_mysql(facts, members) });
    findings
}

/// Blockers for members of a later major version, which load a dump: accounts whose authentication plugin they no longer support.
fn check_mysql_dump(facts: &Facts, config: &Config) -> Vec<Finding> {
    const LEGACY_PLUGIN: &str = "mysql_native_password";
    let is_plugin_option = |name: &str| canonical_name(name).trim_start_matches("loose_") == LEGACY_PLUGIN;
    let locked_out: Vec<String> = match config.server_settings.iter().any(|(name, _)| is_plugin_option(name)) {
        true => Vec::new(),
        false => facts
            .logins
            .iter()
            .filter(|login| login.plugin == LEGACY_PLUGIN && !login.user.starts_with("mysql."))
            .map(|login| format!("{}@{}", login.user, login.host))
            .collect(),
    };
    let logins = Finding::for_objects(
        true,
        &locked_out,
        "accounts that use mysql_native_password, which members of a later major version do not accept",
        "ALTER USER … IDENTIFIED WITH caching_sha2_password BY …; members of 8.4 take it with `mysql_native_password: \"ON\"` in `database.server_settings`",
    );
    logins.into_iter().collect()
}

fn check_versioning(facts: &Facts) -> Option<Finding> {
    Finding::for_objects(
        true,
        &facts.trx_versioned_columns,
        "system versioning by transaction ID, whose history a logical copy cannot keep",
        "version these tables by timestamp, or adopt the server in place",
    )
}

fn check_mysql(facts: &Facts, members: &[MemberId]) -> Vec<Finding> {
    let (mode, server_id) = (facts.variable("gtid_mode"), facts.variable("server_id"));
    let no_gtids = (facts.is_on("log_bin") && !mode.eq_ignore_ascii_case("ON")).then(|| {
        Finding::warning(format!("members replicate from it by file and position, because gtid_mode is {mode}"), NO_GTIDS_REMEDY)
    });
    let id_conflict = (server_id == "0" || members.iter().any(|member| member.0.to_string() == server_id)).then(|| {
        Finding::blocker(
            format!("its server id is {server_id}, which conflicts with a member's"),
            "SET PERSIST server_id = 4000 on it; or give the members other ids in the settings (`member.id`, `members`)",
        )
    });
    no_gtids.into_iter().chain(id_conflict).collect()
}

/// Checks the GTID history, system versioning and the server ID. Members silently skip events with their own server ID. A MariaDB
/// session keeps the ID from its login, so changing a conflicting ID at runtime is not enough.
fn check_mariadb(facts: &Facts, members: &[MemberId]) -> Vec<Finding> {
    let (server_id, history) = (facts.variable("server_id"), facts.variable("gtid_binlog_state"));
    let is_member_id = |id: &str| id == "0" || members.iter().any(|member| member.0.to_string() == id);
    let has_member_id = |gtid: &str| gtid.trim().split('-').nth(1).is_some_and(is_member_id);
    let changed = facts.explicit_settings.iter().any(|setting| setting.name == "server_id" && setting.set_at_runtime);
    let has_conflict = is_member_id(server_id) || (changed && history.split(',').any(has_member_id));
    let mut findings: Vec<Finding> = family::check_gtid_domains(facts).into_iter().collect();
    findings.extend(check_versioning(facts));
    if has_conflict {
        findings.push(Finding::blocker(
            format!("its clients write under the server id of a member ({server_id} is its own)"),
            "configure other member IDs, 101 and up (`member.id`, `members`); or set server_id = 4000 on the source, and \
             restart it",
        ));
    }
    if facts.is_on("log_bin") && history.is_empty() {
        findings.push(Finding::blocker("its binary log is empty", "commit any change on it, and retry"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::family_facts::{ExplicitSetting, Login};
    use super::*;
    use crate::config::tests::config;

    const MYSQL: EngineKind = EngineKind::Mysql;
    const MARIADB: EngineKind = EngineKind::Mariadb;

    fn facts(changed: &[(&str, &str)]) -> Facts {
        let good = [("log_bin", "ON"), ("gtid_mode", "ON"), ("binlog_format", "ROW"), ("server_id", "42"), ("version", "8.4.5")];
        let variables = good.iter().chain(changed).map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Facts { variables, ..Facts::default() }
    }

    #[test]
    fn mysql_source_blockers_have_a_remedy() {
        let check =
            |changed: &[(&str, &str)]| collect_findings(MYSQL, &facts(changed), &config(&[]), &[MemberId(1), MemberId(2)], false);
        assert_eq!(check(&[]), []);
        for (name, value, expected) in [
            ("log_bin", "OFF", "binary logging is disabled"),
            ("binlog_format", "MIXED", "statements"),
            ("read_only", "ON", "not writable"),
            ("server_id", "1", "server id is 1"),
            ("lower_case_table_names", "1", "lower_case_table_names: \"1\""),
        ] {
            let findings = check(&[(name, value)]);
            assert!(
                findings.len() == 1
                    && findings[0].refuses
                    && findings[0].what.contains(expected)
                    && !findings[0].remedy.is_empty(),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn source_is_refused_if_its_data_would_not_fully_replicate_to_members() {
        let good = [("version", "11.8.3-MariaDB"), ("gtid_binlog_state", "0-42-9")];
        let check = |facts: Facts| collect_findings(MARIADB, &facts, &config(&[]), &[MemberId(1)], false);
        let (db0, logging) = (vec!["db0".to_owned()], [&good[..], &[("log_slave_updates", "ON")]].concat());
        let waiting = Facts { sources: db0.clone(), ..facts(&good) };
        let receiving = Facts { sources: db0.clone(), active_sources: db0.clone(), ..facts(&logging) };
        for facts in [waiting, receiving] {
            let findings = check(facts);
            assert!(findings.len() == 1 && findings[0].refuses && findings[0].what.contains("(db0)"), "{findings:?}");
        }
        assert_eq!(check(Facts { sources: db0, ..facts(&logging) }), [], "an inactive replication source is not a blocker");
        let filtered = check(Facts { binlog_filters: vec!["binlog_do_db=shop".to_owned()], ..facts(&good) });
        assert!(filtered.len() == 1 && filtered[0].refuses && filtered[0].what.contains("binlog_do_db=shop"), "{filtered:?}");
        let by_transaction_id = check(Facts { trx_versioned_columns: vec!["shop.t.f".to_owned()], ..facts(&good) });
        assert!(
            by_transaction_id.len() == 1 && by_transaction_id[0].refuses && by_transaction_id[0].what.contains("shop.t.f"),
            "{by_transaction_id:?}"
        );
    }

    #[test]
    fn native_password_accounts_block_only_a_dump() {
        let old = Login { user: "app".to_owned(), host: "%".to_owned(), plugin: "mysql_native_password".to_owned() };
        let facts = Facts { logins: vec![old], ..facts(&[]) };
        assert_eq!(collect_findings(MYSQL, &facts, &config(&[]), &[], false), []);
        let findings = check_mysql_dump(&facts, &config(&[]));
        assert!(findings.len() == 1 && findings[0].what.contains("app@%"), "{findings:?}");
        assert_eq!(check_mysql_dump(&facts, &config(&[("loose-mysql-native-password", "ON")])), []);
    }

    #[test]
    fn already_configured_settings_are_not_reported() {
        let configured = config(&[("lower-case-table-names", "1")]);
        assert_eq!(collect_findings(MYSQL, &facts(&[("lower_case_table_names", "1")]), &configured, &[], false), []);
    }

    #[test]
    fn mariadb_source_blockers_have_a_remedy() {
        let good = [("version", "11.8.3-MariaDB"), ("gtid_binlog_state", "0-1-7,0-42-9"), ("innodb_undo_directory", "/fast")];
        let check = |changed: &[(&str, &str)], at_run_time: bool| {
            let setting = ExplicitSetting { name: "server_id".to_owned(), value: "42".to_owned(), set_at_runtime: at_run_time };
            let facts = Facts { explicit_settings: vec![setting], ..facts(&[&good[..], changed].concat()) };
            collect_findings(MARIADB, &facts, &config(&[]), &[MemberId(1)], false)
        };
        assert_eq!(check(&[], false), [], "past use of a member's server ID is not a blocker");
        assert_eq!(
            check(&[("version", "5.5.5-10.6.20-MariaDB-log")], false),
            [],
            "the members' minimum version does not apply to a source"
        );
        for (name, value, at_run_time, expected) in [
            ("gtid_binlog_state", "0-42-9,3-42-1", false, "3-42-1"),
            ("gtid_domain_id", "7", false, "gtid_domain_id=7"),
            ("gtid_binlog_state", "", false, "is empty"),
            ("server_id", "1", false, "1 is its own"),
            ("server_id", "42", true, "under the server id of a member"),
            ("binlog_format", "MIXED", false, "statements"),
            ("version", "10.3.39-MariaDB", false, "cannot load a dump of 10.3.39"),
            ("version", "8.4.5", false, "not a MariaDB server"),
            ("wsrep_on", "ON", false, "Galera"),
        ] {
            let findings = check(&[(name, value)], at_run_time);
            assert!(
                findings.len() == 1
                    && findings[0].refuses
                    && findings[0].what.contains(expected)
                    && !findings[0].remedy.is_empty(),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn missing_gtids_only_warn_and_managed_source_needs_manual_write_block() {
        let findings = collect_findings(MYSQL, &facts(&[("gtid_mode", "OFF_PERMISSIVE")]), &config(&[]), &[], false);
        assert!(findings.len() == 1 && !findings[0].refuses && findings[0].what.contains("by file and position"), "{findings:?}");
        assert!(check_managed_database(false).refuses && !check_managed_database(true).refuses);
    }
}
