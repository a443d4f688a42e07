//! A former primary that is ahead of the new primary: when it can discard transactions, and when it needs a reclone.

use std::fs::DirEntry;

use regent_engine::{Fault, SyncRule};

use super::MARIADB;
use crate::support::cluster::Cluster;
use crate::support::sql::{ids, insert, query_int, run, wait_for};
use crate::support::wait::{TIMEOUT, until};

/// Starts a cluster whose primary has one acknowledged row, and one row whose commit still waits for a replica.
async fn cluster_with_waiting_commit(name: &str) -> Cluster {
    let cluster = Cluster::serving(&MARIADB, name, 2).await;
    cluster.enable_semi_sync().await;
    run(&mut cluster.client(0).await, "CREATE TABLE u (id INT PRIMARY KEY)").await.expect("another table");
    insert(&mut cluster.client(0).await, 1).await.expect("an acknowledged write");
    cluster.timed_freeze_receiver(1).await;
    let mut app = cluster.client(0).await;
    tokio::spawn(async move { insert(&mut app, 2).await });
    cluster.wait_blocked_commit(0).await;
    cluster
}

/// Kills m1, promotes m2 and restarts m1. Returns whether m1 discarded transactions.
async fn fail_over(cluster: &Cluster) -> bool {
    let former = &cluster.members[0];
    former.host.kill9();
    cluster.wait_promotable(1).await;
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    insert(&mut cluster.client(1).await, 9).await.expect("write");
    former
        .engine
        .start_as_former_primary(&former.host, former.engine.start_request(), &cluster.position(1).await)
        .await
        .expect("start the server");
    former.host.wait_ready(&*former.engine).await;
    former.engine.recover(&former.host, TIMEOUT).await.expect("recover");
    former.host.real_path(&former.host.data_dir()).join("unacknowledged.binlog").exists()
}

#[tokio::test]
async fn former_primary_discards_unacknowledged_writes_and_follows_without_reclone() {
    let cluster = cluster_with_waiting_commit("mariadb-unacknowledged").await;
    assert!(fail_over(&cluster).await, "the discarded transactions are saved");
    cluster.follow(0, 1, true).await.expect("the former primary is not ahead of the new one");
    // Insert the discarded row's key again, to check that the discarded transaction has left no lock on m1.
    insert(&mut cluster.client(1).await, 2).await.expect("write");
    let mut reader = cluster.admin(0).await;
    wait_for(&mut reader, "SELECT COUNT(*) FROM t", 3).await;
    assert_eq!(ids(&mut reader).await, ids(&mut cluster.admin(1).await).await);
}

#[tokio::test]
async fn binlog_is_not_truncated_if_an_unacknowledged_row_was_committed() {
    let cluster = cluster_with_waiting_commit("mariadb-killed-commit").await;
    let mut admin = cluster.admin(0).await;
    let waiter = query_int(&mut admin, "SELECT id FROM information_schema.processlist WHERE state LIKE '%semi-sync ACK%'").await;
    run(&mut admin, &format!("KILL {waiter}")).await.expect("kill the blocked session");
    wait_for(&mut admin, "SELECT COUNT(*) FROM t", 2).await;
    run(&mut admin, "FLUSH LOCAL ENGINE LOGS").await.expect("flush the commit to disk");
    assert!(!fail_over(&cluster).await, "the binlog is not truncated");
    let error = cluster.follow(0, 1, true).await.expect_err("the member is ahead of the primary");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
}

#[tokio::test]
async fn table_rename_missing_from_the_binlog_is_rolled_back() {
    let cluster = cluster_with_waiting_commit("mariadb-renamed").await;
    let data = cluster.members[0].host.real_path(&cluster.members[0].host.data_dir());
    let binlog_bytes = || std::fs::read_dir(&data).expect("list").flatten().filter(is_binlog).map(size).sum::<u64>();
    // The second commit locks the binlog while it waits for the first, so the third cannot be logged.
    let (before, mut second, mut third) = (binlog_bytes(), cluster.client(0).await, cluster.client(0).await);
    tokio::spawn(async move { insert(&mut second, 3).await });
    until("the second commit in the log", async || if binlog_bytes() > before { Ok(()) } else { Err(String::new()) }).await;
    tokio::spawn(async move { run(&mut third, "RENAME TABLE u TO v").await });
    let renamed = data.join("app_db/v.ibd");
    until("the new name", async || if renamed.exists() { Ok(()) } else { Err(String::new()) }).await;
    assert!(fail_over(&cluster).await);
    assert_eq!(query_int(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM u").await, 0);
}

fn is_binlog(file: &DirEntry) -> bool {
    file.file_name().to_string_lossy().starts_with("binlog.0")
}

fn size(file: DirEntry) -> u64 {
    file.metadata().map_or(0, |file| file.len())
}
