//! Switchovers on MySQL and MariaDB.

use std::time::{Duration, Instant};

use regent_engine::{Demoted, EngineError, Fault, SyncRule};
use sqlx::MySqlConnection;

use super::cluster::{Cluster, ServerSpec};
use super::sql::{insert, run, wait_for};
use super::wait::TIMEOUT;

/// Switches over from m1 to m2, with a table lock and an open transaction in the way. Returns the cluster, the error of the
/// demotion that the lock blocked, and the latency of the first write on m2.
pub(crate) async fn check(spec: &'static ServerSpec, test: &str) -> (Cluster, EngineError, Duration) {
    let cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    let (old, new) = (cluster.engine(0), cluster.engine(1));
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");
    let lookalike = "CREATE USER regent_app IDENTIFIED BY 'secret'; GRANT SELECT ON app_db.* TO regent_app";
    run(&mut cluster.admin(0).await, lookalike).await.expect("create an account");
    let admits_lookalike = async || {
        let connected = super::sql::connect(&cluster.members[0].config, spec.ssl, "regent_app", "secret", true).await;
        if let Ok(mut session) = connected { run(&mut session, "SELECT 1").await.is_ok() } else { false }
    };
    assert!(admits_lookalike().await);

    // A client holds a lock that blocks `read_only`.
    let mut locker = cluster.client(0).await;
    run(&mut locker, "LOCK TABLES t WRITE").await.expect("lock");
    let refused = cluster.refused_demotion(0).await;
    assert_eq!(refused.fault, Fault::Refused, "{refused}");
    println!("refused: {refused}");
    run(&mut locker, "UNLOCK TABLES").await.expect("unlock");
    insert(&mut app, 2).await.expect("write after the refused demotion");

    let mut transaction = cluster.client(0).await;
    run(&mut transaction, "BEGIN; INSERT INTO t (id) VALUES (3)").await.expect("an open transaction");
    let started = Instant::now();
    let Demoted::Fenced(position) = old.demote(TIMEOUT).await.expect("demote") else { panic!("not fenced") };
    let demote = started.elapsed();
    run(&mut transaction, "COMMIT").await.expect_err("a commit after the final position");
    run(&mut app, "SELECT 1").await.expect_err("a session outlived the demotion");
    assert!(cluster.try_client(0).await.is_err(), "the former primary admits clients");
    assert!(!admits_lookalike().await, "an account that is named like Regent's is admitted");
    assert_eq!(old.connected_replicas(TIMEOUT).await.expect("list replicas").len(), 1, "replicas stay attached");

    let frozen = cluster.freeze_receiver(1, Some(&position)).await;
    assert_eq!(frozen.position, position);
    let promote = Instant::now();
    new.promote(&cluster.sync_rule(1), TIMEOUT).await.expect("promote");
    let promote = promote.elapsed();
    let (_, write) = time_first_write(&cluster, 0, 1, 5).await;
    println!("switchover: demote {demote:.1?}, promote {promote:.1?}, first write {write:.1?}, all {:.1?}", started.elapsed());
    old.admit_clients(true, TIMEOUT).await.expect("admit clients");
    let mut reader = cluster.client(0).await;
    wait_for(&mut reader, "SELECT COUNT(*) FROM t", 3).await;

    // Roll back a demotion by promoting the same member again.
    let Demoted::Fenced(_) = new.demote(TIMEOUT).await.expect("demote") else { panic!("not fenced") };
    new.promote(&cluster.sync_rule(1), TIMEOUT).await.expect("promote again");
    let mut app = cluster.client(1).await;
    new.close_clients(TIMEOUT).await.expect("call close_clients after the promotion");
    insert(&mut app, 6).await.expect("write after the undo");
    // Repeating the promotion and the `follow` call changes nothing.
    new.promote(&cluster.sync_rule(1), TIMEOUT).await.expect("promote twice");
    cluster.follow(0, 1, true).await.expect("follow twice");
    insert(&mut app, 7).await.expect("write after the retries");
    (cluster, refused, write)
}

/// Times a write on the new primary while the former primary becomes a replica. The former primary takes up to a second to
/// disable source-side semi-sync, but it already acknowledges writes during that time.
pub(crate) async fn time_first_write(cluster: &Cluster, old: usize, new: usize, id: u64) -> (MySqlConnection, Duration) {
    let started = Instant::now();
    let write = async {
        let mut app = cluster.client(new).await;
        insert(&mut app, id).await.expect("write on the new primary");
        (app, started.elapsed())
    };
    let (followed, written) = tokio::join!(cluster.follow(old, new, true), write);
    followed.expect("the former primary follows");
    println!("the former primary followed after {:.1?}", started.elapsed());
    written
}

/// No write is acknowledged after the position that a demotion returns.
pub(crate) async fn check_final_position(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 1).await;
    check_late_ddl(&cluster).await;
    cluster.engine(0).promote(&SyncRule::none(), TIMEOUT).await.expect("promote again");
    check_late_xa(&cluster).await;
}

/// Sends DDL while the demotion waits for a slow write. MariaDB runs that DDL before the server becomes read-only, so the
/// position that the demotion returns must include it.
async fn check_late_ddl(cluster: &Cluster) {
    let (mut slow, mut late) = (cluster.client(0).await, cluster.client(0).await);
    let (mut admin, mut monitor) = (cluster.admin(0).await, cluster.admin(0).await);
    let running = |text: &str| format!("SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE '{text}%'");
    let write = async { run(&mut slow, "INSERT INTO t (id) SELECT 1 + SLEEP(1)").await };
    let demote = async {
        wait_for(&mut admin, &running("INSERT"), 1).await;
        cluster.engine(0).demote(TIMEOUT).await.expect("demote")
    };
    let ddl = async {
        wait_for(&mut monitor, &running("SET %read_only"), 1).await;
        run(&mut late, "CREATE TABLE late (id INT)").await
    };
    let (written, demoted, created) = tokio::join!(write, demote, ddl);
    written.expect("complete the in-flight write");
    println!("the DDL: {created:?}");
    let Demoted::Fenced(last) = demoted else { panic!("not fenced") };
    assert_eq!(cluster.position(0).await, last);
}

/// XA statements must fail after a demotion, although `read_only` allows XA PREPARE on both engines, and XA COMMIT on MySQL.
async fn check_late_xa(cluster: &Cluster) {
    let begin = |id: u64| format!("XA START '{id}'; INSERT INTO t (id) VALUES ({id}); XA END '{id}'");
    let (mut prepared, mut started) = (cluster.client(0).await, cluster.client(0).await);
    run(&mut prepared, &format!("{}; XA PREPARE '2'", begin(2))).await.expect("prepare");
    run(&mut started, &begin(3)).await.expect("begin");
    let Demoted::Fenced(last) = cluster.engine(0).demote(TIMEOUT).await.expect("demote") else { panic!("not fenced") };
    run(&mut prepared, "XA COMMIT '2'").await.expect_err("a commit after the final position");
    run(&mut started, "XA PREPARE '3'").await.expect_err("XA PREPARE after the final position");
    // Retry the commit from a new session, as a client that reconnects would.
    if let Ok(mut again) = cluster.try_client(0).await {
        run(&mut again, "XA COMMIT '2'").await.expect_err("a commit by another session");
    }
    assert_eq!(cluster.position(0).await, last);
}
