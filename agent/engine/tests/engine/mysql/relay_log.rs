//! Transactions of a dead primary that were received partly, by only one replica, or not yet applied.

use regent_engine::{Demoted, Fault, FrozenState, SyncRule, Upstream};

use super::{MYSQL, SECOND};
use crate::support::cluster::Cluster;
use crate::support::sql::{insert, query_int, run, run_within, wait_for};
use crate::support::tear_last_relay_log;
use crate::support::wait::{BULK_TIMEOUT, TIMEOUT, until_within};

/// Kills the primary while it sends a 192 MB transaction, and stops the receivers of m2 and m3. Both have only part of the
/// transaction, unless `m2_has_all`.
async fn kill_mid_transaction(test: &str, m2_has_all: bool) -> (Cluster, [FrozenState; 2]) {
    for _ in 0..5 {
        let cluster = Cluster::serving(&MYSQL, test, 3).await;
        cluster.enable_semi_sync().await;
        // Disable compression, which would pack the transaction into one event.
        run(&mut cluster.admin(0).await, "SET GLOBAL binlog_transaction_compression = OFF").await.expect("set");
        let mut client = cluster.client(0).await;
        run(&mut client, "CREATE TABLE big (body LONGBLOB); INSERT INTO t (id) VALUES (1)").await.expect("create and write");
        let before = cluster.position(0).await;
        let commit = tokio::spawn(async move {
            let row = "SELECT REPEAT('x', 4000000)";
            run_within(BULK_TIMEOUT, &mut client, &format!("INSERT INTO big {}", [row; 48].join(" UNION ALL "))).await
        });
        let mut replicas = [cluster.admin(1).await, cluster.admin(2).await];
        // Wait until both replicas have started to receive and apply the transaction.
        let started = "SELECT COUNT(*) FROM performance_schema.replication_applier_status_by_coordinator c, \
             performance_schema.replication_connection_status s WHERE c.PROCESSING_TRANSACTION = s.QUEUEING_TRANSACTION \
             AND s.QUEUEING_TRANSACTION <> ''";
        until_within(BULK_TIMEOUT, "the transaction is under way", async || {
            let both = query_int(&mut replicas[0], started).await * query_int(&mut replicas[1], started).await > 0;
            if both || commit.is_finished() { Ok(()) } else { Err("not yet".to_owned()) }
        })
        .await;
        let committed = if m2_has_all {
            cluster.members[2].host.suspend();
            let committed = commit.await;
            cluster.members[0].host.kill9();
            cluster.members[2].host.resume();
            committed
        } else {
            cluster.members[0].host.kill9();
            commit.await
        };
        let frozen = [cluster.freeze_receiver(1, None).await, cluster.freeze_receiver(2, None).await];
        let complete = frozen.each_ref().map(|frozen| !before.contains(&frozen.position));
        if complete == [m2_has_all, false] {
            assert_eq!(committed.expect("the client's task").is_ok(), m2_has_all, "acknowledged without a replica");
            return (cluster, frozen);
        }
        println!("the fault came too late (complete: {complete:?}); retrying");
    }
    panic!("the fault came too late five times");
}

