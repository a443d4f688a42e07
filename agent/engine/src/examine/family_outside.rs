//! Preflight checks of a MySQL or MariaDB source server: replication blockers, and objects that are not migrated.

use std::collections::BTreeMap;
use std::time::Duration;

use regent_core::server_settings::plain_name;
use regent_core::versions::{self, Version};
use regent_core::{EngineKind, MemberId};

use super::family_facts::Facts;
use super::family_settings::Settings;
use super::{Examined, Finding, Heritage, family};
use crate::config::Config;
use crate::error::EngineError;
use crate::external::Place;
use crate::mysql_family::privileges::LoginPrivileges;
use crate::mysql_family::session::{Call, Target};

/// What describes the files: a copy cannot be opened with another value, and with another default nobody may say nothing.
const OF_THE_FILES: [(&str, &str); 4] = [
    ("innodb_page_size", "16384"),
    ("lower_case_table_names", "0"),
    ("innodb_data_file_path", "ibdata1:12M:autoextend"),
    ("innodb_undo_directory", "./"),
];
/// The same for members that read a dump: rows, and names of tables.
const OF_THE_DUMP: [(&str, &str); 2] = [("innodb_page_size", "16384"), ("lower_case_table_names", "0")];

/// MariaDB's old server is no member, and may be older than any: it need only have what the dump and its closing ask for.
const OLDEST_DUMPED: Version = Version(10, 5, 0);

const NO_GTIDS: &str = "members enforce GTID consistency: SET PERSIST enforce_gtid_consistency = WARN on the source, and \
     fix what it logs. With GTIDs, a member that is down during the cutover needs no reclone. To \
     enable them online: enforce_gtid_consistency = ON, then gtid_mode = OFF_PERMISSIVE, \
     ON_PERMISSIVE and, once Ongoing_anonymous_transaction_count is 0, ON";

