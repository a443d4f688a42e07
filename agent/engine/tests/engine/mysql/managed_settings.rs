//! `SET PERSIST` cannot override the settings that Regent manages.

use std::collections::BTreeMap;

use regent_core::{EngineKind, server_settings};
use sqlx::Row as _;
use sqlx::mysql::MySqlConnection;

use super::MYSQL;
use crate::support::cluster::Cluster;
use crate::support::sql::query_int;

/// The values of the managed settings that this server has.
async fn managed_values(session: &mut MySqlConnection) -> BTreeMap<String, String> {
    let managed = server_settings::managed_mysql_family(EngineKind::Mysql);
    let is_managed =
        |name: &str| managed.iter().any(|glob| glob.strip_suffix('*').map_or(glob == name, |prefix| name.starts_with(prefix)));
    let all = "SELECT VARIABLE_NAME, COALESCE(VARIABLE_VALUE, '') FROM performance_schema.global_variables";
    let rows = sqlx::raw_sql(all).fetch_all(session).await.expect("the settings");
    let text = |row: &sqlx::mysql::MySqlRow, column: usize| row.try_get_unchecked::<String, _>(column).expect("text");
    rows.iter().map(|row| (text(row, 0), text(row, 1))).filter(|(name, _)| is_managed(name)).collect()
}

fn different_value(value: &str) -> String {
    match (value, value.parse::<i64>()) {
        ("ON", _) => "OFF".to_owned(),
        ("OFF", _) => "ON".to_owned(),
        (_, Ok(number)) => (number + 1).to_string(),
        _ => "/nowhere".to_owned(),
    }
}

#[tokio::test]
async fn persisted_values_do_not_override_managed_settings() {
    let cluster = Cluster::serving(&MYSQL, "mysql-managed", 1).await;
    let host = &cluster.members[0].host;
    host.kill9();
    cluster.start(0).await;
    let before = managed_values(&mut cluster.admin(0).await).await;
    assert!(before.len() > 40, "{before:?}");
    host.kill9();

    // Write `mysqld-auto.cnf` directly, including settings that the server refuses to persist.
    let mut settings = before.iter().map(|(name, value)| (name.as_str(), different_value(value))).collect::<Vec<_>>();
    settings.push(("long_query_time", "3".to_owned()));
    let settings: Vec<String> = settings.iter().map(|(name, value)| format!(r#""{name}": {{"Value": "{value}"}}"#)).collect();
    let text = format!(r#"{{"Version": 2, "mysql_static_variables": {{{}}}}}"#, settings.join(", "));
    std::fs::write(host.real_path(&host.data_dir()).join("mysqld-auto.cnf"), text).expect("write");
    cluster.start(0).await;
    let mut admin = cluster.admin(0).await;
    assert_eq!(managed_values(&mut admin).await, before);
    assert_eq!(query_int(&mut admin, "SELECT @@GLOBAL.long_query_time = 3").await, 1, "unmanaged settings apply");
}
