//! What replicas have received of a primary that died: in part, by one of them only, or not applied yet.

use regent_engine::{Demoted, Fault, Held, SyncRule, Upstream};

use super::support::cluster::Cluster;
use super::support::sql::{becomes, insert, number, run, run_within};
use super::support::tear_last_relay_log;
use super::support::wait::{BULK, LONG, until_within};
use super::{MYSQL, SECOND};

/// A cluster whose first primary died while it sent 192 MB of one transaction, and what m2 and m3 hold: neither has all of it,
/// or `second_has_it`.
async fn half_sent(test: &str, second_has_it: bool) -> (Cluster, [Held; 2]) {
    for _ in 0..5 {
        let cluster = Cluster::serving(&MYSQL, test, 3).await;
        cluster.semi_sync().await;
        // As many events, not packed into one.
        run(&mut cluster.admin(0).await, "SET GLOBAL binlog_transaction_compression = OFF").await.expect("set");
        let mut client = cluster.client(0).await;
        run(&mut client, "CREATE TABLE big (body LONGBLOB); INSERT INTO t (id) VALUES (1)").await.expect("create and write");
        let before = cluster.position(0).await;
        let commit = tokio::spawn(async move {
            let row = "SELECT REPEAT('x', 4000000)";
            run_within(BULK, &mut client, &format!("INSERT INTO big {}", [row; 48].join(" UNION ALL "))).await
        });
        let mut replicas = [cluster.admin(1).await, cluster.admin(2).await];
        // Their receivers have the beginning, and their appliers have begun.
        let begun = "SELECT COUNT(*) FROM performance_schema.replication_applier_status_by_coordinator c, \
             performance_schema.replication_connection_status s WHERE c.PROCESSING_TRANSACTION = s.QUEUEING_TRANSACTION \
             AND s.QUEUEING_TRANSACTION <> ''";
        until_within(BULK, "the transaction is under way", async || {
            let all_begun = number(&mut replicas[0], begun).await * number(&mut replicas[1], begun).await > 0;
            if all_begun || commit.is_finished() { Ok(()) } else { Err("not yet".to_owned()) }
        })
        .await;
        let committed = if second_has_it {
            cluster.members[2].host.stand_still();
            let committed = commit.await;
            cluster.members[0].host.kill9();
            cluster.members[2].host.go_on();
            committed
        } else {
            cluster.members[0].host.kill9();
            commit.await
        };
        let held = [cluster.freeze(1, None).await, cluster.freeze(2, None).await];
        let whole = held.each_ref().map(|held| !before.contains(&held.position));
        if whole == [second_has_it, false] {
            assert_eq!(committed.expect("the client's task").is_ok(), second_has_it, "acknowledged without a replica");
            return (cluster, held);
        }
        println!("this test stood still while the transaction went on (whole: {whole:?}): once more");
    }
    panic!("the fault came too late five times");
}