/// Asks everything; `ours`: the accounts of Regent's are those of this cluster, made before.
pub(crate) async fn examine(
    kind: EngineKind,
    target: &Target,
    config: &Config,
    members: &[MemberId],
    ours: bool,
    place: &Place,
) -> Result<Examined, EngineError> {
    let call = Call::new("query the source server", Duration::from_secs(300));
    let mut session = target.connect(&call).await?;
    // At another site it is the account of people's that Regent has made: its agents do what that may not.
    let rights = Some(LoginPrivileges::ask(&mut session, &call).await?).filter(|rights| rights.is_limited() && !place.is_site);
    let remedy = "GRANT them to it ON *.*, by the provider's first account";
    let lacks = rights.as_ref().map(|rights| rights.lacks(kind)).unwrap_or_default();
    if let Some(lacks) =
        Finding::about(true, &lacks, "the login lacks privileges that members need to clone and replicate", remedy)
    {
        // What it does not see cannot be judged.
        return Ok(Examined { findings: vec![lacks], ..Examined::default() });
    }
    let mut bare = target.clone().bare().connect(&call).await?;
    let mut facts = Facts::ask(kind, &mut session, &mut bare, call).await?;
    if place.closed_by_hand {
        // They may have done so already.
        facts.variables.remove("read_only");
    }
    let mut settings = Settings::of(kind, &facts);
    if kind == EngineKind::Mariadb {
        // Of what was changed while it runs it does not tell whether its files say so, too. It is in force.
        let given = settings.fleeting.iter().filter_map(|given| given.split_once('='));
        settings.come.extend(given.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    let holds = format!("{} databases with {} tables, {} accounts", facts.databases.len(), facts.tables, facts.logins.len());
    let heritage = Heritage {
        version: facts.variable("version").to_owned(),
        settings: settings.come,
        gives_clones: facts.plugins.iter().any(|plugin| plugin.name.eq_ignore_ascii_case("clone")),
        is_dumped: kind == EngineKind::Mysql && (rights.is_some() || !facts.is_on("gtid_mode")),
        of_a_dump: if kind == EngineKind::Mysql { of_mysqls_dump(&facts, config) } else { Vec::new() },
        ..Heritage::default()
    };
    let mut findings = judge(kind, &facts, config, members, ours || place.is_site);
    findings.extend(rights.map(|_| of_a_managed_one(place.closed_by_hand)));
    Ok(Examined { findings, holds, heritage })
}

fn of_a_managed_one(closed_by_hand: bool) -> Finding {
    let what = "the login has no SUPER, as with a managed database";
    match closed_by_hand {
        true => Finding::tell(
            format!("{what}: creating the members' accounts is written to its binary log, and the first copy is a dump"),
            "set the provider's binary log retention to longer than the dump takes",
        ),
        false => Finding::refuse(
            format!("{what}, and cannot block writes"),
            "set `closed_by_hand: true` in `move_in`, or use a login with all privileges",
        ),
    }
}

fn judge(kind: EngineKind, facts: &Facts, config: &Config, members: &[MemberId], ours: bool) -> Vec<Finding> {
    let mut all: Vec<Finding> = family::tables(facts).chain(family::managers(facts)).collect();
    all.extend(Finding::about(
        false,
        &facts.above_fences,
        "accounts that can bypass read_only, once they are in the cluster",
        "REVOKE SUPER, CONNECTION_ADMIN, READ_ONLY ADMIN (MariaDB) and SYSTEM_VARIABLES_ADMIN (MySQL) ON *.* from \
         application accounts",
    ));
    all.extend(Finding::about(
        true,
        &facts.filters,
        "its binary log filters out databases, so members would miss their writes",
        "remove these from its configuration, and restart it",
    ));
    if !ours {
        all.extend(family::names_of_ours(facts));
    }
    let is = |name: &str, value: &str| facts.variable(name).eq_ignore_ascii_case(value);
    let mut refuse = |wrong: bool, what: String, remedy: &str| all.extend(wrong.then(|| Finding::refuse(what, remedy)));
    refuse(!facts.is_on("log_bin"), "binary logging is disabled".into(), "add log_bin to its configuration, and restart it");
    refuse(
        !is("binlog_format", "ROW"),
        "it logs statements, not rows".into(),
        match kind {
            EngineKind::Mariadb => {
                "set binlog_format = ROW in its configuration, run SET GLOBAL binlog_format = ROW, and reconnect its clients"
            }
            _ => "SET PERSIST binlog_format = ROW, and reconnect its clients",
        },
    );
    refuse(facts.is_on("read_only"), "it is not writable (read_only)".into(), "set `move_in.from` to the writable server");
    // A receiver may only wait for its source. What it writes then is in the log, or nowhere.
    let passes_on = facts.is_on("log_slave_updates") || facts.is_on("log_replica_updates");
    refuse(
        !facts.receives.is_empty() || (!facts.sources.is_empty() && !passes_on),
        format!("it replicates from another server ({}), and members would miss those changes", facts.sources.join(", ")),
        "set `move_in.from` to that server, or end the replication: STOP REPLICA; RESET REPLICA ALL (MariaDB: STOP ALL \
         SLAVES; RESET SLAVE ALL)",
    );
    match kind {
        EngineKind::Mariadb => {
            let said = facts.variable("version");
            let is_other = !said.contains("MariaDB");
            let is_old = !is_other && Version::of(said).is_some_and(|version| version < OLDEST_DUMPED);
            refuse(is_other, format!("it is not a MariaDB server ({said})"), "correct `engine`, or `move_in.from`");
            refuse(is_old, format!("members cannot load a dump of {said}"), "upgrade it to 10.6 first");
        }
        _ => {
            let verdict = versions::judge(kind, facts.variable("version"));
            refuse(verdict.refuses(true), verdict.message, "");
        }
    }
    let given: BTreeMap<String, &str> =
        config.server_settings.iter().map(|(name, value)| (plain_name(name), value.as_str())).collect();
    let needed: &[(&str, &str)] = if kind == EngineKind::Mariadb { &OF_THE_DUMP } else { &OF_THE_FILES };
    let missing: Vec<String> = needed
        .iter()
        .filter(|(name, usual)| !facts.variable(name).is_empty() && !is(name, usual) && !given.contains_key(*name))
        .map(|(name, _)| format!("{name}: \"{}\"", facts.variable(name)))
        .collect();
    refuse(
        !missing.is_empty(),
        format!("a clone cannot start without these settings: {}", missing.join(", ")),
        "add them to `database.server_settings` on all members",
    );
    all.extend(if kind == EngineKind::Mariadb { of_mariadb(facts, members) } else { of_mysql(facts, members) });
    all
}

/// Members of a later series read statements, and do not know all ways to log in any more.
fn of_mysqls_dump(facts: &Facts, config: &Config) -> Vec<Finding> {
    const OLD_LOGIN: &str = "mysql_native_password";
    let is_known = |name: &str| plain_name(name).trim_start_matches("loose_") == OLD_LOGIN;
    let shut_out: Vec<String> = match config.server_settings.iter().any(|(name, _)| is_known(name)) {
        true => Vec::new(),
        false => facts
            .logins
            .iter()
            .filter(|login| login.plugin == OLD_LOGIN && !login.user.starts_with("mysql."))
            .map(|login| format!("{}@{}", login.user, login.host))
            .collect(),
    };
    let logins = Finding::about(
        true,
        &shut_out,
        "accounts that use mysql_native_password, which members of a later major version do not accept",
        "ALTER USER … IDENTIFIED WITH caching_sha2_password BY …; members of 8.4 take it with `mysql_native_password: \"ON\"` in `database.server_settings`",
    );
    logins.into_iter().collect()
}

fn by_transaction_id(facts: &Facts) -> Option<Finding> {
    Finding::about(
        true,
        &facts.by_transaction_id,
        "system versioning by transaction ID, whose history a logical copy cannot keep",
        "version these tables by timestamp, or adopt the server in place",
    )
}

fn of_mysql(facts: &Facts, members: &[MemberId]) -> Vec<Finding> {
    let (mode, server_id) = (facts.variable("gtid_mode"), facts.variable("server_id"));
    let no_gtids = (facts.is_on("log_bin") && !mode.eq_ignore_ascii_case("ON"))
        .then(|| Finding::tell(format!("members replicate from it by file and position, because gtid_mode is {mode}"), NO_GTIDS));
    let same = (server_id == "0" || members.iter().any(|member| member.0.to_string() == server_id)).then(|| {
        Finding::refuse(
            format!("its server id is {server_id}, which conflicts with a member's"),
            "SET PERSIST server_id = 4000 on it; or give the members other ids in the settings (`member.id`, `members`)",
        )
    });
    no_gtids.into_iter().chain(same).collect()
}

/// Members pass over whatever bears their own server id, without a word. MariaDB's clients go on with the id that the server had when they
/// came, so one that was changed while it runs proves nothing.
fn of_mariadb(facts: &Facts, members: &[MemberId]) -> Vec<Finding> {
    let (server_id, history) = (facts.variable("server_id"), facts.variable("gtid_binlog_state"));
    let is_members = |id: &str| id == "0" || members.iter().any(|member| member.0.to_string() == id);
    let written = |gtid: &str| gtid.trim().split('-').nth(1).is_some_and(is_members);
    let changed = facts.given.iter().any(|given| given.name == "server_id" && given.at_run_time);
    let same = is_members(server_id) || (changed && history.split(',').any(written));
    let mut all: Vec<Finding> = family::domains(facts).into_iter().collect();
    all.extend(by_transaction_id(facts));
    if same {
        all.push(Finding::refuse(
            format!("its clients write under the server id of a member ({server_id} is its own)"),
            "configure other member IDs, 101 and up (`member.id`, `members`); or set server_id = 4000 on the source, and \
             restart it",
        ));
    }
    if facts.is_on("log_bin") && history.is_empty() {
        all.push(Finding::refuse("its binary log is empty", "commit any change on it, and retry"));
    }
    all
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
    fn what_keeps_members_from_a_server_is_refused_with_a_remedy() {
        let said = |changed: &[(&str, &str)]| judge(MYSQL, &facts(changed), &config(&[]), &[MemberId(1), MemberId(2)], false);
        assert_eq!(said(&[]), []);
        for (name, value, words) in [
            ("log_bin", "OFF", "binary logging is disabled"),
            ("binlog_format", "MIXED", "statements"),
            ("read_only", "ON", "not writable"),
            ("server_id", "1", "server id is 1"),
            ("lower_case_table_names", "1", "lower_case_table_names: \"1\""),
        ] {
            let all = said(&[(name, value)]);
            assert!(all.len() == 1 && all[0].refuses && all[0].what.contains(words) && !all[0].remedy.is_empty(), "{all:?}");
        }
    }

    #[test]
    fn what_members_would_miss_or_get_rounded_is_refused() {
        let good = [("version", "11.8.3-MariaDB"), ("gtid_binlog_state", "0-42-9")];
        let said = |facts: Facts| judge(MARIADB, &facts, &config(&[]), &[MemberId(1)], false);
        let (db0, logs) = (vec!["db0".to_owned()], [&good[..], &[("log_slave_updates", "ON")]].concat());
        let waits = Facts { sources: db0.clone(), ..facts(&good) };
        let receives = Facts { sources: db0.clone(), receives: db0.clone(), ..facts(&logs) };
        for facts in [waits, receives] {
            let all = said(facts);
            assert!(all.len() == 1 && all[0].refuses && all[0].what.contains("(db0)"), "{all:?}");
        }
        assert_eq!(said(Facts { sources: db0, ..facts(&logs) }), [], "it did once");
        let filtered = said(Facts { filters: vec!["binlog_do_db=shop".to_owned()], ..facts(&good) });
        assert!(filtered.len() == 1 && filtered[0].refuses && filtered[0].what.contains("binlog_do_db=shop"), "{filtered:?}");
        let by_transaction_id = said(Facts { by_transaction_id: vec!["shop.t.f".to_owned()], ..facts(&good) });
        assert!(
            by_transaction_id.len() == 1 && by_transaction_id[0].refuses && by_transaction_id[0].what.contains("shop.t.f"),
            "{by_transaction_id:?}"
        );
    }

    #[test]
    fn what_a_dump_of_mysql_would_shut_out_is_no_matter_for_clones() {
        let old = Login { user: "app".to_owned(), host: "%".to_owned(), plugin: "mysql_native_password".to_owned() };
        let facts = Facts { logins: vec![old], ..facts(&[]) };
        assert_eq!(judge(MYSQL, &facts, &config(&[]), &[], false), []);
        let said = of_mysqls_dump(&facts, &config(&[]));
        assert!(said.len() == 1 && said[0].what.contains("app@%"), "{said:?}");
        assert_eq!(of_mysqls_dump(&facts, &config(&[("loose-mysql-native-password", "ON")])), []);
    }

    #[test]
    fn settings_that_members_have_already_are_not_asked_for() {
        let given = config(&[("lower-case-table-names", "1")]);
        assert_eq!(judge(MYSQL, &facts(&[("lower_case_table_names", "1")]), &given, &[], false), []);
    }

    #[test]
    fn what_keeps_members_from_a_mariadb_server_is_refused_with_a_remedy() {
        let good = [("version", "11.8.3-MariaDB"), ("gtid_binlog_state", "0-1-7,0-42-9"), ("innodb_undo_directory", "/fast")];
        let said = |changed: &[(&str, &str)], at_run_time: bool| {
            let given = ExplicitSetting { name: "server_id".to_owned(), value: "42".to_owned(), at_run_time };
            let facts = Facts { given: vec![given], ..facts(&[&good[..], changed].concat()) };
            judge(MARIADB, &facts, &config(&[]), &[MemberId(1)], false)
        };
        assert_eq!(said(&[], false), [], "an older life may have had a member's id");
        assert_eq!(said(&[("version", "5.5.5-10.6.20-MariaDB-log")], false), [], "it is no member");
        for (name, value, at_run_time, words) in [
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
            let all = said(&[(name, value)], at_run_time);
            assert!(all.len() == 1 && all[0].refuses && all[0].what.contains(words) && !all[0].remedy.is_empty(), "{all:?}");
        }
    }

    #[test]
    fn a_server_without_gtids_is_followed_and_a_managed_one_is_closed_by_people() {
        let said = judge(MYSQL, &facts(&[("gtid_mode", "OFF_PERMISSIVE")]), &config(&[]), &[], false);
        assert!(said.len() == 1 && !said[0].refuses && said[0].what.contains("by file and position"), "{said:?}");
        assert!(of_a_managed_one(false).refuses && !of_a_managed_one(true).refuses);
    }
}
