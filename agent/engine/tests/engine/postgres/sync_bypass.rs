//! Sessions that bypass synchronous commit. The cluster does not guarantee their writes.

use std::time::Duration;

use regent_engine::traits::{Health as _, Replication as _};
use regent_engine::{Fault, SyncRule};
use regent_testkit::InTime as _;

use super::cluster::superuser;
use super::{Cluster, connect_app};
use crate::support::wait::TIMEOUT;

/// A commit that takes longer than this counts as waiting for a replica.
const COMMIT_WAIT: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_commit_can_be_lost_and_former_primary_reports_divergence() {
    let mut cluster = Cluster::new("pg-sync-bypass", 2).await;
    cluster.members[1].freeze_receiver().await;
    let port = cluster.members[0].port;
    let mut client = connect_app(port).await.expect("connect");
    let waiting = tokio::time::timeout(COMMIT_WAIT, sqlx::raw_sql("INSERT INTO t VALUES (1)").execute(&mut client)).await;
    assert!(waiting.is_err(), "a normal commit waits for the replica: {waiting:?}");
    let mut local = connect_app(port).await.expect("connect");
    sqlx::raw_sql("SET synchronous_commit = local").execute(&mut local).await.expect("an unprivileged SET");
    sqlx::raw_sql("INSERT INTO t VALUES (2)").execute(&mut local).await.expect("commit without a replica's acknowledgement");

    cluster.members[0].kill_tree();
    cluster.members[1].engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    cluster.primary = 1;
    cluster.members[0].host.start(&cluster.members[0].engine).await;
    let mut upstream = cluster.upstream(true);
    upstream.primary_position = Some(cluster.members[1].engine.status(TIMEOUT).await.expect("status").position);
    let error = cluster.members[0].engine.follow(&upstream, TIMEOUT).await.expect_err("the member is ahead of the primary");
    assert_eq!(error.fault, Fault::Diverged, "{error}");
    assert!(error.detail.contains("this server's history ends at"), "{error}");
}

/// docs/concepts/limitations.md documents this behaviour of PostgreSQL. Update it if this test fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statement_timeout_ends_a_commit_wait_only_inside_a_procedure() {
    let cluster = Cluster::new("pg-procedure", 2).await;
    let port = cluster.members[0].port;
    let (mut plain, mut caller) = (connect_app(port).await.expect("connect"), connect_app(port).await.expect("connect"));
    let procedure = "CREATE PROCEDURE p() LANGUAGE plpgsql AS $$BEGIN INSERT INTO t VALUES (1); COMMIT; END$$";
    sqlx::raw_sql(procedure).execute(&mut caller).await.expect("a procedure");
    cluster.members[1].freeze_receiver().await;
    for session in [&mut plain, &mut caller] {
        sqlx::raw_sql("SET statement_timeout = '500ms'").execute(session).await.expect("an unprivileged SET");
    }
    let waiting = tokio::time::timeout(COMMIT_WAIT * 2, sqlx::raw_sql("INSERT INTO t VALUES (2)").execute(&mut plain)).await;
    assert!(waiting.is_err(), "a normal commit waits beyond statement_timeout: {waiting:?}");
    let called = tokio::time::timeout(TIMEOUT, sqlx::raw_sql("CALL p()").execute(&mut caller)).await;
    called.in_time("the wait has ended").expect("the commit is acknowledged although no replica has it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn synchronous_replication_is_restored_after_alter_system_reset() {
    let cluster = Cluster::new("pg-reset", 2).await;
    let primary = &cluster.members[0];
    let mut admin = superuser(primary.port).await;
    for statement in ["ALTER SYSTEM RESET ALL", "SELECT pg_reload_conf()"] {
        sqlx::raw_sql(statement).execute(&mut admin).await.expect("a user's tuning script");
    }
    cluster.members[1].freeze_receiver().await;
    primary.engine.probe_write(TIMEOUT).await.expect("a write");
    let mut client = connect_app(primary.port).await.expect("connect");
    let waiting = tokio::time::timeout(COMMIT_WAIT, sqlx::raw_sql("INSERT INTO t VALUES (1)").execute(&mut client)).await;
    assert!(waiting.is_err(), "commits wait for the replica again: {waiting:?}");
}
