//! MariaDB, real servers: every promise of the engine, kept or refused.

#![allow(clippy::disallowed_methods)]

#[path = "mariadb/encrypted.rs"]
mod encrypted;
#[path = "mariadb/proxied.rs"]
mod proxied;
#[path = "mariadb/replaced.rs"]
mod replaced;
#[path = "mariadb/sited.rs"]
mod sited;
#[path = "support/machine.rs"]
mod support;

use std::sync::Arc;
use std::time::{Duration, Instant};

use regent_core::{EngineKind, MemberId};
use regent_engine::{Config, Engine as _, Fault, Mariadb, Secret, SyncRule, Upstream};
use regent_testkit::{InTime as _, assert_in_time};
use sqlx::mysql::MySqlSslMode;
use support::cluster::{Cluster, Recipe};
use support::sql::{becomes, hangs, ids, insert, number, run};
use support::wait::{LONG, until};

const SECOND: Duration = Duration::from_secs(1);

const MARIADB: Recipe = Recipe {
    kind: EngineKind::Mariadb,
    engine: |config| Ok(Arc::new(Mariadb::new(config)?)),
    admin_password: r#"it's a \ "secret"#,
    replication_password: "replicate",
    ssl: MySqlSslMode::Disabled,
    server_settings: &[("max_connections", "12"), ("innodb_log_file_size", "16M")],
    compares: true,
};

/// Files on volumes of their own.
const ELSEWHERE: Recipe = Recipe {
    server_settings: &[
        ("innodb_log_group_home_dir", "{elsewhere}/redo"),
        ("innodb_undo_directory", "{elsewhere}/undo"),
        ("innodb-data-home-dir", "{elsewhere}/system"),
        ("aria_log_dir_path", "{elsewhere}/aria"),
    ],
    ..MARIADB
};

#[tokio::test]
async fn nothing_acknowledged_is_lost_when_the_primary_is_killed_under_writes() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-failover", 3).await;
    cluster.semi_sync().await;
    let writers = cluster.writers(0, 4);
    writers.progress(200).await;
    cluster.members[0].host.kill9();
    let acknowledged = writers.ended().await;

    let ((second, freeze2), (third, freeze3)) = tokio::join!(cluster.timed_freeze(1), cluster.timed_freeze(2));
    let (best, other) = if second.position.contains(&third.position) { (1, 2) } else { (2, 1) };
    let (chosen, rest) = if best == 1 { (&second, &third) } else { (&third, &second) };
    assert!(chosen.position.contains(&rest.position), "{chosen:?} {rest:?}");
    cluster.fit(best).await;

    let begun = Instant::now();
    let upstream = Upstream { primary_position: Some(chosen.position.clone()), ..cluster.upstream(best, true) };
    let rule = cluster.rule(best);
    let follow = async {
        let begun = Instant::now();
        cluster.engine(other).follow(&upstream, LONG).await.expect("follow the new primary");
        begun.elapsed()
    };
    let promote = async {
        let begun = Instant::now();
        cluster.engine(best).promote(&rule, LONG).await.expect("promote");
        begun.elapsed()
    };
    let (promote, follow) = tokio::join!(promote, follow);
    let mut app = cluster.client(best).await;
    insert(&mut app, 1).await.expect("a write on the new primary");
    println!(
        "{} acknowledged; freeze {freeze2:.1?} and {freeze3:.1?}, promote {promote:.1?}, follow {follow:.1?}, \
         first acknowledged write {:.1?} after the decision",
        acknowledged.len(),
        begun.elapsed()
    );
    let ids = ids(&mut app).await;
    let lost: Vec<&u64> = acknowledged.iter().filter(|id| !ids.contains(id)).collect();
    assert!(lost.is_empty(), "lost {lost:?}");

    cluster.rejoin(0, best).await;
    let others: Vec<(u64, bool)> = (1..=3).filter(|id| *id != best as u64 + 1).map(|id| (id, true)).collect();
    cluster.attached(best, &others).await;
    // The channel of its life as a replica is gone by now.
    cluster.receiver(best, |receiver| receiver.is_none()).await;
}