#[tokio::test]
async fn a_promotion_does_not_wait_for_a_transaction_that_came_only_in_part() {
    let (cluster, [held, _]) = half_sent("mysql-torn", false).await;
    // The server itself would wait for a minute; the deadline is shorter.
    cluster.engine(1).promote(&SyncRule { required_acks: 0, ..cluster.rule(1) }, LONG).await.expect("promote");
    let mut app = cluster.client(1).await;
    insert(&mut app, 2).await.expect("a write on the new primary");
    assert_eq!(number(&mut app, "SELECT COUNT(*) FROM big").await, 0, "a part of it is there");
    assert!(cluster.position(1).await.contains(&held.position));
    // Nor does the other replica make the part a whole with what comes next.
    cluster.follow(2, 1, true).await.expect("follow");
    let mut third = cluster.admin(2).await;
    becomes(&mut third, "SELECT COUNT(*) FROM app_db.t", 2).await;
    assert_eq!(number(&mut third, "SELECT COUNT(*) FROM app_db.big").await, 0, "a part of it is on the other replica");
    cluster.rejoin(0, 1).await;
    becomes(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM app_db.t", 2).await;

    // The applier that was ended that way starts again.
    let Demoted::Fenced(position) = cluster.engine(1).demote(LONG).await.expect("demote") else { panic!("not fenced") };
    cluster.freeze(0, Some(&position)).await;
    cluster.engine(0).promote(&SyncRule { required_acks: 0, ..cluster.rule(0) }, LONG).await.expect("promote m1");
    cluster.follow(1, 0, true).await.expect("follow m1 again");
    insert(&mut cluster.client(0).await, 3).await.expect("write");
    becomes(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.t", 3).await;
}

#[tokio::test]
async fn a_transaction_that_one_replica_has_and_the_other_only_in_part_comes_to_both() {
    let (cluster, [first, second]) = half_sent("mysql-half", true).await;
    assert!(first.position.contains(&second.position));
    let upstream = Upstream { primary_position: Some(first.position.clone()), ..cluster.upstream(1, true) };
    let (rule, follow) = (cluster.rule(1), cluster.engine(2).follow(&upstream, LONG));
    let (promoted, followed) = tokio::join!(cluster.engine(1).promote(&rule, BULK), follow);
    promoted.expect("promote");
    followed.expect("follow");
    let written = run_within(BULK, &mut cluster.client(1).await, "INSERT INTO t (id) VALUES (2)").await;
    written.expect("a write on the new primary");
    let mut late = cluster.admin(2).await;
    becomes(&mut late, "SELECT COUNT(*) FROM app_db.t", 2).await;
    assert_eq!(number(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.big").await, 48);
    assert_eq!(number(&mut late, "SELECT COUNT(*) FROM app_db.big").await, 48, "acknowledged rows are missing");
}

#[tokio::test]
async fn an_acknowledged_transaction_survives_unapplied_in_the_relay_log() {
    let cluster = Cluster::serving(&MYSQL, "mysql-relay", 3).await;
    cluster.semi_sync().await;
    cluster.freeze(2, None).await;
    let mut admin = cluster.admin(1).await;
    run(&mut admin, "STOP REPLICA SQL_THREAD").await.expect("stop the applier");
    let mut app = cluster.client(0).await;
    for id in 1..=3 {
        insert(&mut app, id).await.expect("acknowledged by m2");
    }
    let written = cluster.position(0).await;
    cluster.members[0].host.kill9();
    cluster.members[1].host.kill9();
    // It was receiving a large transaction: servers before 8.4.2 would never apply again.
    tear_last_relay_log(&cluster.members[1].host.outside(&cluster.members[1].host.data_dir()));
    cluster.start(1).await;

    let (held, _) = cluster.timed_freeze(1).await;
    assert!(held.position.contains(&written), "{} lacks some of {written}", held.position);
    let status = cluster.status(1).await;
    assert!(!status.receiver.expect("a channel").connected, "a frozen replica received after its restart");
    cluster.fit(1).await;
    cluster.engine(1).promote(&SyncRule::none(), LONG).await.expect("promote");
    assert_eq!(number(&mut cluster.client(1).await, "SELECT COUNT(*) FROM t").await, 3);

    // A change of source while transactions are received and not applied keeps them too.
    cluster.follow(2, 1, true).await.expect("m3 follows m2");
    let mut holder = cluster.admin(2).await;
    becomes(&mut holder, "SELECT COUNT(*) FROM app_db.t", 3).await;
    run(&mut holder, "LOCK TABLES app_db.t READ").await.expect("hold up the applier");
    insert(&mut cluster.client(1).await, 4).await.expect("write");
    let written = cluster.position(1).await;
    cluster.holds(2, &written).await;
    cluster.members[1].host.kill9();
    let moved = Upstream { port: cluster.ports.nobody(), primary_position: Some(written.clone()), ..cluster.upstream(1, true) };
    cluster.engine(2).follow(&moved, LONG).await.expect("point at another source, even if nobody is there");
    assert!(cluster.position(2).await.contains(&written), "the change of source forgot what was received");
    let refused = cluster.engine(2).promote(&SyncRule::none(), 3 * SECOND).await.expect_err("promote before all is applied");
    assert!(refused.fault.is_refusal() || refused.fault == Fault::Timeout, "{refused}");
    let status = cluster.status(2).await;
    assert!(!status.writable && !status.open, "{status:?}");
    run(&mut holder, "UNLOCK TABLES").await.expect("let the applier go");
    cluster.engine(2).promote(&SyncRule::none(), LONG).await.expect("promote");
    assert_eq!(number(&mut cluster.client(2).await, "SELECT COUNT(*) FROM t").await, 4);
}

#[tokio::test]
async fn a_replay_is_not_over_while_its_last_transaction_is_being_applied() {
    let cluster = Cluster::serving(&MYSQL, "mysql-last", 2).await;
    let (engine, host) = (cluster.engine(1), &cluster.members[1].host);
    let look = async || engine.alone().expect("it restores").replayed(host, LONG).await.expect("look");
    let (mut holder, mut replica) = (cluster.admin(1).await, cluster.admin(1).await);
    let mut client = cluster.client(0).await;
    insert(&mut client, 1).await.expect("write");
    becomes(&mut replica, "SELECT COUNT(*) FROM app_db.t", 1).await;
    run(&mut holder, "LOCK TABLES app_db.t READ").await.expect("lock");
    insert(&mut client, 2).await.expect("write");
    let states = "SELECT COUNT(*) FROM performance_schema.threads \
         WHERE PROCESSLIST_STATE LIKE '% has read all relay log%' OR PROCESSLIST_STATE = 'Waiting for table metadata lock'";
    becomes(&mut replica, states, 2).await;
    let held_up = look().await;
    assert!(!held_up.is_over);

    run(&mut holder, "UNLOCK TABLES").await.expect("unlock");
    until_within(LONG, "it is over, and has shown its work", async || {
        let now = look().await;
        if now.is_over && now.work > held_up.work { Ok(()) } else { Err(format!("{now:?}")) }
    })
    .await;
}
