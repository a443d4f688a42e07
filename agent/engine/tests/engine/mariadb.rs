//! Tests of the MariaDB engine against real servers.

mod encryption;
mod former_primary;
mod proxy_protocol;
mod standby_cluster;

use std::sync::Arc;
use std::time::{Duration, Instant};

use regent_core::{EngineKind, MemberId};
use regent_engine::traits::Health as _;
use regent_engine::{Config, Fault, Mariadb, Secret, SyncRule};
use regent_testkit::{InTime as _, assert_in_time};
use sqlx::mysql::MySqlSslMode;

use crate::support;
use crate::support::cluster::{Cluster, ServerSpec};
use crate::support::sql::{insert, insert_blocks, query_int, run, wait_for};
use crate::support::wait::{TIMEOUT, until};

const SECOND: Duration = Duration::from_secs(1);

const MARIADB: ServerSpec = ServerSpec {
    kind: EngineKind::Mariadb,
    new_engine: |config| Ok(Arc::new(Mariadb::new(config)?)),
    admin_password: r#"it's a \ "secret"#,
    replication_password: "replicate",
    ssl: MySqlSslMode::Disabled,
    server_settings: &[("max_connections", "12"), ("innodb_log_file_size", "16M")],
    checks_history: true,
};

/// Puts logs and system tablespaces outside the data directory.
const SPLIT_DIRS: ServerSpec = ServerSpec {
    server_settings: &[
        ("innodb_log_group_home_dir", "{volume}/redo"),
        ("innodb_undo_directory", "{volume}/undo"),
        ("innodb-data-home-dir", "{volume}/system"),
        ("aria_log_dir_path", "{volume}/aria"),
    ],
    ..MARIADB
};

#[tokio::test]
async fn failover_under_load_loses_no_acknowledged_write() {
    support::failover::check(&MARIADB, "mariadb-failover").await;
}

#[tokio::test]
async fn late_statements_of_a_dead_agent_do_not_undo_a_freeze() {
    support::failover::check_late_start(&MARIADB, "mariadb-late-start").await;
}

#[tokio::test]
async fn unapplied_acknowledged_rows_survive_replica_crash_and_primary_loss() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-relay", 2).await;
    cluster.enable_semi_sync().await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let mut locker = cluster.admin(1).await;
    wait_for(&mut locker, "SELECT COUNT(*) FROM t", 1).await;
    run(&mut locker, "LOCK TABLES t READ").await.expect("block the applier");
    for id in 2..=200 {
        insert(&mut app, id).await.expect("an acknowledged write");
    }
    run(&mut app, "CREATE TABLE other (id INT PRIMARY KEY)").await.expect("an acknowledged DDL");
    run(&mut app, "INSERT INTO other VALUES (1)").await.expect("an acknowledged write");
    assert_eq!(query_int(&mut locker, "SELECT COUNT(*) FROM t").await, 1);
    let written = cluster.position(0).await;
    cluster.members[0].host.kill9();
    cluster.members[1].host.kill9();

    let replica = &cluster.members[1];
    support::tear_last_relay_log(&replica.host.real_path(&replica.host.data_dir()));
    replica.host.start(&*replica.engine).await;
    // A crash while the relay log is being replayed must not change the position.
    let _ = replica.engine.recover(&replica.host, Duration::from_millis(25)).await;
    match replica.engine.freeze_receiver(&replica.host, None, Duration::from_millis(50)).await {
        Ok(frozen) => assert_eq!(frozen.position, written, "a successful freeze includes every acknowledged write"),
        Err(error) => assert_ne!(error.fault, Fault::Diverged, "{error}"),
    }
    replica.host.kill9();
    cluster.start(1).await;
    let frozen = cluster.freeze_receiver(1, None).await;
    assert_eq!(frozen.position, written, "the replica has every acknowledged write");
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let mut app = cluster.client(1).await;
    assert_eq!(query_int(&mut app, "SELECT COUNT(*) FROM t").await, 200);
    assert_eq!(query_int(&mut app, "SELECT COUNT(*) FROM other").await, 1);
    insert(&mut app, 201).await.expect("write on the new primary");

    // All writes of the old primary were acknowledged, so it can follow, even with settings left by an unfinished relay log
    // replay.
    cluster.start(0).await;
    let leftover = "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_USE_GTID=no";
    run(&mut cluster.admin(0).await, leftover).await.expect("replicate by binlog position");
    cluster.follow(0, 1, true).await.expect("follow");
    let mut reader = cluster.admin(0).await;
    wait_for(&mut reader, "SELECT COUNT(*) FROM t", 201).await;
}