#[tokio::test]
async fn acknowledged_rows_that_were_not_applied_survive_the_crash_of_the_replica_and_the_loss_of_the_primary() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-relay", 2).await;
    cluster.semi_sync().await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let mut holder = cluster.admin(1).await;
    becomes(&mut holder, "SELECT COUNT(*) FROM t", 1).await;
    run(&mut holder, "LOCK TABLES t READ").await.expect("hold the applier up");
    for id in 2..=200 {
        insert(&mut app, id).await.expect("an acknowledged write");
    }
    run(&mut app, "CREATE TABLE other (id INT PRIMARY KEY)").await.expect("an acknowledged DDL");
    run(&mut app, "INSERT INTO other VALUES (1)").await.expect("an acknowledged write");
    assert_eq!(number(&mut holder, "SELECT COUNT(*) FROM t").await, 1);
    let everything = cluster.position(0).await;
    cluster.members[0].host.kill9();
    cluster.members[1].host.kill9();

    let replica = &cluster.members[1];
    support::tear_last_relay_log(&replica.host.outside(&replica.host.data_dir()));
    replica.host.start(&*replica.engine).await;
    // A crash in the middle of the replay changes nothing.
    let _ = replica.engine.recover(&replica.host, Duration::from_millis(25)).await;
    match replica.engine.freeze(&replica.host, None, Duration::from_millis(50)).await {
        Ok(held) => assert_eq!(held.position, everything, "it answers with all that it acknowledged, or not at all"),
        Err(error) => assert_ne!(error.fault, Fault::Diverged, "{error}"),
    }
    replica.host.kill9();
    cluster.start(1).await;
    let held = cluster.freeze(1, None).await;
    assert_eq!(held.position, everything, "it holds what it acknowledged");
    cluster.engine(1).promote(&SyncRule::none(), LONG).await.expect("promote");
    let mut app = cluster.client(1).await;
    assert_eq!(number(&mut app, "SELECT COUNT(*) FROM t").await, 200);
    assert_eq!(number(&mut app, "SELECT COUNT(*) FROM other").await, 1);
    insert(&mut app, 201).await.expect("write on the new primary");

    // All that the old primary holds was acknowledged: it follows, even with what a replay left that was never followed up.
    cluster.start(0).await;
    let replayed = "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_USE_GTID=no";
    run(&mut cluster.admin(0).await, replayed).await.expect("a stream by files");
    cluster.follow(0, 1, true).await.expect("follow");
    let mut reader = cluster.admin(0).await;
    becomes(&mut reader, "SELECT COUNT(*) FROM t", 201).await;
}

#[tokio::test]
async fn a_stall_during_the_wait_for_the_applier_is_no_unknown_outcome() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-stall", 2).await;
    cluster.semi_sync().await;
    let (mut app, mut holder) = (cluster.client(0).await, cluster.admin(1).await);
    insert(&mut app, 1).await.expect("write");
    becomes(&mut holder, "SELECT COUNT(*) FROM t", 1).await;
    run(&mut holder, "LOCK TABLES t READ").await.expect("hold the applier up");
    insert(&mut app, 2).await.expect("write");
    let stall = async {
        let waits = "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'SELECT MASTER_GTID_WAIT%'";
        becomes(&mut holder, waits, 1).await;
        cluster.members[1].host.stand_still();
    };
    let upstream = cluster.upstream(0, false);
    let (followed, ()) = tokio::join!(cluster.engine(1).follow(&upstream, 10 * SECOND), stall);
    cluster.members[1].host.kill9();
    let error = followed.expect_err("the server is stopped");
    assert!(error.fault == Fault::Refused && error.detail.contains("no answer in time"), "{error}");
}

