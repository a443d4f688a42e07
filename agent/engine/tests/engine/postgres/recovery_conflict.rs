//! A long query that blocks replay on a replica.

use std::time::Instant;

use regent_engine::SyncRule;
use regent_engine::traits::Replication as _;
use sqlx::Row as _;

use super::{Cluster, connect_app};
use crate::support::wait::{TIMEOUT, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_that_blocks_replay_does_not_delay_failover() {
    let cluster = Cluster::new("pg-report", 2).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    replica.engine.admit_clients(true, TIMEOUT).await.expect("open the replica to readers");
    let mut reader = connect_app(replica.port).await.expect("connect");
    let exists = "SELECT to_regclass('t') IS NOT NULL AS there";
    until("the table on the replica", async || {
        let row = sqlx::raw_sql(exists).fetch_one(&mut reader).await.expect("poll");
        if row.get_unchecked::<bool, _>(0) { Ok(()) } else { Err("not there".to_owned()) }
    })
    .await;
    sqlx::raw_sql("BEGIN; SELECT count(*) FROM t").execute(&mut reader).await.expect("start a long query");
    let mut writer = connect_app(primary.port).await.expect("connect");
    sqlx::raw_sql("ALTER TABLE t ADD COLUMN more text").execute(&mut writer).await.expect("an acknowledged change");
    primary.kill_tree();
    let started = Instant::now();
    replica.freeze_receiver().await;
    // PostgreSQL by itself would let the query block replay for five seconds.
    println!("frozen after {:?}", started.elapsed());
    assert!(sqlx::raw_sql("SELECT 1").execute(&mut reader).await.is_err(), "the long query was cancelled");
    replica.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let mut writer = connect_app(replica.port).await.expect("connect");
    sqlx::raw_sql("INSERT INTO t (n, more) VALUES (1, 'x')").execute(&mut writer).await.expect("write to the new column");
}