#[tokio::test]
async fn promotion_does_not_wait_for_a_partial_transaction() {
    let (cluster, [frozen, _]) = kill_mid_transaction("mysql-torn", false).await;
    // MySQL itself would wait a minute for the rest of the transaction, which would exceed this deadline.
    cluster.engine(1).promote(&SyncRule { required_acks: 0, ..cluster.sync_rule(1) }, TIMEOUT).await.expect("promote");
    let mut app = cluster.client(1).await;
    insert(&mut app, 2).await.expect("a write on the new primary");
    assert_eq!(query_int(&mut app, "SELECT COUNT(*) FROM big").await, 0, "the transaction is partly applied");
    assert!(cluster.position(1).await.contains(&frozen.position));
    // The other replica must not complete the partial transaction with later events.
    cluster.follow(2, 1, true).await.expect("follow");
    let mut third = cluster.admin(2).await;
    wait_for(&mut third, "SELECT COUNT(*) FROM app_db.t", 2).await;
    assert_eq!(
        query_int(&mut third, "SELECT COUNT(*) FROM app_db.big").await,
        0,
        "the transaction is partly applied on the other replica"
    );
    cluster.rejoin(0, 1).await;
    wait_for(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM app_db.t", 2).await;

    // The applier that the promotion interrupted can start again.
    let Demoted::Fenced(position) = cluster.engine(1).demote(TIMEOUT).await.expect("demote") else { panic!("not fenced") };
    cluster.freeze_receiver(0, Some(&position)).await;
    cluster.engine(0).promote(&SyncRule { required_acks: 0, ..cluster.sync_rule(0) }, TIMEOUT).await.expect("promote m1");
    cluster.follow(1, 0, true).await.expect("follow m1 again");
    insert(&mut cluster.client(0).await, 3).await.expect("write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.t", 3).await;
}

#[tokio::test]
async fn transaction_fully_received_by_one_replica_reaches_the_other_after_failover() {
    let (cluster, [first, second]) = kill_mid_transaction("mysql-half", true).await;
    assert!(first.position.contains(&second.position));
    let upstream = Upstream { primary_position: Some(first.position.clone()), ..cluster.upstream(1, true) };
    let (rule, follow) = (cluster.sync_rule(1), cluster.engine(2).follow(&upstream, TIMEOUT));
    let (promoted, followed) = tokio::join!(cluster.engine(1).promote(&rule, BULK_TIMEOUT), follow);
    promoted.expect("promote");
    followed.expect("follow");
    let written = run_within(BULK_TIMEOUT, &mut cluster.client(1).await, "INSERT INTO t (id) VALUES (2)").await;
    written.expect("a write on the new primary");
    let mut lagging = cluster.admin(2).await;
    wait_for(&mut lagging, "SELECT COUNT(*) FROM app_db.t", 2).await;
    assert_eq!(query_int(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.big").await, 48);
    assert_eq!(query_int(&mut lagging, "SELECT COUNT(*) FROM app_db.big").await, 48, "acknowledged rows are missing");
}

#[tokio::test]
async fn an_acknowledged_transaction_survives_unapplied_in_the_relay_log() {
    let cluster = Cluster::serving(&MYSQL, "mysql-relay", 3).await;
    cluster.enable_semi_sync().await;
    cluster.freeze_receiver(2, None).await;
    let mut admin = cluster.admin(1).await;
    run(&mut admin, "STOP REPLICA SQL_THREAD").await.expect("stop the applier");
    let mut app = cluster.client(0).await;
    for id in 1..=3 {
        insert(&mut app, id).await.expect("acknowledged by m2");
    }
    let written = cluster.position(0).await;
    cluster.members[0].host.kill9();
    cluster.members[1].host.kill9();
    // Simulate a crash while receiving a large transaction, after which servers before 8.4.2 would never resume applying the
    // relay log.
    tear_last_relay_log(&cluster.members[1].host.real_path(&cluster.members[1].host.data_dir()));
    cluster.start(1).await;

    let (frozen, _) = cluster.timed_freeze_receiver(1).await;
    assert!(frozen.position.contains(&written), "{} lacks some of {written}", frozen.position);
    let status = cluster.status(1).await;
    assert!(!status.receiver.expect("a receiver").connected, "a frozen replica received after its restart");
    cluster.wait_promotable(1).await;
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    assert_eq!(query_int(&mut cluster.client(1).await, "SELECT COUNT(*) FROM t").await, 3);

    // Changing the replication source also keeps received but unapplied transactions.
    cluster.follow(2, 1, true).await.expect("m3 follows m2");
    let mut locker = cluster.admin(2).await;
    wait_for(&mut locker, "SELECT COUNT(*) FROM app_db.t", 3).await;
    run(&mut locker, "LOCK TABLES app_db.t READ").await.expect("block the applier");
    insert(&mut cluster.client(1).await, 4).await.expect("write");
    let written = cluster.position(1).await;
    cluster.wait_position(2, &written).await;
    cluster.members[1].host.kill9();
    let moved = Upstream { port: cluster.ports.unused(), primary_position: Some(written.clone()), ..cluster.upstream(1, true) };
    cluster.engine(2).follow(&moved, TIMEOUT).await.expect("follow an unreachable source");
    assert!(cluster.position(2).await.contains(&written), "the change of source discarded received transactions");
    let refused = cluster.engine(2).promote(&SyncRule::none(), 3 * SECOND).await.expect_err("promote before all is applied");
    assert!(refused.fault.is_refusal() || refused.fault == Fault::Timeout, "{refused}");
    let status = cluster.status(2).await;
    assert!(!status.writable && !status.open, "{status:?}");
    run(&mut locker, "UNLOCK TABLES").await.expect("unblock the applier");
    cluster.engine(2).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    assert_eq!(query_int(&mut cluster.client(2).await, "SELECT COUNT(*) FROM t").await, 4);
}

#[tokio::test]
async fn a_replay_is_not_over_while_its_last_transaction_is_being_applied() {
    let cluster = Cluster::serving(&MYSQL, "mysql-last", 2).await;
    let (engine, host) = (cluster.engine(1), &cluster.members[1].host);
    let poll = async || {
        engine.temporary_server_ops().expect("temporary server operations").replay_progress(host, TIMEOUT).await.expect("poll")
    };
    let (mut locker, mut replica) = (cluster.admin(1).await, cluster.admin(1).await);
    let mut client = cluster.client(0).await;
    insert(&mut client, 1).await.expect("write");
    wait_for(&mut replica, "SELECT COUNT(*) FROM app_db.t", 1).await;
    run(&mut locker, "LOCK TABLES app_db.t READ").await.expect("lock");
    insert(&mut client, 2).await.expect("write");
    let states = "SELECT COUNT(*) FROM performance_schema.threads \
         WHERE PROCESSLIST_STATE LIKE '% has read all relay log%' OR PROCESSLIST_STATE = 'Waiting for table metadata lock'";
    wait_for(&mut replica, states, 2).await;
    let blocked = poll().await;
    assert!(!blocked.is_over);

    run(&mut locker, "UNLOCK TABLES").await.expect("unlock");
    until_within(TIMEOUT, "the replay has ended and reported progress", async || {
        let now = poll().await;
        if now.is_over && now.work > blocked.work { Ok(()) } else { Err(format!("{now:?}")) }
    })
    .await;
}