#[tokio::test]
async fn a_former_primary_with_unacknowledged_writes_is_copied_anew_and_can_be_promoted_again() {
    let cluster = Cluster::serving(&ELSEWHERE, "mariadb-errant", 3).await;
    cluster.semi_sync().await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    for index in [1, 2] {
        // One acknowledgement is enough for the write: the other replica may be behind still.
        becomes(&mut cluster.admin(index).await, "SELECT COUNT(*) FROM t", 1).await;
        cluster.timed_freeze(index).await;
    }
    assert!(hangs(&mut app, 2).await, "nobody is left to acknowledge");
    cluster.commit_waits(0).await;
    cluster.members[0].host.kill9();
    cluster.engine(1).promote(&cluster.rule(1), LONG).await.expect("promote m2");
    cluster.follow(2, 1, true).await.expect("m3 follows m2");
    let mut app = cluster.client(1).await;
    insert(&mut app, 3).await.expect("write");

    cluster.start(0).await;
    let error = cluster.follow(0, 1, true).await.expect_err("parted histories, compared");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
    // A slow source says so after the order has returned.
    if let Err(error) = cluster.engine(0).follow(&cluster.upstream(1, true), LONG).await {
        assert_eq!(error.fault, Fault::Diverged, "parted, by the source: {error}");
    }
    cluster.receiver(0, |receiver| receiver.is_some_and(|receiver| receiver.diverged && !receiver.connected)).await;

    cluster.members[0].host.kill9();
    cluster.copy_member(0, 2).await;
    assert!(cluster.position(2).await.contains(&cluster.position(0).await), "the copy knows what it holds");
    cluster.follow(0, 1, true).await.expect("follow");
    insert(&mut app, 4).await.expect("write");
    let all = cluster.position(1).await;
    cluster.holds(0, &all).await;
    let ((copy, _), (third, _)) = (cluster.timed_freeze(0).await, cluster.timed_freeze(2).await);
    assert!(copy.position.contains(&third.position), "{copy:?} {third:?}");
    assert!(copy.position.contains(&all), "the copy holds the whole history: {copy:?}, {all}");
    cluster.members[1].host.kill9();
    cluster.engine(0).promote(&cluster.rule(0), LONG).await.expect("promote the copy");
    cluster.follow(2, 0, true).await.expect("m3 follows the copy");
    let mut app = cluster.client(0).await;
    insert(&mut app, 5).await.expect("write");
    assert_eq!(number(&mut app, "SELECT SUM(id) FROM t").await, 1 + 3 + 4 + 5);
}

#[tokio::test]
async fn a_copy_that_never_followed_can_be_promoted_and_continues_the_numbers() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-copy", 1).await;
    let mut app = cluster.client(0).await;
    for id in 1..=5 {
        insert(&mut app, id).await.expect("write");
    }
    let mut two = Cluster::empty(&MARIADB, "mariadb-copy2", 2);
    let mut cluster = cluster;
    cluster.members.push(two.members.pop().expect("m2"));
    cluster.copy_member(1, 0).await;
    let position = cluster.position(0).await;
    assert_eq!(cluster.position(1).await, position);
    cluster.members[1].host.kill9();
    cluster.start(1).await;
    assert_eq!(cluster.position(1).await, position, "a restart forgets nothing");
    cluster.members[0].host.kill9();
    cluster.engine(1).promote(&SyncRule::none(), LONG).await.expect("promote");
    insert(&mut cluster.client(1).await, 6).await.expect("write");
    let after = cluster.position(1).await;
    assert!(after.contains(&position) && after.amount() == position.amount() + 1, "{position} then {after}");
    cluster.start(0).await;
    cluster.follow(0, 1, true).await.expect("the donor follows its copy");
    becomes(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM t", 6).await;
}

#[tokio::test]
async fn a_switchover_moves_every_write_and_a_held_lock_makes_it_refuse() {
    support::switchover::there(&MARIADB, "mariadb-switchover").await;
}

#[tokio::test]
async fn a_fence_releases_no_waiting_commit_and_ends_every_client() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-fence", 2).await;
    cluster.semi_sync().await;
    let primary = cluster.engine(0);
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let begun = Instant::now();
    primary.soft_fence(LONG).await.expect("fence");
    println!("fence without waiting commits: {:.1?}", begun.elapsed());
    assert!(insert(&mut app, 2).await.is_err(), "its session has ended");
    let refused = cluster.try_client(0).await;
    let refused = match refused {
        Ok(mut client) => run(&mut client, "SELECT 1").await.is_err(),
        Err(_) => true,
    };
    assert!(refused, "new clients are kept out");
    assert_eq!(primary.probe_write(LONG).await.expect_err("read-only").fault, Fault::ReadOnly);
    primary.probe_connect(LONG).await.expect("the agent's account is let in");
    primary.promote(&cluster.rule(0), LONG).await.expect("promote again");

    let mut app = cluster.client(0).await;
    cluster.timed_freeze(1).await;
    let mut waiting = cluster.client(0).await;
    let waiter = tokio::spawn(async move { insert(&mut waiting, 3).await });
    cluster.commit_waits(0).await;
    primary.probe_write(LONG).await.expect("a local write waits for nobody");
    let begun = Instant::now();
    let error = primary.soft_fence(2 * SECOND).await.expect_err("a commit waits");
    println!("fence with a waiting commit: {error} after {:.1?}", begun.elapsed());
    assert_in_time!(begun.elapsed() < 10 * SECOND, "the deadline was not kept: {:?}", begun.elapsed());
    assert!(!error.fault.is_refusal(), "{error}");
    assert_eq!(number(&mut app, "SELECT COUNT(*) FROM t WHERE id = 3").await, 0, "nobody sees it");
    assert_eq!(
        number(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t WHERE id = 3").await,
        0,
        "a frozen replica receives nothing"
    );
    cluster.members[0].host.kill9();
    assert!(waiter.await.expect("the waiter").is_err(), "it was never acknowledged");
    cluster.members[1].host.kill9();
    cluster.start(1).await;
    let receiver = cluster.status(1).await.receiver.expect("a channel");
    assert!(!receiver.connected, "a frozen replica receives nothing after a restart: {receiver:?}");
}

