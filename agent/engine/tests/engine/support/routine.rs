//! Routine actions of users and their tools on healthy MySQL and MariaDB servers.

use std::time::Duration;

use regent_core::message::Ineligible;
use regent_engine::{EngineError, Fault, SyncRule};

use super::cluster::{Cluster, ServerSpec};
use super::sql::{insert, query_int, run, wait_for};
use super::wait::TIMEOUT;

/// The time that a health check allows for one probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

const ENABLED_EVENTS: &str = "SELECT COUNT(*) FROM information_schema.events WHERE status = 'ENABLED' AND definer LIKE 'app@%' \
     AND sql_mode LIKE '%ANSI_QUOTES%' AND character_set_client = 'latin1'";

/// Probes must close cleanly: operators monitor `Aborted_clients`, and MariaDB logs a warning for each aborted connection.
async fn check_probes_abort_no_connection(cluster: &Cluster) {
    let mut admin = cluster.admin(0).await;
    let version = "SELECT VERSION() LIKE '%MariaDB%'";
    let schema = if query_int(&mut admin, version).await == 1 { "information_schema" } else { "performance_schema" };
    let aborted =
        format!("SELECT CAST(VARIABLE_VALUE AS SIGNED) FROM {schema}.global_status WHERE VARIABLE_NAME = 'Aborted_clients'");
    let before = query_int(&mut admin, &aborted).await;
    for _ in 0..10 {
        cluster.engine(0).probe_connect(TIMEOUT).await.expect("a login");
        cluster.engine(0).probe_liveness(TIMEOUT).await.expect("a new connection");
    }
    let increase = query_int(&mut admin, &aborted).await - before;
    assert!(increase < 5, "{increase} of 20 were aborted; only the test's own clients may be");
}

/// A backup lock on the primary is not taken for a failure. A reader's lock on a replica delays its promotion only briefly.
/// Scheduled events survive a failover.
pub(crate) async fn check_locks_and_events(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    check_probes_abort_no_connection(&cluster).await;
    let (primary, replica) = (cluster.engine(0), cluster.engine(1));
    let mut app = cluster.client(0).await;
    let event = "SET sql_mode = 'ANSI_QUOTES', character_set_client = latin1; CREATE EVENT daily ON SCHEDULE EVERY 1 DAY DO DELETE FROM t WHERE id = 0";
    run(&mut app, event).await.expect("create an event");
    insert(&mut app, 1).await.expect("write");

    let mut backup = cluster.admin(0).await;
    run(&mut backup, "SET SESSION sql_log_bin = 0; FLUSH TABLES WITH READ LOCK").await.expect("take the backup lock");
    let locked = primary.probe_write(PROBE_TIMEOUT).await.expect_err("write under the global read lock");
    assert_eq!(locked.fault, Fault::Locked, "{locked}");
    println!("{locked}");
    run(&mut backup, "UNLOCK TABLES").await.expect("release the backup lock");
    primary.probe_write(TIMEOUT).await.expect("writes resume");

    // A reader on the replica blocks the applier, first with row locks and then with a table lock.
    replica.admit_clients(true, TIMEOUT).await.expect("open the replica to readers");
    let mut reader = cluster.client(1).await;
    wait_for(&mut reader, "SELECT COUNT(*) FROM t", 1).await;
    let report = "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE; BEGIN; SELECT * FROM t";
    run(&mut reader, report).await.expect("a reader with an open transaction");
    run(&mut app, "UPDATE t SET at = '2026-01-01' WHERE id = 1").await.expect("write while the replica's applier is blocked");
    cluster.wait_promotable(1).await;
    cluster.follow(1, 0, true).await.expect("follow again");

    replica.admit_clients(true, TIMEOUT).await.expect("open the replica to readers");
    let mut reader = cluster.client(1).await;
    wait_for(&mut reader, "SELECT COUNT(*) FROM t", 1).await;
    run(&mut reader, "LOCK TABLES t READ").await.expect("a reader's lock");
    insert(&mut app, 2).await.expect("write while the replica's applier is blocked");
    let written = cluster.position(0).await;
    cluster.members[0].host.kill9();
    let frozen = cluster.freeze_receiver(1, None).await;
    assert!(frozen.position.contains(&written), "{frozen:?}");
    assert_eq!(frozen.unfit, Some(Ineligible::Applies), "the replica is ineligible while it is still applying");
    cluster.wait_promotable(1).await;
    replica.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let mut app = cluster.client(1).await;
    assert_eq!(query_int(&mut app, "SELECT COUNT(*) FROM t").await, 2);
    wait_for(&mut cluster.admin(1).await, ENABLED_EVENTS, 1).await;
}

/// Reverts m1's volume to an older snapshot and promotes m2, which alone has the later writes. Returns the result of m1 following
/// m2.
pub(crate) async fn follow_from_old_snapshot(spec: &'static ServerSpec, test: &str) -> (Cluster, Result<(), EngineError>) {
    let cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    insert(&mut cluster.client(0).await, 1).await.expect("write");
    let machine = &cluster.members[0].host;
    machine.kill9();
    machine.snapshot(false);
    cluster.start(0).await;
    cluster.engine(0).promote(&cluster.sync_rule(0), TIMEOUT).await.expect("promote m1 in place");
    cluster.follow(1, 0, true).await.expect("m2 follows again");
    insert(&mut cluster.client(0).await, 2).await.expect("a write after the snapshot");
    machine.kill9();
    machine.snapshot(true);
    cluster.engine(1).promote(&cluster.sync_rule(1), TIMEOUT).await.expect("promote m2");
    cluster.start(0).await;
    let followed = cluster.follow(0, 1, true).await;
    (cluster, followed)
}

/// A stopped applier is restarted, with a live primary and with a dead one. No acknowledged write is lost.
pub(crate) async fn check_stopped_applier(spec: &'static ServerSpec, test: &str, stop_sql: &str) {
    let cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    let mut app = cluster.client(0).await;
    let mut replica = cluster.admin(1).await;
    run(&mut replica, stop_sql).await.expect("stop the applier");
    for id in 1..=20 {
        insert(&mut app, id).await.expect("an acknowledged write");
    }
    cluster.wait_receiver(1, |receiver| receiver.is_some_and(|receiver| receiver.connected && !receiver.error.is_empty())).await;
    cluster.follow(1, 0, true).await.expect("resume");
    wait_for(&mut replica, "SELECT COUNT(*) FROM t", 20).await;

    run(&mut replica, stop_sql).await.expect("stop the applier");
    for id in 21..=40 {
        insert(&mut app, id).await.expect("an acknowledged write");
    }
    cluster.members[0].host.kill9();
    cluster.wait_promotable(1).await;
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    assert_eq!(query_int(&mut cluster.client(1).await, "SELECT COUNT(*) FROM t").await, 40);
}