#[tokio::test]
async fn follow_is_refused_if_server_hangs_while_waiting_for_the_applier() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-stall", 2).await;
    cluster.enable_semi_sync().await;
    let (mut app, mut locker) = (cluster.client(0).await, cluster.admin(1).await);
    insert(&mut app, 1).await.expect("write");
    wait_for(&mut locker, "SELECT COUNT(*) FROM t", 1).await;
    run(&mut locker, "LOCK TABLES t READ").await.expect("block the applier");
    insert(&mut app, 2).await.expect("write");
    let stall = async {
        let waits = "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'SELECT MASTER_GTID_WAIT%'";
        wait_for(&mut locker, waits, 1).await;
        cluster.members[1].host.suspend();
    };
    let upstream = cluster.upstream(0, false);
    let (followed, ()) = tokio::join!(cluster.engine(1).follow(&upstream, 10 * SECOND), stall);
    cluster.members[1].host.kill9();
    let error = followed.expect_err("the server is stopped");
    assert!(error.fault == Fault::Refused && error.detail.contains("no answer in time"), "{error}");
}

#[tokio::test]
async fn diverged_former_primary_is_recloned_and_can_be_promoted() {
    let cluster = Cluster::serving(&SPLIT_DIRS, "mariadb-errant", 3).await;
    cluster.enable_semi_sync().await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    for index in [1, 2] {
        // One acknowledgement completes the write, so wait until both replicas have the row.
        wait_for(&mut cluster.admin(index).await, "SELECT COUNT(*) FROM t", 1).await;
        cluster.timed_freeze_receiver(index).await;
    }
    assert!(insert_blocks(&mut app, 2).await, "no replica is left to acknowledge");
    cluster.wait_blocked_commit(0).await;
    cluster.members[0].host.kill9();
    cluster.engine(1).promote(&cluster.sync_rule(1), TIMEOUT).await.expect("promote m2");
    cluster.follow(2, 1, true).await.expect("m3 follows m2");
    let mut app = cluster.client(1).await;
    insert(&mut app, 3).await.expect("write");

    cluster.start(0).await;
    let error = cluster.follow(0, 1, true).await.expect_err("diverged histories");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
    // A slow source reports the divergence only after `follow` has returned.
    if let Err(error) = cluster.engine(0).follow(&cluster.upstream(1, true), TIMEOUT).await {
        assert_eq!(error.fault, Fault::Diverged, "the source reports the divergence: {error}");
    }
    cluster.wait_receiver(0, |receiver| receiver.is_some_and(|receiver| receiver.diverged && !receiver.connected)).await;

    cluster.members[0].host.kill9();
    cluster.reclone(0, 2).await;
    assert!(cluster.position(2).await.contains(&cluster.position(0).await), "the donor contains the clone's position");
    cluster.follow(0, 1, true).await.expect("follow");
    insert(&mut app, 4).await.expect("write");
    let written = cluster.position(1).await;
    cluster.wait_position(0, &written).await;
    let ((cloned, _), (third, _)) = (cluster.timed_freeze_receiver(0).await, cluster.timed_freeze_receiver(2).await);
    assert!(cloned.position.contains(&third.position), "{cloned:?} {third:?}");
    assert!(cloned.position.contains(&written), "the clone has the whole history: {cloned:?}, {written}");
    cluster.members[1].host.kill9();
    cluster.engine(0).promote(&cluster.sync_rule(0), TIMEOUT).await.expect("promote the clone");
    cluster.follow(2, 0, true).await.expect("m3 follows the clone");
    let mut app = cluster.client(0).await;
    insert(&mut app, 5).await.expect("write");
    assert_eq!(query_int(&mut app, "SELECT SUM(id) FROM t").await, 1 + 3 + 4 + 5);
}

