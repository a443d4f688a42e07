//! Semi-synchronous replication: commits wait for replicas, and are released only on purpose.

use std::time::{Duration, Instant};

use regent_core::MemberId;
use regent_engine::{Fault, SyncRule};
use regent_testkit::InTime as _;

use super::{MYSQL, SECOND};
use crate::support::cluster::Cluster;
use crate::support::sql::{insert, insert_blocks, query_int, run, wait_for};
use crate::support::wait::TIMEOUT;

#[tokio::test]
async fn fence_closes_sessions_and_releases_no_waiting_commit() {
    let cluster = Cluster::serving(&MYSQL, "mysql-fence", 2).await;
    cluster.enable_semi_sync().await;
    let mut idle = cluster.client(0).await;
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    cluster.freeze_receiver(1, None).await;
    assert!(insert_blocks(&mut app, 2).await, "a commit that nobody acknowledged returned");
    cluster.wait_blocked_commit(0).await;
    let write = Instant::now();
    cluster.engine(0).probe_write(TIMEOUT).await.expect("a local write while commits wait");
    let write = write.elapsed();

    let started = Instant::now();
    let error = cluster.engine(0).soft_fence(TIMEOUT).await.expect_err("soft-fence while commits wait");
    assert_eq!(error.fault, Fault::Refused, "{error}");
    println!("local write {write:.1?}; fence with a waiting commit answered in {:.1?}", started.elapsed());
    assert!(insert(&mut idle, 3).await.is_err(), "a client wrote after the fence");
    assert!(cluster.try_client(0).await.is_err(), "a client connected after the fence");
    assert_eq!(query_int(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM t").await, 1, "the fence released a waiting commit");
    cluster.members[0].host.kill9();

    // Without waiting commits, `soft_fence` succeeds, so the server need not be killed.
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    insert(&mut cluster.client(1).await, 4).await.expect("write");
    let started = Instant::now();
    cluster.engine(1).soft_fence(TIMEOUT).await.expect("fence");
    println!("fence {:.1?}", started.elapsed());
    let status = cluster.status(1).await;
    assert!(!status.writable && !status.open, "{status:?}");
}

#[tokio::test]
async fn async_fallback_releases_commits_and_return_to_sync_needs_an_acknowledged_write() {
    let cluster = Cluster::serving(&MYSQL, "mysql-degrade", 2).await;
    let primary = cluster.engine(0);
    cluster.enable_semi_sync().await;
    cluster.freeze_receiver(1, None).await;
    let mut app = cluster.client(0).await;
    let waiting = tokio::spawn(async move { insert(&mut app, 1).await });
    let mut admin = cluster.admin(0).await;
    wait_for(
        &mut admin,
        "SELECT VARIABLE_VALUE FROM performance_schema.global_status \
         WHERE VARIABLE_NAME = 'Rpl_semi_sync_source_wait_sessions'",
        1,
    )
    .await;
    let error = primary.confirm_sync_rule(SECOND).await.expect_err("confirm the sync rule without a replica");
    assert_eq!(error.fault, Fault::Timeout, "{error}");
    let error = primary.confirm_sync_rule(4 * SECOND).await.expect_err("confirm the sync rule again without a replica");
    assert_eq!(error.fault, Fault::Timeout, "{error}");
    assert!(!waiting.is_finished());

    primary.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("switch to async");
    tokio::time::timeout(TIMEOUT, waiting).await.in_time("released").expect("task").expect("committed");

    cluster.follow(1, 0, true).await.expect("follow");
    primary.set_sync_rule(&cluster.sync_rule(0), TIMEOUT).await.expect("set the sync rule");
    let min_position = primary.confirm_sync_rule(TIMEOUT).await.expect("confirm");
    assert!(cluster.position(1).await.contains(&min_position), "the replica lacks the minimum position");
    // Turn the replica's acknowledgements off and on. Each change is in effect when `follow` returns.
    for acknowledges in [false, true] {
        cluster.follow(1, 0, acknowledges).await.expect("follow");
        let receiver = cluster.status(1).await.receiver.expect("a receiver");
        assert_eq!(receiver.acknowledges, acknowledges, "{receiver:?}");
        cluster.wait_attached(0, &[(2, acknowledges)]).await;
        let mut app = cluster.client(0).await;
        let timeout = if acknowledges { TIMEOUT } else { 3 * SECOND };
        let started = Instant::now();
        let written = tokio::time::timeout(timeout, insert(&mut app, 10 + u64::from(acknowledges))).await;
        assert_eq!(written.is_ok(), acknowledges);
        // The latency is only printed, because the server may take a second to notice a reconnected replica.
        println!("acknowledges: {acknowledges}, write {:.1?}", started.elapsed());
    }
}

#[tokio::test]
async fn an_excluded_member_cannot_acknowledge_until_it_is_included() {
    let cluster = Cluster::serving(&MYSQL, "mysql-exclude", 2).await;
    cluster.enable_semi_sync().await;
    let primary = cluster.engine(0);
    let before = cluster.position(0).await;
    primary.exclude_replica(MemberId(2), TIMEOUT).await.expect("exclude");
    primary.exclude_replica(MemberId(2), TIMEOUT).await.expect("exclude twice");
    primary.exclude_replica(MemberId(9), TIMEOUT).await.expect("exclude a member without an account");
    assert!(primary.connected_replicas(TIMEOUT).await.expect("list replicas").is_empty());
    assert!(insert_blocks(&mut cluster.client(0).await, 1).await, "an excluded member acknowledged");
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(primary.connected_replicas(TIMEOUT).await.expect("list replicas").is_empty(), "the excluded member reconnected");
    run(&mut cluster.admin(1).await, "STOP REPLICA IO_THREAD").await.expect("stop the receiver");
    let refusal = cluster.engine(1).follow(&cluster.upstream(0, true), TIMEOUT).await.expect_err("follow while excluded");
    assert_eq!(refusal.fault, Fault::Refused, "{refusal}");

    primary.include_replica(MemberId(3), TIMEOUT).await.expect("include a new member");
    // Install a password policy that Regent's existing password violates. It must not lock a member out.
    let policy = "SET sql_log_bin = 0; INSTALL COMPONENT 'file://component_validate_password'";
    run(&mut cluster.admin(0).await, policy).await.expect("set a password policy");
    primary.include_replica(MemberId(2), TIMEOUT).await.expect("include");
    cluster.follow(1, 0, true).await.expect("follow");
    insert(&mut cluster.client(0).await, 2).await.expect("acknowledged again");
    let mut admin = cluster.admin(0).await;
    wait_for(&mut admin, "SELECT COUNT(*) FROM app_db.t", 2).await;
    assert_eq!(before.missing_from(&cluster.position(0).await), Some(2), "account changes reached the binlog");
    // The new member's account was created outside the binlog, so the other server creates it on promotion.
    cluster.members[0].host.kill9();
    cluster.freeze_receiver(1, None).await;
    let rule = SyncRule { required_acks: 0, others: vec![MemberId(1), MemberId(3)] };
    cluster.engine(1).promote(&rule, TIMEOUT).await.expect("promote");
    let sql = "SELECT COUNT(*) FROM mysql.user WHERE user = 'regent_m3'";
    assert_eq!(query_int(&mut cluster.admin(1).await, sql).await, 1);
}
