//! Diverged histories: when transactions can be discarded, and when a reclone is needed.

use regent_core::{EngineKind, Position};
use regent_engine::{Fault, SyncRule, Upstream};

use super::MYSQL;
use crate::support::cluster::Cluster;
use crate::support::sql::{insert, run, wait_for};
use crate::support::wait::TIMEOUT;

#[tokio::test]
async fn former_primary_discards_unacknowledged_writes_and_follows_without_reclone() {
    let cluster = Cluster::serving(&MYSQL, "mysql-unacknowledged", 2).await;
    cluster.enable_semi_sync().await;
    insert(&mut cluster.client(0).await, 1).await.expect("an acknowledged write");
    cluster.freeze_receiver(1, None).await;
    for id in 2..5 {
        let mut app = cluster.client(0).await;
        tokio::spawn(async move { insert(&mut app, id).await });
    }
    cluster.wait_blocked_commit(0).await;
    cluster.members[0].host.kill9();
    cluster.wait_promotable(1).await;
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");

    let former = &cluster.members[0];
    former
        .engine
        .start_as_former_primary(&former.host, former.engine.start_request(), &cluster.position(1).await)
        .await
        .expect("start the server");
    former.host.wait_ready(&*former.engine).await;
    former.engine.recover(&former.host, TIMEOUT).await.expect("recover");
    cluster.follow(0, 1, true).await.expect("the former primary is not ahead of the new one");
    insert(&mut cluster.client(1).await, 9).await.expect("write");
    let mut reader = cluster.admin(0).await;
    wait_for(&mut reader, "SELECT COUNT(*) FROM app_db.t", 2).await;
    let data = former.host.real_path(&former.host.data_dir());
    assert!(data.join("unacknowledged.binlog").exists(), "the discarded transactions are saved");
}

#[tokio::test]
async fn errant_transaction_is_reported_as_divergence() {
    let cluster = Cluster::serving(&MYSQL, "mysql-errant", 2).await;
    cluster.freeze_receiver(1, None).await;
    let mut admin = cluster.admin(1).await;
    run(&mut admin, "SET GLOBAL super_read_only = OFF; CREATE TABLE app_db.errant (id INT); SET GLOBAL super_read_only = ON")
        .await
        .expect("an errant transaction");
    let error = cluster.follow(1, 0, true).await.expect_err("follow with an errant transaction");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
    // A stale primary position, which lacks transactions received since, is no sign of divergence.
    let stale = Upstream { primary_position: Some(Position::empty(EngineKind::Mysql)), ..cluster.upstream(0, true) };
    cluster.members[1].host.kill9();
    cluster.reclone(1, 0).await;
    cluster.engine(1).follow(&stale, TIMEOUT).await.expect("follow with a stale report");
    // The primary has purged binlogs that the replica needs.
    cluster.freeze_receiver(1, None).await;
    insert(&mut cluster.client(0).await, 1).await.expect("write");
    // Wait for the binlog dump thread to end, because a binlog that it has open is not purged.
    let mut admin = cluster.admin(0).await;
    wait_for(&mut admin, "SELECT COUNT(*) FROM performance_schema.processlist WHERE command LIKE 'Binlog Dump%'", 0).await;
    run(&mut admin, "FLUSH BINARY LOGS; PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY").await.expect("purge");
    let error = cluster.follow(1, 0, true).await.expect_err("follow when needed binlogs are purged");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
}
