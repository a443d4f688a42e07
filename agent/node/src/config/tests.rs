//! Settings files, good and bad.

use regent_core::MemberId;
use regent_engine::client_rules::Place;

use super::*;

const GOOD: &str = r#"
cluster: demo
engine: mysql
member: { id: 1, name: m1 }
directory: /tmp/agent
listen: { host: 127.0.0.1, peer: 1, api: 2, read_write: 3 }
members:
  - { id: 1, name: m1, peer: "127.0.0.1:1", api: "127.0.0.1:2", database: "127.0.0.1:4" }
  - { id: 2, name: m2, peer: "127.0.0.1:11", api: "127.0.0.1:12", database: "127.0.0.1:14" }
database: { data_dir: /d, run_dir: /r, port: 4, admin_password_file: /a, replication_password_file: /b }
supervisor: { socket: /s }
tls: { development: /tls }
"#;

fn load(text: &str) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("regent.yaml");
    std::fs::write(&path, text).expect("written");
    Config::load(&path)
}

fn message(text: &str) -> String {
    load(text).expect_err("refused").to_string()
}

#[test]
fn tags_may_stand_beside_the_members_address_or_alone() {
    let listed = GOOD.replacen("\"127.0.0.1:4\" }", "\"127.0.0.1:4\", tags: { nofailover: true } }", 1);
    assert!(load(&listed).expect("good").own_info().tags.nofailover);
    let both = format!("{listed}tags: {{ priority: 3 }}\n");
    assert_eq!(load(&both).expect("good").own_info().tags, Tags { priority: 3, ..Tags::default() });
}

#[test]
fn a_good_file_is_read() {
    let config = load(GOOD).expect("good");
    assert_eq!((config.written_id(), config.settings.lease_ms), (Some(MemberId(1)), 3000));
    assert!(config.is_first());
}

#[test]
fn a_backup_host_is_a_witness_whose_agent_sees_no_server() {
    let named = format!("{GOOD}backup: {{ store: \"file:///b\", member: m1 }}\n");
    assert!(message(&named).contains("name a witness"));
    let witness = named.replace("database: \"127.0.0.1:4\"", "witness: true") + "witness: true\n";
    assert!(message(&witness).contains("supervisor.command"));
    assert!(message(&witness.replace("mysql", "mariadb")).contains("method: stream"));
    let host = load(&witness.replace("socket: /s", "socket: /s, command: [mysqld]")).expect("good");
    assert!(host.is_backup_host() && host.database.is_none() && host.base_backup_refusal().is_none());
}

#[test]
fn an_unknown_key_is_named() {
    assert!(message(&GOOD.replace("cluster:", "clutser: x\ncluster:")).contains("clutser"));
}

#[test]
fn a_file_that_cannot_be_read_is_told_by_key_or_line_and_not_in_the_parsers_words() {
    assert!(message(&GOOD.replace("cluster: demo", "cluster:")).contains("line 2: `cluster` has no value"));
    assert!(message(&GOOD.replace("member: {", "member:\u{a0}{")).contains("only looks like a space (U+00A0)"));
}

#[test]
fn clients_addresses_are_told_to_servers_that_take_them() {
    let told = format!("{GOOD}tell_client_addresses: true\n");
    assert!(message(&told).contains("tell_client_addresses: mysql does not support the PROXY protocol"));
    assert!(load(&told.replace("engine: mysql", "engine: mariadb")).is_ok_and(|config| config.tell_client_addresses));
}

#[test]
fn a_password_file_of_windows_holds_the_password_alone() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "\u{feff}secret1\r\n").expect("written");
    assert_eq!(read_given(file.path()).expect("read").reveal(), "secret1");
}

#[test]
fn a_duplicate_member_id_is_named() {
    assert!(message(&GOOD.replace("id: 2", "id: 1")).contains("id 1 is listed twice"));
}

