//! Fuzz targets for configuration files and database parameters.

use regent_core::{EngineKind, server_settings};
use regent_node::config;
use regent_supervisor::persisted::arguments;

/// Any configuration that passes validation must be usable.
pub(crate) fn run(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(config) = serde_saphyr::from_str::<config::Config>(&text)
        && config.check().is_ok()
    {
        let settings = &config.settings;
        let min_lease =
            settings.renew_interval() + settings.rpc_timeout() + std::time::Duration::from_millis(settings.stop_budget_ms);
        assert!(min_lease < settings.lease(), "a lease of {:?} expires before the primary can stop", settings.lease());
        let _ = (config.own_info(), config.member_infos(), config.switchover_timeout(), config.stop_timeout());
        let _ = (settings.suspicion_timeout(), settings.closed_stream_timeout(), settings.heartbeat_ms());
    }
    let (name, value) = text.split_once('=').unwrap_or((&text, ""));
    for engine in [EngineKind::Mysql, EngineKind::Mariadb, EngineKind::Postgres] {
        let _ = (server_settings::check(engine, name), server_settings::check_value(engine, name, value));
    }
}

/// No parameter that Regent manages may reach MySQL's command line through `SET PERSIST`.
pub(crate) fn set_persist(bytes: &[u8]) {
    let dir = super::files::temp_dir();
    std::fs::write(dir.path().join("mysqld-auto.cnf"), bytes).expect("write");
    let managed = server_settings::managed_mysql_family(EngineKind::Mysql);
    for arg in arguments(dir.path(), &managed).0 {
        let name = arg.strip_prefix("--loose-").and_then(|arg| arg.split('=').next()).expect("a setting");
        assert!(!arg.contains('\0') && !managed.iter().any(|managed| managed == name), "{arg}");
    }
}

pub(crate) fn set_persist_seeds() -> Vec<Vec<u8>> {
    super::text_seeds([
        r#"{"Version": 2, "mysql_dynamic_variables": {"sync_relay_log": {"Value": "10000", "Metadata": {"Host": ""}}, "sql_mode":
           {"Value": "ANSI"}}, "mysql_static_parse_early_variables": {"innodb_log_buffer_size": {"Value": "1"}}}"#,
        r#"{"Version": 1, "mysql_server": {"max_connections": {"Value": "7"}, "mysql_server_static_options": {"port": {"Value": "1"}}}}"#,
    ])
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    super::text_seeds([
        "{cluster: c, engine: postgres, member: {id: 1, name: m1}, directory: /d, listen: {host: 127.0.0.1, peer: 1, api: 2, \
         read_write: 3}, members: [{id: 1, name: m1, peer: 'a:1', api: 'a:2', witness: true}], witness: true, \
         tls: {ca: /a, certificate: /b, key: /c}, settings: {lease_ms: 3000, rpc_timeout_ms: 300, stop_budget_ms: 750}}\n",
        "wal_level=logical",
        "loose-innodb_buffer_pool_size=1G",
    ])
}