#[tokio::test]
async fn promoted_clone_that_never_replicated_continues_the_gtid_sequence() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-copy", 1).await;
    let mut app = cluster.client(0).await;
    for id in 1..=5 {
        insert(&mut app, id).await.expect("write");
    }
    let mut spare = Cluster::empty(&MARIADB, "mariadb-copy2", 2);
    let mut cluster = cluster;
    cluster.members.push(spare.members.pop().expect("m2"));
    cluster.reclone(1, 0).await;
    let position = cluster.position(0).await;
    assert_eq!(cluster.position(1).await, position);
    cluster.members[1].host.kill9();
    cluster.start(1).await;
    assert_eq!(cluster.position(1).await, position, "the position survives a restart");
    cluster.members[0].host.kill9();
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    insert(&mut cluster.client(1).await, 6).await.expect("write");
    let after = cluster.position(1).await;
    assert!(after.contains(&position) && after.amount() == position.amount() + 1, "{position} then {after}");
    cluster.start(0).await;
    cluster.follow(0, 1, true).await.expect("the donor follows its clone");
    wait_for(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM t", 6).await;
}

#[tokio::test]
async fn replica_follows_a_promoted_clone_of_a_cluster_that_had_two_primaries() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-origins", 2).await;
    insert(&mut cluster.client(0).await, 1).await.expect("write");
    cluster.wait_position(1, &cluster.position(0).await).await;
    cluster.members[0].host.kill9();
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    insert(&mut cluster.client(1).await, 2).await.expect("write");
    cluster.reclone(0, 1).await;
    cluster.follow(0, 1, true).await.expect("follow");
    cluster.members[1].host.kill9();
    cluster.engine(0).promote(&SyncRule::none(), TIMEOUT).await.expect("promote the clone");
    insert(&mut cluster.client(0).await, 3).await.expect("write");
    cluster.start(1).await;
    cluster.follow(1, 0, true).await.expect("the donor follows its clone");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t", 3).await;
}

#[tokio::test]
async fn switchover_keeps_every_write_and_is_refused_by_a_table_lock() {
    support::switchover::check(&MARIADB, "mariadb-switchover").await;
}

#[tokio::test]
async fn fence_releases_no_waiting_commit_and_closes_all_sessions() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-fence", 2).await;
    cluster.enable_semi_sync().await;
    let primary = cluster.engine(0);
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let started = Instant::now();
    primary.soft_fence(TIMEOUT).await.expect("fence");
    println!("fence without waiting commits: {:.1?}", started.elapsed());
    assert!(insert(&mut app, 2).await.is_err(), "the fence closes existing sessions");
    let refused = cluster.try_client(0).await;
    let refused = match refused {
        Ok(mut client) => run(&mut client, "SELECT 1").await.is_err(),
        Err(_) => true,
    };
    assert!(refused, "the fence refuses new clients");
    assert_eq!(primary.probe_write(TIMEOUT).await.expect_err("read-only").fault, Fault::ReadOnly);
    primary.probe_connect(TIMEOUT).await.expect("the agent logs in");
    primary.promote(&cluster.sync_rule(0), TIMEOUT).await.expect("promote again");

    let mut app = cluster.client(0).await;
    cluster.timed_freeze_receiver(1).await;
    let mut waiting = cluster.client(0).await;
    let waiter = tokio::spawn(async move { insert(&mut waiting, 3).await });
    cluster.wait_blocked_commit(0).await;
    primary.probe_write(TIMEOUT).await.expect("a local write needs no acknowledgement");
    let started = Instant::now();
    let error = primary.soft_fence(2 * SECOND).await.expect_err("fence while a commit waits");
    println!("fence with a waiting commit: {error} after {:.1?}", started.elapsed());
    assert_in_time!(started.elapsed() < 10 * SECOND, "the deadline was exceeded: {:?}", started.elapsed());
    assert!(!error.fault.is_refusal(), "{error}");
    assert_eq!(query_int(&mut app, "SELECT COUNT(*) FROM t WHERE id = 3").await, 0, "the waiting commit is invisible");
    assert_eq!(
        query_int(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t WHERE id = 3").await,
        0,
        "a frozen replica receives nothing"
    );
    cluster.members[0].host.kill9();
    assert!(waiter.await.expect("the waiter").is_err(), "the waiting commit must not be acknowledged");
    cluster.members[1].host.kill9();
    cluster.start(1).await;
    let receiver = cluster.status(1).await.receiver.expect("a receiver");
    assert!(!receiver.connected, "a frozen replica receives nothing after a restart: {receiver:?}");
}

