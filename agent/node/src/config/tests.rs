//! Valid and invalid configuration files.

use regent_core::MemberId;
use regent_engine::client_rules::TextSource;

use super::*;

const VALID_CONFIG: &str = r#"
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

fn load_error(text: &str) -> String {
    load(text).expect_err("refused").to_string()
}

#[test]
fn top_level_tags_override_those_in_members() {
    let listed = VALID_CONFIG.replacen("\"127.0.0.1:4\" }", "\"127.0.0.1:4\", tags: { nofailover: true } }", 1);
    assert!(load(&listed).expect("load the configuration").own_info().tags.nofailover);
    let both = format!("{listed}tags: {{ priority: 3 }}\n");
    assert_eq!(load(&both).expect("load the configuration").own_info().tags, Tags { priority: 3, ..Tags::default() });
}

#[test]
fn valid_file_is_loaded() {
    let config = load(VALID_CONFIG).expect("load the configuration");
    assert_eq!((config.configured_id(), config.settings.lease_ms), (Some(MemberId(1)), 3000));
    assert!(config.is_bootstrap_member());
}

#[test]
fn backup_host_must_be_a_witness_and_its_agent_ignores_the_database_section() {
    let named = format!("{VALID_CONFIG}backup: {{ store: \"file:///b\", member: m1 }}\n");
    assert!(load_error(&named).contains("name a witness"));
    let witness = named.replace("database: \"127.0.0.1:4\"", "witness: true") + "witness: true\n";
    assert!(load_error(&witness).contains("supervisor.command"));
    assert!(load_error(&witness.replace("mysql", "mariadb")).contains("method: stream"));
    let host = load(&witness.replace("socket: /s", "socket: /s, command: [mysqld]")).expect("load the configuration");
    assert!(host.is_backup_host() && host.database.is_none() && host.base_backup_refusal().is_none());
}

#[test]
fn unknown_key_is_reported() {
    assert!(load_error(&VALID_CONFIG.replace("cluster:", "clutser: x\ncluster:")).contains("clutser"));
}

#[test]
fn parse_errors_name_the_key_or_line() {
    assert!(load_error(&VALID_CONFIG.replace("cluster: demo", "cluster:")).contains("line 2: `cluster` has no value"));
    assert!(load_error(&VALID_CONFIG.replace("member: {", "member:\u{a0}{")).contains("only looks like a space (U+00A0)"));
}

#[test]
fn proxy_protocol_requires_mariadb() {
    let text = format!("{VALID_CONFIG}proxy_protocol: true\n");
    assert!(load_error(&text).contains("proxy_protocol: mysql does not support the PROXY protocol"));
    assert!(load(&text.replace("engine: mysql", "engine: mariadb")).is_ok_and(|config| config.tell_client_addresses));
}

#[test]
fn password_file_bom_and_crlf_are_stripped() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "\u{feff}secret1\r\n").expect("written");
    assert_eq!(read_user_password(file.path()).expect("read").reveal(), "secret1");
}

#[test]
fn duplicate_member_id_is_reported() {
    assert!(load_error(&VALID_CONFIG.replace("id: 2", "id: 1")).contains("id 1 is listed twice"));
}

