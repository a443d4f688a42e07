//! A snapshot lists at most 64 subtransactions per transaction. After an overflow, a restarted standby accepts no connections
//! until it receives a complete snapshot.

use std::time::Duration;

use regent_engine::traits::{Health as _, Replication as _, SyncReplication as _, WalRecovery as _};
use regent_engine::{EngineError, Fault, SyncRule};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row as _};

use super::cluster::{Member, superuser};
use super::{Cluster, connect_app, count_rows};
use crate::support::wait::{TIMEOUT, until};

const REDO_LSN_SQL: &str = "SELECT redo_lsn::text FROM pg_control_checkpoint()";

/// Runs a checkpoint, and returns its redo LSN.
async fn checkpoint(port: u16) -> String {
    let mut session = superuser(port).await;
    sqlx::raw_sql("CHECKPOINT").execute(&mut session).await.expect("checkpoint");
    sqlx::raw_sql(REDO_LSN_SQL).fetch_one(&mut session).await.expect("read the redo LSN").get_unchecked(0)
}

/// A transaction with 70 subtransactions, and a checkpoint in the middle of it.
async fn begin_overflowed_transaction(port: u16) -> (PgConnection, String) {
    let mut transaction = connect_app(port).await.expect("connect");
    let savepoints: String = (0..70).map(|n| format!("SAVEPOINT s{n}; INSERT INTO t VALUES ({n});")).collect();
    sqlx::raw_sql(AssertSqlSafe(format!("BEGIN; {savepoints}"))).execute(&mut transaction).await.expect("begin");
    let redo = checkpoint(port).await;
    (transaction, redo)
}

/// Drives the recovery of a server that accepts no connections, as the agent does, until it waits for more WAL or fails.
async fn assist_recovery(member: &Member, source: Option<u16>) -> Result<(), EngineError> {
    until("the server to replay all its WAL", async || {
        member.engine.status(TIMEOUT).await.expect_err("the server refuses connections");
        match member.engine.assist_recovery(&member.host, source.map(|port| ("127.0.0.1", port))).await {
            Ok(true) => Ok(Ok(())),
            Ok(false) => Err(member.host.log_tail()),
            Err(error) => Ok(Err(error)),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_restarted_during_subxid_overflow_streams_and_accepts_clients_after_commit() {
    let cluster = Cluster::new("pg-overflowed", 2).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    let (mut transaction, redo) = begin_overflowed_transaction(primary.port).await;
    until("the replica's checkpoint", async || match checkpoint(replica.port).await {
        at if at == redo => Ok(()),
        at => Err(format!("{at}, not {redo}")),
    })
    .await;
    replica.kill_tree();
    replica.host.launch(&replica.engine).await;
    assist_recovery(replica, None).await.expect("assist recovery of a replica that has not diverged");

    let source = Some(("127.0.0.1", primary.port));
    assert!(!replica.engine.assist_recovery(&replica.host, source).await.expect("receive"));
    until("a replica that receives and does not acknowledge", async || {
        match primary.engine.connected_replicas(TIMEOUT).await.expect("list replicas").as_slice() {
            [one] if one.streaming && !one.acknowledges => Ok(()),
            other => Err(format!("{other:?}\n{}", cluster.logs())),
        }
    })
    .await;
    replica.engine.status(Duration::from_secs(1)).await.expect_err("the transaction is still open");

    primary.engine.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("disable synchronous replication");
    sqlx::raw_sql("COMMIT").execute(&mut transaction).await.expect("commit the long transaction");
    checkpoint(primary.port).await;
    replica.host.wait_ready(&replica.engine).await;
    cluster.follow(1, true).await;
    cluster.wait_attached(0).await;
    replica.engine.admit_clients(true, TIMEOUT).await.expect("admit clients");
    assert_eq!(count_rows(replica.port).await, 70);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_that_crashed_during_subxid_overflow_ends_recovery_without_an_upstream() {
    let cluster = Cluster::new("pg-overflowed-alone", 1).await;
    let member = &cluster.members[0];
    let _transaction = begin_overflowed_transaction(member.port).await;
    let mut client = connect_app(member.port).await.expect("connect");
    sqlx::raw_sql("INSERT INTO t VALUES (1000)").execute(&mut client).await.expect("a committed write");
    member.kill_tree();
    member.host.launch(&member.engine).await;
    assist_recovery(member, None).await.expect("assist recovery without a source");

    member.kill_tree();
    member.engine.end_recovery(&member.host).await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    member.host.start(&member.engine).await;
    member.freeze_receiver().await;
    member.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    assert_eq!(count_rows(member.port).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_that_crashed_during_subxid_overflow_is_rewound_if_it_diverged() {
    let mut cluster = Cluster::new("pg-overflowed-rewound", 2).await;
    let (old, next) = (&cluster.members[0], &cluster.members[1]);
    old.engine.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("disable synchronous replication");
    let _transaction = begin_overflowed_transaction(old.port).await;
    next.freeze_receiver().await;
    let mut client = connect_app(old.port).await.expect("connect");
    sqlx::raw_sql("INSERT INTO t VALUES (1000)").execute(&mut client).await.expect("an unreplicated write");
    old.kill_tree();
    next.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let mut client = connect_app(next.port).await.expect("connect");
    sqlx::raw_sql("INSERT INTO t VALUES (2000), (2001)").execute(&mut client).await.expect("write");

    old.host.launch(&old.engine).await;
    let error = assist_recovery(old, Some(next.port)).await.expect_err("the member has diverged");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
    old.stop().await;
    cluster.primary = 1;
    let (old, next) = (&cluster.members[0], &cluster.members[1]);
    old.engine.rewind(&old.host, &cluster.donor()).await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    // The rewound server's last checkpoint is inside the overflowed transaction, so it needs more WAL before it accepts
    // connections.
    old.host.launch(&old.engine).await;
    until("the server to become consistent through its source", async || {
        old.engine.assist_recovery(&old.host, Some(("127.0.0.1", next.port))).await.expect("assist recovery after the rewind");
        old.engine.status(TIMEOUT).await.map_err(|error| format!("{error}\n{}", old.host.log_tail()))
    })
    .await;
    cluster.follow(0, true).await;
    cluster.wait_attached(0).await;
    old.engine.admit_clients(true, TIMEOUT).await.expect("admit clients");
    assert_eq!((count_rows(old.port).await, count_rows(next.port).await), (2, 2));
}
