//! Init scripts, as users mount them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use regent_core::MemberId;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Fault, Secret, SyncRule};
use sqlx::mysql::MySqlConnection;

use super::TestHost;
use super::cluster::{Cluster, ServerSpec};
use super::sql::{connect, query_int, run};
use super::wait::TIMEOUT;

/// Writes the scripts into a directory for the host's server. Those that start with `#!` are executable.
pub(crate) fn script_dir(host: &TestHost, scripts: &[(&str, &str)]) -> PathBuf {
    let dir = host.run_dir().join("scripts");
    let real_dir = host.real_path(&dir);
    let _ = fs::remove_dir_all(&real_dir);
    fs::create_dir_all(&real_dir).expect("create the directory");
    for (name, text) in scripts {
        let path = real_dir.join(name);
        fs::write(&path, text).expect("write a script");
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("set its mode");
    }
    dir
}

/// Adds `Test/Zone` (UTC+1) to the host's time zone files, in the format of RFC 8536.
fn add_time_zone(host: &TestHost) {
    let dir = host.real_path(&host.run_dir().join("zones/Test"));
    fs::create_dir_all(&dir).expect("create the directory");
    let header = [b"TZif".as_slice(), &[0; 16]].concat();
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let zone = [3600_u32.to_be_bytes().as_slice(), &[0, 0], b"TST\0"].concat();
    fs::write(dir.join("Zone"), [header, counts, zone].concat()).expect("write a time zone");
}

/// Each kind of script runs once. A failure names the script, and the next attempt starts over. The usual `root` account exists,
/// but cannot write on a fenced server.
pub(crate) async fn check_mysql_family(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::empty(spec, test, 1);
    let host = &cluster.members[0].host;
    let mut config = cluster.members[0].config.clone();
    config.root_password = Some(Secret::new("it's \\ root"));
    config.init_scripts = Some(script_dir(host, &[("10-schema.sql", "CREATE TABLE made (n INT);"), ("20-bad.sql", "NONSENSE;")]));
    config.server_settings.push(("default-time-zone".to_owned(), "Test/Zone".to_owned()));
    config.server_settings.push(("collation-server".to_owned(), "utf8mb4_bin".to_owned()));
    // Even in this mode, passwords must be stored as given.
    config.server_settings.push(("sql-mode".to_owned(), "NO_BACKSLASH_ESCAPES".to_owned()));
    add_time_zone(host);
    let engine: Arc<dyn DatabaseEngine> = (spec.new_engine)(config.clone()).expect("an engine");
    let failed = engine.initialise(host, &[MemberId(1)]).await.expect_err("a script fails");
    assert!(failed.fault == Fault::Tool && failed.detail.contains("20-bad.sql"), "{failed}");
    assert!(!failed.detail.contains("NONSENSE"), "{failed}");

    let routine = "DELIMITER //\nCREATE PROCEDURE fill() BEGIN INSERT INTO made VALUES (1); END //\nDELIMITER ;\nCALL fill();\n";
    let client = if test.contains("mariadb") { "mariadb" } else { "mysql" };
    let executable = format!("#!/bin/bash\n{client} -uroot -p\"it's \\\\ root\" app_db -e 'INSERT INTO made VALUES (4)'\n");
    let scripts = [
        ("10-schema.sql", "CREATE TABLE made (n INT);"),
        ("20-routine.sql", routine),
        ("30.sql", "INSERT INTO made VALUES (2);"),
        ("40-read.sh", "docker_process_sql <<<'INSERT INTO made VALUES (3);'\n"),
        ("50-own.sh", executable.as_str()),
        ("README", "nothing to run"),
    ];
    script_dir(host, &scripts);
    engine.initialise(host, &[MemberId(1)]).await.expect("initialise");
    host.start(&*engine).await;
    let status = engine.status(TIMEOUT).await.expect("status");
    assert!(status.position.is_empty(), "the scripts wrote to the binlog: {}", status.position);
    engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let mut app = connect(&config, spec.ssl, "app", "app", true).await.expect("connect");
    assert_eq!(query_int(&mut app, "SELECT SUM(n) FROM made").await, 10);
    let collation = "SELECT COUNT(*) FROM information_schema.schemata WHERE schema_name = 'app_db' AND default_collation_name = 'utf8mb4_bin'";
    assert_eq!(query_int(&mut app, collation).await, 1, "the initial database follows the settings");
    let hour = "SELECT HOUR(CONVERT_TZ('2026-01-01 05:00:00', '+00:00', @@global.time_zone))";
    assert_eq!(query_int(&mut app, hour).await, 6, "named time zones are loaded");

    let mut root: MySqlConnection = connect(&config, spec.ssl, "root", "it's \\ root", false).await.expect("connect as root");
    run(&mut root, "INSERT INTO app_db.made VALUES (5)").await.expect("root writes");
    run(&mut root, "CREATE USER other@'%' IDENTIFIED BY 'Other.1'").await.expect("root creates accounts");
    for forbidden in ["SET GLOBAL read_only = OFF", "SET sql_log_bin = 0"] {
        assert!(run(&mut root, forbidden).await.is_err(), "{forbidden}");
    }
    engine.demote(TIMEOUT).await.expect("demote");
    assert!(run(&mut root, "INSERT INTO app_db.made VALUES (6)").await.is_err(), "root wrote despite the fence");
}
