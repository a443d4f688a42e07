//! Tests of the MySQL engine against real servers.

mod diverged;
mod encryption;
mod faults;
mod init_connect;
mod managed_settings;
mod reclone;
mod relay_log;
mod semi_sync;
mod slow_volume;

use std::sync::Arc;
use std::time::{Duration, Instant};

use regent_core::EngineKind;
use regent_engine::{Demoted, Mysql};
use regent_testkit::assert_in_time;
use sqlx::mysql::MySqlSslMode;

use crate::support;
use crate::support::cluster::{Cluster, ServerSpec, fastest};
use crate::support::sql::{query_int, run, wait_for};
use crate::support::wait::{TIMEOUT, until};

const SECOND: Duration = Duration::from_secs(1);
const REPL_PASSWORD: &str = "for-replicas";
/// The latency limit for the first write after a switchover.
const MAX_LATENCY: Duration = Duration::from_millis(900);

const MYSQL: ServerSpec = ServerSpec {
    kind: EngineKind::Mysql,
    new_engine: |config| Ok(Arc::new(Mysql::new(config)?)),
    admin_password: r"it's a \ secret",
    replication_password: REPL_PASSWORD,
    ssl: MySqlSslMode::Required,
    server_settings: &[("max_connections", "20")],
    checks_history: false,
};

const USER_SETTINGS: ServerSpec = ServerSpec { server_settings: &support::user_settings::SESSION_DEFAULTS, ..MYSQL };

#[tokio::test]
async fn failover_under_load_loses_no_acknowledged_write() {
    support::failover::check(&MYSQL, "mysql-failover").await;
}

#[tokio::test]
async fn late_statements_of_a_dead_agent_do_not_undo_a_freeze() {
    support::failover::check_late_start(&MYSQL, "mysql-late-start").await;
}

#[tokio::test]
async fn switchover_keeps_every_write_and_is_refused_by_a_table_lock() {
    let (cluster, refused, write) = support::switchover::check(&MYSQL, "mysql-switchover").await;
    assert!(refused.detail.contains("blocked by"), "{refused}");

    // Retry, because a busy machine may be slow once. A former primary takes a second to become a replica. If writes waited for
    // that, every attempt would be slow.
    let (mut writes, mut old) = (vec![write], 1);
    while fastest(&writes) >= MAX_LATENCY && writes.len() < 4 {
        let new = 1 - old;
        let Demoted::Fenced(position) = cluster.engine(old).demote(TIMEOUT).await.expect("demote") else { panic!("not fenced") };
        cluster.freeze_receiver(new, Some(&position)).await;
        cluster.engine(new).promote(&cluster.sync_rule(new), TIMEOUT).await.expect("promote");
        writes.push(support::switchover::time_first_write(&cluster, old, new, 10 + writes.len() as u64).await.1);
        old = new;
    }
    assert_in_time!(fastest(&writes) < MAX_LATENCY, "first writes waited {writes:?} for the former primary");
}

#[tokio::test]
async fn hung_primary_does_not_delay_stopping_the_receiver() {
    let cluster = Cluster::serving(&MYSQL, "mysql-hung", 3).await;
    cluster.enable_semi_sync().await;
    let started = Instant::now();
    cluster.members[0].host.suspend();
    let (_, took) = cluster.timed_freeze_receiver(1).await;
    let receiver = cluster.status(2).await.receiver.expect("a receiver");
    assert!(receiver.connected, "the freeze took {took:?}, and the other receiver has timed out: {receiver:?}");
    // After `replica_net_timeout` the receiver tries to reconnect to the unresponsive port.
    cluster.wait_receiver(2, |receiver| receiver.is_some_and(|receiver| !receiver.connected)).await;
    let noticed = started.elapsed();
    tokio::time::sleep(Duration::from_millis(1300)).await;
    let started = Instant::now();
    cluster.freeze_receiver(2, None).await;
    println!("freeze while connected {took:.1?}; noticed after {noticed:.1?}; freeze while connecting {:.1?}", started.elapsed());
    // MySQL cannot interrupt a reconnecting receiver, so with default settings a failover must begin before the receiver times out.
    assert!(noticed > 5 * SECOND, "{noticed:?}");
    cluster.members[0].host.resume();
}

#[tokio::test]
async fn init_scripts_and_root_account_work_as_in_the_official_image() {
    support::scripts::check_mysql_family(&MYSQL, "mysql-scripts").await;
}

#[tokio::test]
async fn backup_and_reader_locks_are_tolerated_and_scheduled_events_survive_failover() {
    support::routine::check_locks_and_events(&MYSQL, "mysql-routine").await;
}

