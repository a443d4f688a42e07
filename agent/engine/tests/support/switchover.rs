//! A planned change of primary, on servers of MySQL's family.

use std::time::{Duration, Instant};

use regent_engine::{Demoted, EngineError, Fault, SyncRule};
use sqlx::MySqlConnection;

use super::cluster::{Cluster, Recipe};
use super::sql::{becomes, insert, run};
use super::wait::LONG;

/// From the first member to the second, in order, and what people get in its way with. Returns the words in which a
/// held lock was refused, and how long the first write took.
pub(crate) async fn there(recipe: &'static Recipe, test: &str) -> (Cluster, EngineError, Duration) {
    let cluster = Cluster::serving(recipe, test, 2).await;
    cluster.semi_sync().await;
    let (old, new) = (cluster.engine(0), cluster.engine(1));
    let mut app = cluster.client(0).await;
    insert(&mut app, 1).await.expect("write");

    // Somebody holds a lock that read-only needs.
    let mut holder = cluster.client(0).await;
    run(&mut holder, "LOCK TABLES t WRITE").await.expect("lock");
    let refused = cluster.refused_demotion(0).await;
    assert_eq!(refused.fault, Fault::Refused, "{refused}");
    println!("refused: {refused}");
    run(&mut holder, "UNLOCK TABLES").await.expect("unlock");
    insert(&mut app, 2).await.expect("writes are open after a refusal");

    let mut transaction = cluster.client(0).await;
    run(&mut transaction, "BEGIN; INSERT INTO t (id) VALUES (3)").await.expect("an open transaction");
    let begun = Instant::now();
    let Demoted::Fenced(position) = old.demote(LONG).await.expect("demote") else { panic!("not fenced") };
    let demote = begun.elapsed();
    run(&mut transaction, "COMMIT").await.expect_err("a commit after the final position");
    run(&mut app, "SELECT 1").await.expect_err("a session outlived the demotion");
    assert!(cluster.try_client(0).await.is_err(), "the former primary admits clients");
    assert_eq!(old.attached(LONG).await.expect("attached").len(), 1, "replicas stay attached");

    let held = cluster.freeze(1, Some(&position)).await;
    assert_eq!(held.position, position);
    let promote = Instant::now();
    new.promote(&cluster.rule(1), LONG).await.expect("promote");
    let promote = promote.elapsed();
    let (_, write) = first_write(&cluster, 0, 1, 5).await;
    println!("switchover: demote {demote:.1?}, promote {promote:.1?}, first write {write:.1?}, all {:.1?}", begun.elapsed());
    old.admit_clients(true, LONG).await.expect("admit clients");
    let mut reader = cluster.client(0).await;
    becomes(&mut reader, "SELECT COUNT(*) FROM t", 3).await;

    // And back in place: the one that serves is promoted again.
    let Demoted::Fenced(_) = new.demote(LONG).await.expect("demote") else { panic!("not fenced") };
    new.promote(&cluster.rule(1), LONG).await.expect("promote again");
    let mut app = cluster.client(1).await;
    new.close_clients(LONG).await.expect("a late call closes nothing on a primary");
    insert(&mut app, 6).await.expect("write after the undo");
    // A retry of everything changes nothing.
    new.promote(&cluster.rule(1), LONG).await.expect("promote twice");
    cluster.follow(0, 1, true).await.expect("follow twice");
    insert(&mut app, 7).await.expect("write after the retries");
    (cluster, refused, write)
}

/// Has the former primary follow, and writes meanwhile; how long the write took. The server takes a second to end its life
/// as a source, but it receives and acknowledges before.
pub(crate) async fn first_write(cluster: &Cluster, old: usize, new: usize, id: u64) -> (MySqlConnection, Duration) {
    let begun = Instant::now();
    let write = async {
        let mut app = cluster.client(new).await;
        insert(&mut app, id).await.expect("write on the new primary");
        (app, begun.elapsed())
    };
    let (followed, written) = tokio::join!(cluster.follow(old, new, true), write);
    followed.expect("the old one follows");
    println!("the former primary followed after {:.1?}", begun.elapsed());
    written
}

/// What a demotion tells is final: nothing that a client is told to be written comes after it.
pub(crate) async fn is_final(recipe: &'static Recipe, test: &str) {
    let cluster = Cluster::serving(recipe, test, 1).await;
    late_ddl(&cluster).await;
    cluster.engine(0).promote(&SyncRule::none(), LONG).await.expect("promote again");
    late_decision(&cluster).await;
}

/// It comes while the demotion waits for a slower write: MariaDB has let it pass before it is read-only.
async fn late_ddl(cluster: &Cluster) {
    let (mut slow, mut late) = (cluster.client(0).await, cluster.client(0).await);
    let (mut admin, mut looks) = (cluster.admin(0).await, cluster.admin(0).await);
    let runs = |text: &str| format!("SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE '{text}%'");
    let write = async { run(&mut slow, "INSERT INTO t (id) SELECT 1 + SLEEP(1)").await };
    let demote = async {
        becomes(&mut admin, &runs("INSERT"), 1).await;
        cluster.engine(0).demote(LONG).await.expect("demote")
    };
    let ddl = async {
        becomes(&mut looks, &runs("SET %read_only"), 1).await;
        run(&mut late, "CREATE TABLE late (id INT)").await
    };
    let (written, demoted, created) = tokio::join!(write, demote, ddl);
    written.expect("it was under way");
    println!("the DDL: {created:?}");
    let Demoted::Fenced(told) = demoted else { panic!("not fenced") };
    assert_eq!(cluster.position(0).await, told);
}

/// Servers let XA PREPARE, and MySQL lets XA COMMIT pass when they are read-only.
async fn late_decision(cluster: &Cluster) {
    let begin = |id: u64| format!("XA START '{id}'; INSERT INTO t (id) VALUES ({id}); XA END '{id}'");
    let (mut prepared, mut begun) = (cluster.client(0).await, cluster.client(0).await);
    run(&mut prepared, &format!("{}; XA PREPARE '2'", begin(2))).await.expect("prepare");
    run(&mut begun, &begin(3)).await.expect("begin");
    let Demoted::Fenced(told) = cluster.engine(0).demote(LONG).await.expect("demote") else { panic!("not fenced") };
    run(&mut prepared, "XA COMMIT '2'").await.expect_err("a commit after the final position");
    run(&mut begun, "XA PREPARE '3'").await.expect_err("a promise after the final position");
    // Whoever comes back asks again at once.
    if let Ok(mut again) = cluster.try_client(0).await {
        run(&mut again, "XA COMMIT '2'").await.expect_err("a commit by another session");
    }
    assert_eq!(cluster.position(0).await, told);
}