#[tokio::test]
async fn the_sync_set_is_what_the_primary_sees_and_changes() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-sync", 3).await;
    let primary = cluster.engine(0);
    let two = SyncRule { required_acks: 2, ..cluster.rule(0) };
    assert_eq!(primary.set_rule(&two, LONG).await.expect_err("MariaDB knows one").fault, Fault::Refused);
    cluster.semi_sync().await;
    cluster.attached(0, &[(2, true), (3, true)]).await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");

    cluster.follow(2, 0, false).await.expect("m3 leaves the sync set");
    cluster.attached(0, &[(2, true), (3, false)]).await;
    // A policy that came later, and that our password does not meet, keeps nobody out.
    run(&mut cluster.admin(0).await, "INSTALL SONAME 'simple_password_check'").await.expect("a policy");
    let begun = Instant::now();
    primary.exclude(MemberId(2), LONG).await.expect("exclude m2");
    println!("exclude: {:.1?}", begun.elapsed());
    cluster.attached(0, &[(3, false)]).await;
    assert!(hangs(&mut app, 2).await, "a replica outside of the sync set acknowledges nothing");
    let mut admin = cluster.admin(0).await;
    let markers = "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'REPLACE INTO regent.marker%'";
    // A slow connection may use up the time of a try.
    until("a marker that waits", async || {
        let late = primary.confirm_rule(2 * SECOND).await.expect_err("nobody acknowledges");
        assert_eq!(late.fault, Fault::Timeout, "{late}");
        if number(&mut admin, markers).await == 0 { Err("none".to_owned()) } else { Ok(()) }
    })
    .await;
    let late = primary.confirm_rule(2 * SECOND).await.expect_err("still nobody");
    assert_eq!(late.fault, Fault::Timeout, "{late}");
    assert_eq!(number(&mut admin, markers).await, 1, "one marker waits, not one a try");

    primary.include(MemberId(2), LONG).await.expect("include m2");
    let floor = primary.confirm_rule(LONG).await.expect("m2 is back");
    assert!(cluster.position(1).await.contains(&floor), "an acknowledged position is held");

    primary.exclude(MemberId(2), LONG).await.expect("exclude m2");
    let mut waiting = cluster.client(0).await;
    let waiter = tokio::spawn(async move { insert(&mut waiting, 10).await });
    cluster.commit_waits(0).await;
    assert!(!waiter.is_finished());
    primary.set_rule(&SyncRule::none(), LONG).await.expect("release");
    tokio::time::timeout(LONG, waiter).await.in_time("released").expect("the waiter").expect("released by the rule");
    assert_eq!(primary.confirm_rule(LONG).await.expect_err("no rule").fault, Fault::Refused);
    becomes(&mut admin, "SELECT COUNT(*) FROM t WHERE id = 10", 1).await;
}

