//! `postgresql.conf` cannot override the settings that Regent manages, and does not affect the agent's sessions.

use std::fs;
use std::io::Write as _;

use regent_core::{MemberId, server_settings};
use regent_engine::SyncRule;
use regent_engine::traits::{Health as _, Replication as _, SyncReplication as _};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row as _};

use super::cluster::{Cluster, connect_app, login, superuser};
use crate::support::wait::{TIMEOUT, until};

/// Server-wide limits, which Regent's sessions must override.
const STRICT_LIMITS: &str = "idle_session_timeout = 200ms\nidle_in_transaction_session_timeout = 1ms\nstatement_timeout = 1ms\nlock_timeout = 1ms\n\
     exit_on_error = on\ndefault_transaction_read_only = on\njit_above_cost = 0\narchive_cleanup_command = 'false'\n\
     work_mem = 64kB\ntemp_file_limit = 0\nhot_standby_feedback = off\n";

/// PostgreSQL 17 and later. This timeout also applies to a login, and is shorter than Regent's lock timeout.
const STRICT_LIMITS_17: &str = "transaction_timeout = 1500ms\n";

/// The managed settings: name, type, value, and the enum values or the maximum.
async fn managed_values(session: &mut PgConnection) -> Vec<[String; 4]> {
    let names: Vec<&str> = server_settings::managed_postgres().collect();
    let sql = format!(
        "SELECT name, vartype, setting, coalesce(array_to_string(enumvals, ','), max_val, '') FROM pg_settings \
         WHERE name = ANY ('{{{}}}') ORDER BY name",
        names.join(",")
    );
    let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(session).await.expect("the settings");
    rows.iter().map(|row| [0, 1, 2, 3].map(|column| row.get_unchecked::<String, _>(column))).collect()
}

/// A different valid value.
fn other_value([name, kind, value, range]: &[String; 4]) -> String {
    let number = |text: &str| text.parse::<i64>().expect("a number");
    match (name.as_str(), kind.as_str()) {
        ("unix_socket_permissions", _) => "0700".to_owned(),
        ("primary_slot_name", _) => "elsewhere".to_owned(),
        (_, "bool") => if value == "on" { "off" } else { "on" }.to_owned(),
        (_, "integer") if value == range => (number(value) - 1).to_string(),
        (_, "integer") => (number(value) + 1).to_string(),
        (_, "enum") => range.split(',').find(|other| other != value).expect("another value").to_owned(),
        ("recovery_target", _) => "immediate".to_owned(),
        ("recovery_target_lsn", _) => "0/1".to_owned(),
        ("recovery_target_time", _) => "2020-01-01 00:00:00+00".to_owned(),
        ("recovery_target_timeline" | "recovery_target_xid", _) => "7".to_owned(),
        ("lc_messages", _) => "POSIX".to_owned(),
        ("log_destination", _) => "csvlog".to_owned(),
        _ => format!("/nowhere/{name}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_conf_does_not_affect_managed_settings_or_agent_sessions() {
    let cluster = Cluster::new("pg-managed", 1).await;
    let member = &cluster.members[0];
    let mut admin = superuser(member.port).await;
    let extra = if admin.server_version_num() >= Some(170_000) { STRICT_LIMITS_17 } else { "" };
    let before = managed_values(&mut admin).await;
    drop(admin);
    assert!(before.len() > 40, "{before:?}");
    member.stop().await;

    let lines: String = before.iter().map(|setting| format!("{} = '{}'\n", setting[0], other_value(setting))).collect();
    let path = member.host.real_path(&member.host.data_dir()).join("postgresql.conf");
    let mut file = fs::OpenOptions::new().append(true).open(path).expect("open the configuration file");
    file.write_all(format!("\n{lines}{STRICT_LIMITS}{extra}").as_bytes()).expect("write");
    member.host.start(&member.engine).await;
    member.freeze_receiver().await;
    member.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");

    let mut admin = superuser(member.port).await;
    assert_eq!(managed_values(&mut admin).await, before);
    let row = sqlx::raw_sql("SHOW hot_standby_feedback").fetch_one(&mut admin).await.expect("a setting");
    assert_eq!(row.get_unchecked::<String, _>(0), "off", "unmanaged settings apply");
    // Sessions for a single call, such as the checkpoint after the promotion, come and go meanwhile.
    let idle = "SELECT count(*) FROM pg_stat_activity \
         WHERE application_name = 'regent' AND state = 'idle' AND state_change < now() - interval '500 ms'";
    until("the control and status sessions outlast idle_session_timeout", async || {
        let count: i64 = sqlx::query_scalar(idle).fetch_one(&mut admin).await.expect("sessions");
        if count >= 2 { Ok(()) } else { Err(format!("{count} idle sessions")) }
    })
    .await;

    // The account `legacy` has the password `oldpw` as an MD5 hash, as on old servers.
    let create = "DO $$ BEGIN \
         EXECUTE format('CREATE ROLE legacy LOGIN PASSWORD %L', 'md5' || md5('oldpwlegacy')); END $$";
    sqlx::raw_sql(create).execute(&mut admin).await.expect("create a legacy account");
    member.engine.probe_write(TIMEOUT).await.expect("a write");
    connect_app(member.port).await.expect("log in with a new account");
    login(member.port, "legacy", "oldpw").await.expect("log in with the legacy account");

    // A blocked statement of the agent ends by the agent's own timeout.
    let no_timeouts = "SELECT set_config(name, '0', false) FROM pg_settings \
         WHERE name IN ('transaction_timeout', 'idle_in_transaction_session_timeout', 'lock_timeout')";
    for sql in [no_timeouts, "BEGIN; LOCK pg_authid IN SHARE MODE"] {
        sqlx::raw_sql(sql).execute(&mut admin).await.expect(sql);
    }
    let error = member.engine.include_replica(MemberId(9), TIMEOUT).await.expect_err("the accounts are locked");
    assert!(error.detail.contains("55P03"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collation_version_mismatch_names_the_database() {
    let cluster = Cluster::new("pg-collation", 1).await;
    let member = &cluster.members[0];
    member.engine.check_latent_faults(TIMEOUT).await.expect("no collation mismatch");
    let mut session = superuser(member.port).await;
    for sql in [
        "CREATE DATABASE moved TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de'",
        "UPDATE pg_database SET datcollversion = '1' WHERE datname = 'moved'",
    ] {
        sqlx::raw_sql(sql).execute(&mut session).await.expect(sql);
    }
    let error = member.engine.check_latent_faults(TIMEOUT).await.expect_err("a collation mismatch");
    assert!(error.fault == regent_engine::Fault::Collation && error.detail.contains("moved"), "{error}");
}
