//! A former primary that holds more than its successor: what it can give up, and what needs a copy.

use std::fs::DirEntry;

use regent_engine::{Fault, SyncRule};

use super::MARIADB;
use super::support::cluster::Cluster;
use super::support::sql::{becomes, ids, insert, number, run};
use super::support::wait::{LONG, until};

/// The first member has one row that was acknowledged, and one whose commit waits.
async fn waiting(name: &str) -> Cluster {
    let cluster = Cluster::serving(&MARIADB, name, 2).await;
    cluster.semi_sync().await;
    run(&mut cluster.client(0).await, "CREATE TABLE u (id INT PRIMARY KEY)").await.expect("another table");
    insert(&mut cluster.client(0).await, 1).await.expect("an acknowledged write");
    cluster.timed_freeze(1).await;
    let mut app = cluster.client(0).await;
    tokio::spawn(async move { insert(&mut app, 2).await });
    cluster.commit_waits(0).await;
    cluster
}

/// The first member is killed, and comes back behind the second. Whether it has given something up.
async fn replace(cluster: &Cluster) -> bool {
    let former = &cluster.members[0];
    former.host.kill9();
    cluster.fit(1).await;
    cluster.engine(1).promote(&SyncRule::none(), LONG).await.expect("promote");
    insert(&mut cluster.client(1).await, 9).await.expect("write");
    former.engine.start_behind(&former.host, former.engine.start(), &cluster.position(1).await).await.expect("start the server");
    former.host.ready(&*former.engine).await;
    former.engine.recover(&former.host, LONG).await.expect("recover");
    former.host.outside(&former.host.data_dir()).join("unacknowledged.binlog").exists()
}

#[tokio::test]
async fn a_former_primary_gives_up_what_nobody_acknowledged_and_follows_without_a_copy() {
    let cluster = waiting("mariadb-unacknowledged").await;
    assert!(replace(&cluster).await, "a person can read what was given up");
    cluster.follow(0, 1, true).await.expect("it holds no more than its successor");
    // The row that was given up holds no lock.
    insert(&mut cluster.client(1).await, 2).await.expect("write");
    let mut reader = cluster.admin(0).await;
    becomes(&mut reader, "SELECT COUNT(*) FROM t", 3).await;
    assert_eq!(ids(&mut reader).await, ids(&mut cluster.admin(1).await).await);
}

#[tokio::test]
async fn a_row_that_was_committed_without_an_acknowledgement_is_not_hidden_by_a_cut() {
    let cluster = waiting("mariadb-released").await;
    let mut admin = cluster.admin(0).await;
    let waiter = number(&mut admin, "SELECT id FROM information_schema.processlist WHERE state LIKE '%semi-sync ACK%'").await;
    run(&mut admin, &format!("KILL {waiter}")).await.expect("as a person does with a session that hangs");
    becomes(&mut admin, "SELECT COUNT(*) FROM t", 2).await;
    run(&mut admin, "FLUSH LOCAL ENGINE LOGS").await.expect("the commit is on the disk");
    assert!(!replace(&cluster).await, "its log stays whole");
    let error = cluster.follow(0, 1, true).await.expect_err("it holds more");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
}

#[tokio::test]
async fn a_table_that_was_renamed_and_not_logged_yet_has_its_name_again() {
    let cluster = waiting("mariadb-renamed").await;
    let data = cluster.members[0].host.outside(&cluster.members[0].host.data_dir());
    let logged = || std::fs::read_dir(&data).expect("list").flatten().filter(is_log).map(size).sum::<u64>();
    // The second commit holds the log while it waits for the first: the third cannot be written.
    let (before, mut second, mut third) = (logged(), cluster.client(0).await, cluster.client(0).await);
    tokio::spawn(async move { insert(&mut second, 3).await });
    until("the second commit in the log", async || if logged() > before { Ok(()) } else { Err(String::new()) }).await;
    tokio::spawn(async move { run(&mut third, "RENAME TABLE u TO v").await });
    let renamed = data.join("app_db/v.ibd");
    until("the new name", async || if renamed.exists() { Ok(()) } else { Err(String::new()) }).await;
    assert!(replace(&cluster).await);
    assert_eq!(number(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM u").await, 0);
}

fn is_log(file: &DirEntry) -> bool {
    file.file_name().to_string_lossy().starts_with("binlog.0")
}

fn size(file: DirEntry) -> u64 {
    file.metadata().map_or(0, |file| file.len())
}