#[tokio::test]
async fn faults_are_told_apart_and_the_agent_gets_in_when_clients_are_exhausted() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-faults", 2).await;
    let (primary, config) = (cluster.engine(0), &cluster.members[0].config);
    let clients = cluster.all_connections(0).await;
    // One slot beyond the limit is for administrators.
    let _last = cluster.reserved_connection(0).await;
    assert_eq!(primary.probe_connect(LONG).await.expect_err("full").fault, Fault::TooManyConnections);
    primary.status(LONG).await.expect("status by the extra port");
    primary.probe_write(LONG).await.expect("write by the extra port");
    drop(clients);

    let wrong = Mariadb::new(Config { admin_password: Secret::new("wrong"), ..config.clone() }).expect("an engine");
    assert_eq!(wrong.status(LONG).await.expect_err("a wrong password").fault, Fault::Denied);
    let nobody = Mariadb::new(Config { admin_port: cluster.ports.nobody(), ..config.clone() }).expect("an engine");
    assert_eq!(nobody.status(LONG).await.expect_err("nobody listens").fault, Fault::Unreachable);
    let owned = Config { server_settings: vec![("sync-binlog".into(), "0".into())], ..config.clone() };
    assert_eq!(Mariadb::new(owned).expect_err("an owned setting").fault, Fault::Refused);

    // A hung primary: told as such, and it delays a freeze by no more than the receiver's own limit.
    cluster.members[0].host.stand_still();
    let begun = Instant::now();
    assert_eq!(primary.status(Duration::from_millis(300)).await.expect_err("hung").fault, Fault::Timeout);
    assert_eq!(primary.probe_connect(Duration::from_millis(300)).await.expect_err("hung").fault, Fault::Timeout);
    assert_in_time!(begun.elapsed() < 10 * SECOND, "the deadline was not kept: {:?}", begun.elapsed());
    let (_, freeze) = cluster.timed_freeze(1).await;
    println!("freeze under a hung primary: {freeze:.1?}");
    assert_in_time!(freeze < 15 * SECOND, "{freeze:?}");
    cluster.members[0].host.go_on();
    primary.status(LONG).await.expect("status again");
}

#[tokio::test]
async fn the_users_scripts_and_superuser_of_the_first_start_are_those_of_the_image() {
    support::scripts::of_mysqls_family(&MARIADB, "mariadb-scripts").await;
}

#[tokio::test]
async fn everyday_locks_and_events_are_no_illness_and_outlive_a_change_of_primary() {
    support::everyday::work(&MARIADB, "mariadb-everyday").await;
}

/// A receiver of MariaDB drops what carries its own server's id: it would follow, and lack its own acknowledged writes for good.
#[tokio::test]
async fn an_old_disk_that_is_put_back_is_copied_anew() {
    let (cluster, followed) = support::everyday::older_disk(&MARIADB, "mariadb-old-disk").await;
    let error = followed.expect_err("it follows, and lacks its own writes");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
    cluster.members[0].host.kill9();
    cluster.copy_member(0, 1).await;
    cluster.follow(0, 1, true).await.expect("follow");
    becomes(&mut cluster.admin(0).await, "SELECT SUM(id) FROM app_db.t", 3).await;
}

/// CHANGE MASTER, START SLAVE and RESET SLAVE remove the relay logs one by one; here the server was killed after it had
/// removed the one that its applier read last.
#[tokio::test]
async fn a_replica_that_was_killed_while_it_removed_its_relay_logs_starts_and_follows() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-removal", 2).await;
    cluster.semi_sync().await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let replica = &cluster.members[1];
    run(&mut cluster.admin(1).await, "FLUSH RELAY LOGS").await.expect("begin a second relay log");
    becomes(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t", 1).await;
    replica.host.kill9();
    let data = replica.host.outside(&replica.host.data_dir());
    let read = |name: &str| std::fs::read_to_string(data.join(name)).expect(name);
    let (index, place) = (read("relay.index"), read("relay-log.info"));
    let reads = place.lines().nth(1).expect("the log that the applier reads");
    for log in index.lines() {
        std::fs::remove_file(data.join(log)).expect("remove a relay log");
        if log == reads {
            break;
        }
    }

    cluster.start(1).await;
    cluster.follow(1, 0, true).await.expect("follow");
    insert(&mut app, 2).await.expect("an acknowledged write");
    becomes(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t", 2).await;
}

#[tokio::test]
async fn an_applier_that_has_stopped_goes_on_and_loses_nothing() {
    support::everyday::stopped_applier(&MARIADB, "mariadb-stopped", "STOP SLAVE SQL_THREAD").await;
}

/// A start that ends a DDL which a crash cut off writes it to the binlog as its own, under the number of what was received next.
#[tokio::test]
async fn a_replica_that_wrote_by_itself_skips_nothing_that_it_acknowledged() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-own-event", 2).await;
    cluster.semi_sync().await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let mut holder = cluster.admin(1).await;
    becomes(&mut holder, "SELECT COUNT(*) FROM t", 1).await;
    run(&mut holder, "LOCK TABLES t READ").await.expect("hold the applier up");
    insert(&mut app, 2).await.expect("an acknowledged write");
    run(&mut cluster.admin(1).await, "CREATE TABLE app_db.own (id INT)").await.expect("an own write");
    cluster.members[0].host.kill9();
    cluster.members[1].host.kill9();

    let replica = &cluster.members[1];
    replica.host.start(&*replica.engine).await;
    let error = replica.engine.recover(&replica.host, LONG).await.expect_err("2 cannot be applied");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
}