#[tokio::test]
async fn primary_reports_and_changes_which_replicas_acknowledge_commits() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-sync", 3).await;
    let primary = cluster.engine(0);
    let two_acks = SyncRule { required_acks: 2, ..cluster.sync_rule(0) };
    assert_eq!(
        primary.set_sync_rule(&two_acks, TIMEOUT).await.expect_err("MariaDB supports only one acknowledgement").fault,
        Fault::Refused
    );
    cluster.enable_semi_sync().await;
    cluster.wait_attached(0, &[(2, true), (3, true)]).await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");

    cluster.follow(2, 0, false).await.expect("m3 leaves the sync set");
    cluster.wait_attached(0, &[(2, true), (3, false)]).await;
    // Install a password policy that Regent's existing password violates. It must not lock a member out.
    run(&mut cluster.admin(0).await, "INSTALL SONAME 'simple_password_check'").await.expect("set a password policy");
    let started = Instant::now();
    primary.exclude_replica(MemberId(2), TIMEOUT).await.expect("exclude m2");
    println!("exclude: {:.1?}", started.elapsed());
    cluster.wait_attached(0, &[(3, false)]).await;
    assert!(insert_blocks(&mut app, 2).await, "a replica outside of the sync set acknowledges nothing");
    let mut admin = cluster.admin(0).await;
    let markers = "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'REPLACE INTO regent.marker%'";
    // Retry, because a slow connection may use up the timeout before `confirm_sync_rule` writes to `regent.marker`.
    until("a blocked marker write", async || {
        let error = primary.confirm_sync_rule(2 * SECOND).await.expect_err("no replica acknowledges");
        assert_eq!(error.fault, Fault::Timeout, "{error}");
        if query_int(&mut admin, markers).await == 0 { Err("none".to_owned()) } else { Ok(()) }
    })
    .await;
    let error = primary.confirm_sync_rule(2 * SECOND).await.expect_err("still no acknowledgement");
    assert_eq!(error.fault, Fault::Timeout, "{error}");
    assert_eq!(query_int(&mut admin, markers).await, 1, "retries share one waiting marker");

    primary.include_replica(MemberId(2), TIMEOUT).await.expect("include m2");
    let min_position = primary.confirm_sync_rule(TIMEOUT).await.expect("confirm the rule after m2 reconnects");
    assert!(cluster.position(1).await.contains(&min_position), "the replica has the acknowledged position");

    primary.exclude_replica(MemberId(2), TIMEOUT).await.expect("exclude m2");
    let mut waiting = cluster.client(0).await;
    let waiter = tokio::spawn(async move { insert(&mut waiting, 10).await });
    cluster.wait_blocked_commit(0).await;
    assert!(!waiter.is_finished());
    primary.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("switch to async");
    tokio::time::timeout(TIMEOUT, waiter)
        .await
        .in_time("released")
        .expect("the waiter")
        .expect("the rule change releases the commit");
    assert_eq!(primary.confirm_sync_rule(TIMEOUT).await.expect_err("no rule").fault, Fault::Refused);
    wait_for(&mut admin, "SELECT COUNT(*) FROM t WHERE id = 10", 1).await;
}

