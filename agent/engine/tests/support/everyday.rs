//! What people and their tools do to healthy servers of MySQL's family every day.

use std::time::Duration;

use regent_core::message::Unfit;
use regent_engine::{EngineError, Fault, SyncRule};

use super::cluster::{Cluster, Recipe};
use super::sql::{becomes, insert, number, run};
use super::wait::LONG;

/// What the health budget leaves to one probe.
const PROBE: Duration = Duration::from_millis(500);

const EVENT: &str = "SELECT COUNT(*) FROM information_schema.events WHERE status = 'ENABLED' AND definer LIKE 'app@%' \
     AND sql_mode LIKE '%ANSI_QUOTES%' AND character_set_client = 'latin1'";

/// People watch that figure, and MariaDB writes a warning for each.
async fn probes_abort_no_connection(cluster: &Cluster) {
    let mut admin = cluster.admin(0).await;
    let version = "SELECT VERSION() LIKE '%MariaDB%'";
    let schema = if number(&mut admin, version).await == 1 { "information_schema" } else { "performance_schema" };
    let aborted =
        format!("SELECT CAST(VARIABLE_VALUE AS SIGNED) FROM {schema}.global_status WHERE VARIABLE_NAME = 'Aborted_clients'");
    let before = number(&mut admin, &aborted).await;
    for _ in 0..10 {
        cluster.engine(0).probe_connect(LONG).await.expect("a login");
        cluster.engine(0).knock(LONG).await.expect("a new connection");
    }
    let more = number(&mut admin, &aborted).await - before;
    assert!(more < 5, "{more} of 20 were aborted; only the test's own clients may be");
}

/// A backup's lock on a primary is told from an illness; a reader's lock on a replica keeps it from being appointed for a moment only;
/// scheduled events go on after a change of primary.
pub(crate) async fn work(recipe: &'static Recipe, test: &str) {
    let cluster = Cluster::serving(recipe, test, 2).await;
    cluster.semi_sync().await;
    probes_abort_no_connection(&cluster).await;
    let (primary, replica) = (cluster.engine(0), cluster.engine(1));
    let mut app = cluster.client(0).await;
    let event = "SET sql_mode = 'ANSI_QUOTES', character_set_client = latin1; CREATE EVENT daily ON SCHEDULE EVERY 1 DAY DO DELETE FROM t WHERE id = 0";
    run(&mut app, event).await.expect("create an event");
    insert(&mut app, 1).await.expect("write");

    let mut backup = cluster.admin(0).await;
    run(&mut backup, "SET SESSION sql_log_bin = 0; FLUSH TABLES WITH READ LOCK").await.expect("a backup's lock");
    let locked = primary.probe_write(PROBE).await.expect_err("all writes are locked");
    assert_eq!(locked.fault, Fault::Locked, "{locked}");
    println!("{locked}");
    run(&mut backup, "UNLOCK TABLES").await.expect("the backup's end");
    primary.probe_write(LONG).await.expect("writes go on");

    // Locks of rows, and of a table.
    replica.admit_clients(true, LONG).await.expect("open the replica to readers");
    let mut reader = cluster.client(1).await;
    becomes(&mut reader, "SELECT COUNT(*) FROM t", 1).await;
    let report = "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE; BEGIN; SELECT * FROM t";
    run(&mut reader, report).await.expect("a reader that forgets its transaction");
    run(&mut app, "UPDATE t SET at = '2026-01-01' WHERE id = 1").await.expect("acknowledged, and not applied there");
    cluster.fit(1).await;
    cluster.follow(1, 0, true).await.expect("follow again");

    replica.admit_clients(true, LONG).await.expect("open the replica to readers");
    let mut reader = cluster.client(1).await;
    becomes(&mut reader, "SELECT COUNT(*) FROM t", 1).await;
    run(&mut reader, "LOCK TABLES t READ").await.expect("a reader's lock");
    insert(&mut app, 2).await.expect("acknowledged, and not applied there");
    let everything = cluster.position(0).await;
    cluster.members[0].host.kill9();
    let held = cluster.freeze(1, None).await;
    assert!(held.position.contains(&everything), "{held:?}");
    assert_eq!(held.unfit, Some(Unfit::Applies), "it could not be promoted at once");
    cluster.fit(1).await;
    replica.promote(&SyncRule::none(), LONG).await.expect("promote");
    let mut app = cluster.client(1).await;
    assert_eq!(number(&mut app, "SELECT COUNT(*) FROM t").await, 2);
    becomes(&mut cluster.admin(1).await, EVENT, 1).await;
}

/// A primary's volume goes back to an older snapshot, and another member takes over: what the first one wrote in between, only others
/// have. Returns what came of following them.
pub(crate) async fn older_disk(recipe: &'static Recipe, test: &str) -> (Cluster, Result<(), EngineError>) {
    let cluster = Cluster::serving(recipe, test, 2).await;
    cluster.semi_sync().await;
    insert(&mut cluster.client(0).await, 1).await.expect("write");
    let machine = &cluster.members[0].host;
    machine.kill9();
    machine.snapshot(false);
    cluster.start(0).await;
    cluster.engine(0).promote(&cluster.rule(0), LONG).await.expect("promote m1 in place");
    cluster.follow(1, 0, true).await.expect("m2 follows again");
    insert(&mut cluster.client(0).await, 2).await.expect("a write after the snapshot");
    machine.kill9();
    machine.snapshot(true);
    cluster.engine(1).promote(&cluster.rule(1), LONG).await.expect("promote m2");
    cluster.start(0).await;
    let followed = cluster.follow(0, 1, true).await;
    (cluster, followed)
}

/// An applier that has stopped goes on, beside a living primary and after its death, and nothing that was acknowledged meanwhile is lost.
pub(crate) async fn stopped_applier(recipe: &'static Recipe, test: &str, stop: &str) {
    let cluster = Cluster::serving(recipe, test, 2).await;
    cluster.semi_sync().await;
    let mut app = cluster.client(0).await;
    let mut replica = cluster.admin(1).await;
    run(&mut replica, stop).await.expect("stop the applier");
    for id in 1..=20 {
        insert(&mut app, id).await.expect("an acknowledged write");
    }
    cluster.receiver(1, |receiver| receiver.is_some_and(|receiver| receiver.connected && !receiver.error.is_empty())).await;
    cluster.follow(1, 0, true).await.expect("go on");
    becomes(&mut replica, "SELECT COUNT(*) FROM t", 20).await;

    run(&mut replica, stop).await.expect("stop the applier");
    for id in 21..=40 {
        insert(&mut app, id).await.expect("an acknowledged write");
    }
    cluster.members[0].host.kill9();
    cluster.fit(1).await;
    cluster.engine(1).promote(&SyncRule::none(), LONG).await.expect("promote");
    assert_eq!(number(&mut cluster.client(1).await, "SELECT COUNT(*) FROM t").await, 40);
}