#[test]
fn a_newcomer_needs_its_own_addresses_and_no_id() {
    let newcomer = |member: &str| {
        let (head, tail) =
            (GOOD.split("members:").next().unwrap_or_default(), GOOD.split("database: {").nth(1).unwrap_or_default());
        let head = head.replace("member: { id: 1, name: m1 }", member);
        format!("{head}join: [\"db:7001\"]\ndatabase: {{{tail}")
    };
    let own = r#"member: { name: m4, peer: "127.0.0.4:1", api: "127.0.0.4:2", database: "127.0.0.4:3" }"#;
    let config = load(&newcomer(own)).expect("good");
    assert_eq!((config.written_id(), config.is_first()), (None, false));
    assert_eq!(config.own_info().database_address, "127.0.0.4:3");
    assert!(message(&newcomer(r#"member: { name: m4, api: "h:2", database: "h:3" }"#)).contains("peer: host:port"));
    assert!(message(&newcomer(own).replace("db:7001", "db")).contains("join: each entry is host:port"));
    assert!(message(&newcomer(own).replace("join: [\"db:7001\"]\n", "")).contains("in `join`"));
}

#[test]
fn backups_that_cannot_be_made_are_refused_with_an_example() {
    let with = |backup: &str| format!("{GOOD}backup: {{ store: \"file:///b\", {backup} }}\n");
    let good = load(&with("at: \"02:30 Europe/Berlin\", keep: { days: 3 }")).expect("good").backup.expect("backups");
    assert_eq!((good.interval_s, good.keep.days, good.keep.weeks), (5, 3, 4));
    assert!(message(&with("at: \"2 o'clock\"")).contains("backup.at"));
    assert!(message(&with("interval_s: 0")).contains("from 1 to 3600"));
    assert!(message(&with("keep: { day: 3 }")).contains("day"));
    assert!(message(&with("scratch: copies")).contains("not an absolute path"));
}

#[test]
fn rules_for_clients_stand_in_one_place() {
    let with = |more: &str| {
        let text = GOOD.replace("engine: mysql", "engine: postgres").replace("replication_password_file: /b", more);
        load(&text).expect("read").database.expect("a database").rules_source()
    };
    let file = |path: &str| Place::File(path.into());
    let good = with("replication_password_file: /b, client_rules_file: /r, client_maps: x a b").expect("good").expect("rules");
    assert_eq!((good.rules, good.maps), (file("/r"), Some(Place::Text("x a b".to_owned()))));
    assert_eq!(with("replication_password_file: /b"), Ok(None));
    assert!(with("replication_password_file: /b, client_rules_file: /r, client_rules: x").is_err());
    assert!(with("replication_password_file: /b, client_maps_file: /m").is_err_and(|why| why.contains("client_rules")));
}

#[test]
fn a_server_that_is_to_be_moved_is_no_members() {
    let with = |from: &str| format!("{GOOD}move_in: {{ from: \"{from}\", login: root, password_file: /p }}\n");
    assert!(load(&with("old:3306")).expect("good").move_in.is_some());
    assert!(message(&with("old")).contains("is not host:port"));
    assert!(message(&with("127.0.0.1:14")).contains("is the server of m2"));
}

#[test]
fn another_site_is_named_by_the_api_of_its_members() {
    let with = |what: &str| format!("{GOOD}move_in: {{ {what}, login: root, password_file: /p }}\n");
    let site = |api: &str| with(&format!("site: {{ api: [{api}], token_file: /t, ca_file: /c }}"));
    let good = site("\"a1:8008\", \"a2:8008\"");
    assert!(load(&good).expect("good").move_in.is_some());
    assert!(message(&good.replace(", ca_file: /c", "")).contains("clear text"));
    assert!(load(&good.replace("engine: mysql", "engine: mariadb")).expect("good").move_in.is_some());
    assert!(message(&site("a1")).contains("'a1' is not host:port"));
    assert!(message(&site("")).contains("list the API"));
    assert!(message(&with("from: \"old:3306\", site: { api: [\"a1:8008\"], token_file: /t }")).contains("set either"));
    let advice = |text: &str| load(text).expect("good").move_in.expect("a site").advice();
    let tunnel = site("\"127.0.0.1:8008\"");
    assert_eq!(advice(&tunnel), None);
    assert!(advice(&tunnel.replace(", ca_file: /c", "")).is_some_and(|advice| advice.contains("plain HTTP")));
}

#[test]
fn an_authority_is_read_as_such() {
    let config = load(&GOOD.replace("{ development: /tls }", "{ ca: /ca.pem, ca_key: /ca.key }")).expect("good");
    assert!(matches!(config.tls, TlsFiles::Authority { .. }));
}

#[test]
fn an_impossible_time_out_is_refused_with_the_inequality() {
    let text = format!("{GOOD}settings: {{ lease_ms: 1000, stop_budget_ms: 900 }}\n");
    assert!(message(&text).contains("must be less than lease 1000"));
}