#[tokio::test]
async fn faults_are_classified_and_agent_connects_at_max_connections() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-faults", 2).await;
    let (primary, config) = (cluster.engine(0), &cluster.members[0].config);
    let clients = cluster.exhaust_connections(0).await;
    // Also take the extra connection that the server reserves for administrators.
    let _last = cluster.reserved_connection(0).await;
    assert_eq!(primary.probe_connect(TIMEOUT).await.expect_err("max_connections").fault, Fault::TooManyConnections);
    primary.status(TIMEOUT).await.expect("status by the extra port");
    primary.probe_write(TIMEOUT).await.expect("write by the extra port");
    drop(clients);

    let wrong = Mariadb::new(Config { admin_password: Secret::new("wrong"), ..config.clone() }).expect("an engine");
    assert_eq!(wrong.status(TIMEOUT).await.expect_err("a wrong password").fault, Fault::Denied);
    let unreachable = Mariadb::new(Config { admin_port: cluster.ports.unused(), ..config.clone() }).expect("an engine");
    assert_eq!(unreachable.status(TIMEOUT).await.expect_err("a closed port").fault, Fault::Unreachable);
    let conflicting = Config { server_settings: vec![("sync-binlog".into(), "0".into())], ..config.clone() };
    assert_eq!(Mariadb::new(conflicting).expect_err("a managed setting").fault, Fault::Refused);

    // A hung primary is reported as a timeout, and delays stopping a replica's receiver by at most the receiver's own timeout.
    cluster.members[0].host.suspend();
    let started = Instant::now();
    assert_eq!(primary.status(Duration::from_millis(300)).await.expect_err("hung").fault, Fault::Timeout);
    assert_eq!(primary.probe_connect(Duration::from_millis(300)).await.expect_err("hung").fault, Fault::Timeout);
    assert_in_time!(started.elapsed() < 10 * SECOND, "the deadline was exceeded: {:?}", started.elapsed());
    let (_, freeze) = cluster.timed_freeze_receiver(1).await;
    println!("freeze under a hung primary: {freeze:.1?}");
    assert_in_time!(freeze < 15 * SECOND, "{freeze:?}");
    cluster.members[0].host.resume();
    primary.status(TIMEOUT).await.expect("status again");
}

#[tokio::test]
async fn init_scripts_and_root_account_work_as_in_the_official_image() {
    support::scripts::check_mysql_family(&MARIADB, "mariadb-scripts").await;
}

#[tokio::test]
async fn backup_and_reader_locks_are_tolerated_and_scheduled_events_survive_failover() {
    support::routine::check_locks_and_events(&MARIADB, "mariadb-routine").await;
}

/// MariaDB's receiver drops events with its own server ID. Without a reclone, the server would permanently lack its own
/// acknowledged writes.
#[tokio::test]
async fn member_restored_from_an_old_snapshot_is_recloned() {
    let (cluster, followed) = support::routine::follow_from_old_snapshot(&MARIADB, "mariadb-old-disk").await;
    let error = followed.expect_err("follow while lacking its own writes");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
    cluster.members[0].host.kill9();
    cluster.reclone(0, 1).await;
    cluster.follow(0, 1, true).await.expect("follow");
    wait_for(&mut cluster.admin(0).await, "SELECT SUM(id) FROM app_db.t", 3).await;
}

/// CHANGE MASTER, START SLAVE and RESET SLAVE remove the relay logs one by one. This simulates a kill just after the applier's
/// current relay log was removed.
#[tokio::test]
async fn replica_killed_while_purging_relay_logs_starts_and_follows() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-removal", 2).await;
    cluster.enable_semi_sync().await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let replica = &cluster.members[1];
    run(&mut cluster.admin(1).await, "FLUSH RELAY LOGS").await.expect("begin a second relay log");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t", 1).await;
    replica.host.kill9();
    let data = replica.host.real_path(&replica.host.data_dir());
    let read = |name: &str| std::fs::read_to_string(data.join(name)).expect(name);
    let (index, info) = (read("relay.index"), read("relay-log.info"));
    let current = info.lines().nth(1).expect("the log that the applier reads");
    for log in index.lines() {
        std::fs::remove_file(data.join(log)).expect("remove a relay log");
        if log == current {
            break;
        }
    }

    cluster.start(1).await;
    cluster.follow(1, 0, true).await.expect("follow");
    insert(&mut app, 2).await.expect("an acknowledged write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t", 2).await;
}

#[tokio::test]
async fn stopped_applier_is_restarted_without_data_loss() {
    support::routine::check_stopped_applier(&MARIADB, "mariadb-stopped", "STOP SLAVE SQL_THREAD").await;
}