#[tokio::test]
async fn nothing_is_written_after_the_position_of_a_demotion() {
    support::switchover::is_final(&MARIADB, "mariadb-final").await;
}

/// After a start the server logs that such a table is empty, even when it is read-only, as soon as somebody reads it.
#[tokio::test]
async fn reading_a_table_that_a_restart_has_emptied_writes_nothing_to_a_replicas_history() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-memory", 2).await;
    cluster.semi_sync().await;
    let mut app = cluster.client(0).await;
    run(&mut app, "CREATE TABLE `a``b` (id INT) ENGINE=MEMORY; INSERT INTO `a``b` VALUES (1)").await.expect("a table in memory");
    insert(&mut app, 1).await.expect("write");
    becomes(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM t", 1).await;
    cluster.members[1].host.kill9();
    cluster.start(1).await;
    cluster.follow(1, 0, true).await.expect("follow");
    let mut reader = cluster.admin(1).await;
    assert_eq!(number(&mut reader, "SELECT COUNT(*) FROM `a``b`").await, 0);
    insert(&mut app, 2).await.expect("write");
    becomes(&mut reader, "SELECT COUNT(*) FROM t", 2).await;
}

#[tokio::test]
async fn a_replica_gets_in_again_when_clients_have_taken_every_connection() {
    support::places::work(&MARIADB, "mariadb-places").await;
}

#[tokio::test]
async fn commits_wait_as_long_as_they_are_told_and_what_people_have_set_counts_afterwards() {
    support::brake::works(&MARIADB, "mariadb-brake").await;
}

/// With a policy for passwords.
const CHECKS: Recipe = Recipe { server_settings: &[("plugin_load_add", "simple_password_check")], ..MARIADB };

#[tokio::test]
async fn binary_logs_that_are_in_no_backup_outlive_their_time() {
    support::kept_log::work(&CHECKS, "mariadb-kept").await;
}

#[tokio::test]
async fn accounts_are_apart_and_who_has_the_old_password_gets_in_until_its_time_is_over() {
    support::people::work(&MARIADB, "maria-people").await;
}

#[tokio::test]
async fn servers_whose_passwords_are_lost_take_new_ones_and_serve() {
    support::renewed::work(&CHECKS, "mariadb-renewed").await;
}

/// All that a user may bring.
const HABITS: Recipe = Recipe { server_settings: &support::habits::SESSIONS, ..MARIADB };

#[tokio::test]
async fn settings_and_policies_of_the_users_reach_neither_our_sessions_nor_our_accounts() {
    let policy =
        "INSTALL SONAME 'simple_password_check'; SET GLOBAL default_password_lifetime = 1, GLOBAL max_statement_time = 5";
    support::habits::go_on(&HABITS, "mariadb-habits", policy, ["DO 0", "DO 0"]).await;
}

const EVENTS: Recipe = Recipe { server_settings: &[("event-scheduler", "ON")], ..MARIADB };

#[tokio::test]
async fn what_read_only_does_not_stop_is_not_acknowledged_between_two_primaries() {
    support::habits::beyond_read_only(&EVENTS, "mariadb-beyond").await;
}

#[tokio::test]
async fn rows_that_differ_from_the_primarys_are_found_and_writes_give_no_false_alarm() {
    support::compared::work(&MARIADB, "mariadb-compared", ["DO 0", "DO 0"]).await;
}

#[tokio::test]
async fn rows_are_read_by_nobody_on_the_way_and_who_merely_answers_at_a_primarys_address_learns_nothing() {
    support::wired::know_each_other(&MARIADB, "mariadb-wired").await;
}

#[tokio::test]
async fn the_released_interface_copies_a_table() {
    let cluster = Cluster::serving(&MARIADB, "mariadb-released", 1).await;
    insert(&mut cluster.client(0).await, 7).await.expect("write");
    support::released::copy_table(cluster.engine(0), &cluster.members[0].host, "app_db.t", async {}).await;
    becomes(&mut cluster.client(0).await, "SELECT COUNT(*) FROM copied.t WHERE id = 7", 1).await;
}