#[test]
fn joining_member_needs_addresses_but_no_id() {
    let joining = |member: &str| {
        let (head, tail) = (
            VALID_CONFIG.split("members:").next().unwrap_or_default(),
            VALID_CONFIG.split("database: {").nth(1).unwrap_or_default(),
        );
        let head = head.replace("member: { id: 1, name: m1 }", member);
        format!("{head}join: [\"db:7001\"]\ndatabase: {{{tail}")
    };
    let own = r#"member: { name: m4, peer: "127.0.0.4:1", api: "127.0.0.4:2", database: "127.0.0.4:3" }"#;
    let config = load(&joining(own)).expect("load the configuration");
    assert_eq!((config.configured_id(), config.is_bootstrap_member()), (None, false));
    assert_eq!(config.own_info().database_address, "127.0.0.4:3");
    assert!(load_error(&joining(r#"member: { name: m4, api: "h:2", database: "h:3" }"#)).contains("peer: host:port"));
    assert!(load_error(&joining(own).replace("db:7001", "db")).contains("join: each entry is host:port"));
    assert!(load_error(&joining(own).replace("join: [\"db:7001\"]\n", "")).contains("in `join`"));
}

#[test]
fn invalid_backup_section_is_rejected() {
    let with = |backup: &str| format!("{VALID_CONFIG}backup: {{ store: \"file:///b\", {backup} }}\n");
    let good =
        load(&with("at: \"02:30 Europe/Berlin\", keep: { days: 3 }")).expect("load the configuration").backup.expect("backups");
    assert_eq!((good.interval_s, good.keep.days, good.keep.weeks), (5, 3, 4));
    assert!(load_error(&with("at: \"2 o'clock\"")).contains("backup.at"));
    assert!(load_error(&with("interval_s: 0")).contains("from 1 to 3600"));
    assert!(load_error(&with("keep: { day: 3 }")).contains("day"));
    assert!(load_error(&with("scratch: copies")).contains("not an absolute path"));
}

#[test]
fn client_rules_come_from_exactly_one_source() {
    let with = |more: &str| {
        let text = VALID_CONFIG.replace("engine: mysql", "engine: postgres").replace("replication_password_file: /b", more);
        load(&text).expect("read").database.expect("a database").rules_source()
    };
    let file = |path: &str| TextSource::File(path.into());
    let good = with("replication_password_file: /b, client_rules_file: /r, client_maps: x a b")
        .expect("load the configuration")
        .expect("rules");
    assert_eq!((good.rules, good.maps), (file("/r"), Some(TextSource::Text("x a b".to_owned()))));
    assert_eq!(with("replication_password_file: /b"), Ok(None));
    assert!(with("replication_password_file: /b, client_rules_file: /r, client_rules: x").is_err());
    assert!(with("replication_password_file: /b, client_maps_file: /m").is_err_and(|error| error.contains("client_rules")));
}

#[test]
fn renamed_keys_accept_both_names() {
    for [source, fencing, proxy, delay] in [
        ["source", "manual_fencing", "proxy_protocol", "switchover_delay_ms"],
        ["move_in", "closed_by_hand", "tell_client_addresses", "hand_over_delay_ms"],
    ] {
        let section = format!("{source}: {{ from: \"old:3306\", login: root, password_file: /p, {fencing}: true }}");
        let text = format!("{VALID_CONFIG}{section}\n{proxy}: true\n{delay}: 7\n");
        let config = load(&text.replace("engine: mysql", "engine: mariadb")).expect("valid");
        assert_eq!((config.tell_client_addresses, config.hand_over_delay_ms), (true, 7));
        assert!(config.move_in.expect("a source").closed_by_hand);
    }
}

#[test]
fn migration_source_must_not_be_a_member() {
    let with = |from: &str| format!("{VALID_CONFIG}source: {{ from: \"{from}\", login: root, password_file: /p }}\n");
    assert!(load(&with("old:3306")).expect("load the configuration").move_in.is_some());
    assert!(load_error(&with("old")).contains("is not host:port"));
    assert!(load_error(&with("127.0.0.1:14")).contains("is the server of m2"));
}

#[test]
fn source_site_is_configured_by_its_api_addresses() {
    let with = |source: &str| format!("{VALID_CONFIG}source: {{ {source}, login: root, password_file: /p }}\n");
    let site = |api: &str| with(&format!("site: {{ api: [{api}], token_file: /t, ca_file: /c }}"));
    let good = site("\"a1:8008\", \"a2:8008\"");
    assert!(load(&good).expect("load the configuration").move_in.is_some());
    assert!(load_error(&good.replace(", ca_file: /c", "")).contains("clear text"));
    assert!(load(&good.replace("engine: mysql", "engine: mariadb")).expect("load the configuration").move_in.is_some());
    assert!(load_error(&site("a1")).contains("'a1' is not host:port"));
    assert!(load_error(&site("")).contains("list the API"));
    assert!(load_error(&with("from: \"old:3306\", site: { api: [\"a1:8008\"], token_file: /t }")).contains("set either"));
    let advice = |text: &str| load(text).expect("load the configuration").move_in.expect("a site").advice();
    let tunnel = site("\"127.0.0.1:8008\"");
    assert_eq!(advice(&tunnel), None);
    assert!(advice(&tunnel.replace(", ca_file: /c", "")).is_some_and(|advice| advice.contains("plain HTTP")));
}

#[test]
fn ca_with_key_selects_self_issued_certificates() {
    let config =
        load(&VALID_CONFIG.replace("{ development: /tls }", "{ ca: /ca.pem, ca_key: /ca.key }")).expect("load the configuration");
    assert!(matches!(config.tls, TlsFiles::Authority { .. }));
}

#[test]
fn inconsistent_timeouts_are_rejected_with_the_violated_bound() {
    let text = format!("{VALID_CONFIG}settings: {{ lease_ms: 1000, stop_budget_ms: 900 }}\n");
    assert!(load_error(&text).contains("must be less than lease 1000"));
}