/// Crash recovery logs an interrupted DDL as a local transaction, with the sequence number of the next received transaction. That
/// transaction must not be skipped.
#[tokio::test]
async fn replica_with_a_local_write_skips_no_acknowledged_transaction() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-own-event", 2).await;
    cluster.enable_semi_sync().await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let mut locker = cluster.admin(1).await;
    wait_for(&mut locker, "SELECT COUNT(*) FROM t", 1).await;
    run(&mut locker, "LOCK TABLES t READ").await.expect("block the applier");
    insert(&mut app, 2).await.expect("an acknowledged write");
    run(&mut cluster.admin(1).await, "CREATE TABLE app_db.own (id INT)").await.expect("a local write");
    cluster.members[0].host.kill9();
    cluster.members[1].host.kill9();

    let replica = &cluster.members[1];
    replica.host.start(&*replica.engine).await;
    let error = replica.engine.recover(&replica.host, TIMEOUT).await.expect_err("recover when row 2 cannot be applied");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
}

#[tokio::test]
async fn no_write_commits_after_the_position_returned_by_demotion() {
    support::switchover::check_final_position(&MARIADB, "mariadb-final").await;
}

/// On the first read of a MEMORY table after a start, the server writes to its binlog that the table is empty, even when
/// read-only. On a replica, that would be an errant transaction.
#[tokio::test]
async fn reading_a_memory_table_after_restart_logs_nothing_on_a_replica() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-memory", 2).await;
    cluster.enable_semi_sync().await;
    let mut app = cluster.client(0).await;
    run(&mut app, "CREATE TABLE `a``b` (id INT) ENGINE=MEMORY; INSERT INTO `a``b` VALUES (1)")
        .await
        .expect("create a MEMORY table");
    insert(&mut app, 1).await.expect("write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t", 1).await;
    cluster.members[1].host.kill9();
    cluster.start(1).await;
    cluster.follow(1, 0, true).await.expect("follow");
    let mut reader = cluster.admin(1).await;
    assert_eq!(query_int(&mut reader, "SELECT COUNT(*) FROM `a``b`").await, 0);
    insert(&mut app, 2).await.expect("write");
    wait_for(&mut reader, "SELECT COUNT(*) FROM t", 2).await;
}

#[tokio::test]
async fn replica_reconnects_at_max_connections() {
    support::connection_slots::check(&MARIADB, "mariadb-slots").await;
}

#[tokio::test]
async fn commit_throttle_delays_commits_and_restores_user_settings() {
    support::throttle::check(&MARIADB, "mariadb-throttle").await;
}

const WITH_PASSWORD_POLICY: ServerSpec =
    ServerSpec { server_settings: &[("plugin_load_add", "simple_password_check")], ..MARIADB };

#[tokio::test]
async fn unarchived_binlogs_are_retained_past_expiry() {
    support::binlog_retention::check(&WITH_PASSWORD_POLICY, "mariadb-retention").await;
}

#[tokio::test]
async fn accounts_have_separate_privileges_and_old_password_works_until_expiry() {
    support::user_accounts::check(&MARIADB, "mariadb-accounts").await;
}

#[tokio::test]
async fn rotation_replays_from_a_replica_that_has_accounts_of_its_own() {
    let cluster = Cluster::serving(&WITH_PASSWORD_POLICY, "mariadb-rotation", 3).await;
    let mut successor = cluster.admin(1).await;
    let local = "SET sql_log_bin = 0; CREATE USER regent_check@'127.0.0.1' IDENTIFIED BY 'Old-passw0rd'";
    run(&mut successor, local).await.expect("an account that only m2 has");
    cluster.wait_promotable(2).await;
    let passwords = [MARIADB.admin_password, MARIADB.replication_password];
    cluster.engine(0).password_rotation().change_passwords(passwords, TIMEOUT).await.expect("rotate");
    let hashes = "SELECT COUNT(DISTINCT authentication_string) FROM mysql.user WHERE User IN ('regent', 'regent_check')";
    wait_for(&mut successor, hashes, 1).await;
    assert_eq!(query_int(&mut cluster.admin(0).await, "SELECT @@strict_password_validation").await, 1);
    cluster.wait_promotable(1).await;
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    insert(&mut cluster.client(1).await, 1).await.expect("write");
    cluster.follow(2, 1, false).await.expect("follow m2");
    wait_for(&mut cluster.admin(2).await, "SELECT COUNT(*) FROM t", 1).await;
}