#[tokio::test]
async fn storage_engines_that_a_clone_skips_are_disabled() {
    let cluster = Cluster::serving(&MYSQL, "mysql-engines", 1).await;
    let mut app = cluster.client(0).await;
    for engine in ["MyISAM", "MEMORY", "ARCHIVE"] {
        let sql = format!("CREATE TABLE lost (id INT NOT NULL) ENGINE = {engine}");
        // Some SQL modes substitute InnoDB, which is fine too.
        let created = run(&mut app, &sql).await.is_ok();
        let other = "SELECT COUNT(*) FROM information_schema.tables WHERE table_name = 'lost' AND engine <> 'InnoDB'";
        assert_eq!(query_int(&mut app, other).await, 0, "{engine}, created: {created}");
        run(&mut app, "DROP TABLE IF EXISTS lost").await.expect("drop");
    }
}

#[tokio::test]
async fn member_restored_from_an_old_snapshot_receives_its_own_writes_again() {
    let (cluster, followed) = support::routine::follow_from_old_snapshot(&MYSQL, "mysql-old-disk").await;
    followed.expect("follow");
    wait_for(&mut cluster.admin(0).await, "SELECT SUM(id) FROM app_db.t", 3).await;
}

#[tokio::test]
async fn stopped_applier_is_restarted_without_data_loss() {
    support::routine::check_stopped_applier(&MYSQL, "mysql-stopped", "STOP REPLICA SQL_THREAD").await;
}

#[tokio::test]
async fn no_write_commits_after_the_position_returned_by_demotion() {
    support::switchover::check_final_position(&MYSQL, "mysql-final").await;
}

#[tokio::test]
async fn replica_reconnects_at_max_connections() {
    support::connection_slots::check(&MYSQL, "mysql-slots").await;
}

#[tokio::test]
async fn commit_throttle_delays_commits_and_restores_user_settings() {
    support::throttle::check(&MYSQL, "mysql-throttle").await;
}

#[tokio::test]
async fn unarchived_binlogs_are_retained_past_expiry() {
    support::binlog_retention::check(&MYSQL, "mysql-retention").await;
}

#[tokio::test]
async fn accounts_have_separate_privileges_and_old_password_works_until_expiry() {
    support::user_accounts::check(&MYSQL, "mysql-accounts").await;
}

#[tokio::test]
async fn lost_passwords_are_reset_and_servers_resume() {
    support::password_reset::check(&MYSQL, "mysql-reset-login").await;
}

#[tokio::test]
async fn user_settings_and_policies_do_not_affect_agent_sessions_or_accounts() {
    let policy = "INSTALL COMPONENT 'file://component_validate_password'; SET GLOBAL authentication_policy = '*,*,', \
         GLOBAL password_require_current = ON, GLOBAL default_password_lifetime = 1";
    let unlock_and_lock = ["SET GLOBAL super_read_only = OFF", "SET GLOBAL super_read_only = ON"];
    let cluster = support::user_settings::check(&USER_SETTINGS, "mysql-settings", policy, unlock_and_lock).await;

    // A client without TLS can still log in after the change of primary.
    let config = &cluster.members[0].config;
    let mut login = cluster.members[0].host.command("mysql");
    login.args(["--no-defaults", "--ssl-mode=DISABLED", "-h127.0.0.1", "-uapp", "-papp", "-e", "SELECT 1"]);
    login.arg(format!("-P{}", config.port));
    until("a login without TLS", async || match login.output().expect("run the client") {
        output if output.status.success() => Ok(()),
        output => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    })
    .await;

    // Persisted settings apply, except those that Regent manages.
    let persisted = "SET PERSIST long_query_time = 3; SET PERSIST sync_relay_log = 10000; SET PERSIST_ONLY read_only = OFF; \
         SET PERSIST_ONLY super_read_only = OFF; SET PERSIST_ONLY rpl_semi_sync_source_timeout = 1";
    run(&mut cluster.admin(0).await, persisted).await.expect("persist");
    cluster.members[0].host.kill9();
    cluster.start(0).await;
    let status = cluster.status(0).await;
    assert!(!status.writable && !status.open, "{status:?}");
    let check = "SELECT @@long_query_time = 3 AND @@sync_relay_log = 1 AND @@rpl_semi_sync_source_timeout = 4294967295";
    assert_eq!(query_int(&mut cluster.admin(0).await, check).await, 1);
}

#[tokio::test]
async fn consistency_check_finds_differences_without_false_alarms() {
    support::consistency::check(
        &MYSQL,
        "mysql-consistency",
        ["SET GLOBAL super_read_only = OFF", "SET GLOBAL super_read_only = ON"],
    )
    .await;
}

#[tokio::test]
async fn replication_is_encrypted_and_rejects_an_impostor_primary() {
    support::tls::check_replication_tls(&MYSQL, "mysql-tls").await;
}

#[tokio::test]
async fn deprecated_partial_restore_api_still_copies_a_table() {
    support::released::check_mysql_family(&MYSQL, Mysql::new, "mysql-released").await;
}

#[tokio::test]
async fn fence_closes_an_account_that_is_named_like_a_member() {
    support::lookalike_account::check(&MYSQL, "mysql-lookalike").await;
}
