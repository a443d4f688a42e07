//! Sessions that chose not to wait: what the server tells them is no promise of the cluster's.

use std::time::Duration;

use regent_engine::{Engine as _, Fault, SyncRule};
use regent_testkit::InTime as _;

use super::cluster::superuser;
use super::support::wait::LONG;
use super::{Cluster, app};

/// A commit that waits for a replica ends long before this, or not at all.
const WAITS: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_of_a_session_that_did_not_wait_may_be_lost_and_the_former_primary_says_so() {
    let mut cluster = Cluster::new("pg-unwaited", 2).await;
    cluster.members[1].freeze().await;
    let port = cluster.members[0].port;
    let mut careful = app(port).await.expect("connect");
    let waiting = tokio::time::timeout(WAITS, sqlx::raw_sql("INSERT INTO t VALUES (1)").execute(&mut careful)).await;
    assert!(waiting.is_err(), "a usual commit waits for the replica: {waiting:?}");
    let mut hasty = app(port).await.expect("connect");
    sqlx::raw_sql("SET synchronous_commit = local").execute(&mut hasty).await.expect("anybody may");
    sqlx::raw_sql("INSERT INTO t VALUES (2)").execute(&mut hasty).await.expect("acknowledged by one server alone");

    cluster.members[0].kill_tree();
    cluster.members[1].engine.promote(&SyncRule::none(), LONG).await.expect("promote");
    cluster.primary = 1;
    cluster.members[0].host.start(&cluster.members[0].engine).await;
    let mut upstream = cluster.upstream(true);
    upstream.primary_position = Some(cluster.members[1].engine.status(LONG).await.expect("status").position);
    let told = cluster.members[0].engine.follow(&upstream, LONG).await.expect_err("it holds more");
    assert_eq!(told.fault, Fault::Diverged, "{told}");
    assert!(told.detail.contains("this server's history ends at"), "{told}");
}

/// docs/concepts/limitations.md says so, for as long as the server is so.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_out_ends_the_wait_of_a_commit_inside_a_procedure_and_of_no_other() {
    let cluster = Cluster::new("pg-procedure", 2).await;
    let port = cluster.members[0].port;
    let (mut plain, mut caller) = (app(port).await.expect("connect"), app(port).await.expect("connect"));
    let procedure = "CREATE PROCEDURE p() LANGUAGE plpgsql AS $$BEGIN INSERT INTO t VALUES (1); COMMIT; END$$";
    sqlx::raw_sql(procedure).execute(&mut caller).await.expect("a procedure");
    cluster.members[1].freeze().await;
    for session in [&mut plain, &mut caller] {
        sqlx::raw_sql("SET statement_timeout = '500ms'").execute(session).await.expect("anybody may");
    }
    let waiting = tokio::time::timeout(WAITS * 2, sqlx::raw_sql("INSERT INTO t VALUES (2)").execute(&mut plain)).await;
    assert!(waiting.is_err(), "a usual commit waits beyond the time-out: {waiting:?}");
    let called = tokio::time::timeout(LONG, sqlx::raw_sql("CALL p()").execute(&mut caller)).await;
    called.in_time("the wait has ended").expect("it is told as done, though no replica has it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_that_somebody_has_taken_away_is_set_again() {
    let cluster = Cluster::new("pg-reset", 2).await;
    let primary = &cluster.members[0];
    let mut people = superuser(primary.port).await;
    for statement in ["ALTER SYSTEM RESET ALL", "SELECT pg_reload_conf()"] {
        sqlx::raw_sql(statement).execute(&mut people).await.expect("anybody's tuning script");
    }
    cluster.members[1].freeze().await;
    primary.engine.probe_write(LONG).await.expect("a write");
    let mut careful = app(primary.port).await.expect("connect");
    let waiting = tokio::time::timeout(WAITS, sqlx::raw_sql("INSERT INTO t VALUES (1)").execute(&mut careful)).await;
    assert!(waiting.is_err(), "commits wait for the replica again: {waiting:?}");
}