#[tokio::test]
async fn lost_passwords_are_reset_and_servers_resume() {
    support::password_reset::check(&WITH_PASSWORD_POLICY, "mariadb-reset-login").await;
}

const USER_SETTINGS: ServerSpec = ServerSpec { server_settings: &support::user_settings::SESSION_DEFAULTS, ..MARIADB };

#[tokio::test]
async fn user_settings_and_policies_do_not_affect_agent_sessions_or_accounts() {
    let policy =
        "INSTALL SONAME 'simple_password_check'; SET GLOBAL default_password_lifetime = 1, GLOBAL max_statement_time = 5";
    support::user_settings::check(&USER_SETTINGS, "mariadb-settings", policy, ["DO 0", "DO 0"]).await;
}

const WITH_EVENT_SCHEDULER: ServerSpec = ServerSpec { server_settings: &[("event-scheduler", "ON")], ..MARIADB };

#[tokio::test]
async fn writes_that_bypass_read_only_are_not_acknowledged_during_switchover() {
    support::user_settings::check_read_only_bypass(&WITH_EVENT_SCHEDULER, "mariadb-bypass").await;
}

#[tokio::test]
async fn consistency_check_finds_differences_without_false_alarms() {
    support::consistency::check(&MARIADB, "mariadb-consistency", ["DO 0", "DO 0"]).await;
}

#[tokio::test]
async fn replication_is_encrypted_and_rejects_an_impostor_primary() {
    support::tls::check_replication_tls(&MARIADB, "mariadb-tls").await;
}

#[tokio::test]
async fn deprecated_partial_restore_api_still_copies_a_table() {
    support::released::check_mysql_family(&MARIADB, Mariadb::new, "mariadb-released").await;
}
#[tokio::test]
async fn interrupted_rotation_leaves_strict_password_validation_on() {
    let cluster = Cluster::serving(&WITH_PASSWORD_POLICY, "mariadb-interrupted-rotation", 2).await;
    let mut admin = cluster.admin(0).await;
    run(&mut admin, "LOCK TABLES mysql.global_priv READ").await.expect("block ALTER USER");
    let passwords = [MARIADB.admin_password, MARIADB.replication_password];
    let rotation = cluster.engine(0).password_rotation().change_passwords(passwords, TIMEOUT);
    let kill = async {
        let (mut killer, waiting) = (cluster.admin(0).await, "FROM information_schema.PROCESSLIST WHERE INFO LIKE 'ALTER USER%'");
        wait_for(&mut killer, &format!("SELECT COUNT(*) {waiting}"), 1).await;
        let id = query_int(&mut killer, &format!("SELECT ID {waiting}")).await;
        run(&mut killer, &format!("KILL {id}")).await.expect("kill the rotation");
    };
    let (result, ()) = tokio::join!(rotation, kill);
    assert!(result.is_err());
    assert_eq!(query_int(&mut admin, "SELECT @@strict_password_validation").await, 1);
}

#[tokio::test]
async fn fence_closes_an_account_that_is_named_like_a_member() {
    support::lookalike_account::check(&MARIADB, "mariadb-lookalike").await;
}

#[tokio::test]
async fn replica_ends_its_leftover_dump_thread_before_it_reconnects() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-leftover", 3).await;
    cluster.enable_semi_sync().await;
    cluster.freeze_receiver(1, None).await;
    let (mut admin, threads) = (cluster.admin(0).await, "FROM information_schema.processlist WHERE command = 'Binlog Dump'");
    let count = format!("SELECT COUNT(*) {threads} AND user = 'regent_m2'");
    wait_for(&mut admin, &count, 0).await;
    // A connection of m3 under m2's account stands for the one that a network stall leaves behind.
    run(&mut cluster.admin(2).await, "STOP SLAVE; CHANGE MASTER TO MASTER_USER = 'regent_m2'; START SLAVE")
        .await
        .expect("connect");
    wait_for(&mut admin, &count, 1).await;
    let leftover = query_int(&mut admin, &format!("SELECT CAST(id AS SIGNED) {threads} AND user = 'regent_m2'")).await;
    cluster.follow(1, 0, true).await.expect("follow");
    wait_for(&mut admin, &format!("SELECT COUNT(*) {threads} AND id = {leftover}"), 0).await;
}
