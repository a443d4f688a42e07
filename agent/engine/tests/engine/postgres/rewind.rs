//! Rewinding members whose histories have diverged.

use regent_core::Position;
use regent_engine::traits::{Health as _, Lifecycle as _, Replication as _, SyncReplication as _, WalRecovery as _};
use regent_engine::{Donor, Fault, Host as _, SyncRule};
use regent_supervisor::protocol::{Job, Rpc, RpcReply};

use super::{Cluster, connect_app, count_rows};
use crate::support::wait::{TIMEOUT, until};

async fn write(port: u16, first: i64) {
    let mut connection = connect_app(port).await.expect("connect as the application");
    let sql = format!("INSERT INTO t SELECT generate_series({first}, {first} + 99)");
    sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut connection).await.expect("write");
}

/// Three members that each wrote different rows as an isolated primary. The second one remains the primary.
async fn diverged_cluster(name: &str) -> Cluster {
    let mut cluster = Cluster::new(name, 3).await;
    let written = cluster.members[0].engine.status(TIMEOUT).await.expect("the primary's position").position;
    for replica in &cluster.members[1..] {
        // Commits wait for only one replica, so let each replica catch up to be sure that it has the table.
        replica.engine.freeze_receiver(&replica.host, Some(&written), TIMEOUT).await.expect("stop the receiver");
    }
    cluster.members[0].engine.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("switch to async");
    write(cluster.members[0].port, 1000).await;
    cluster.members[0].kill_tree();
    for (replica, (first, epoch)) in cluster.members[1..].iter().zip([(2000, 3), (3000, 4)]) {
        replica.engine.skip_timeline_ids(&replica.host, epoch, TIMEOUT).await.expect("a new timeline");
        replica.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
        write(replica.port, first).await;
    }
    cluster.primary = 1;
    // Before version 16, a rewind is refused until the new primary has written a checkpoint.
    cluster.members[1].engine.prepare_stop(TIMEOUT).await.expect("a checkpoint");
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_members_are_rewound_and_keep_their_data_if_the_donor_is_unreachable() {
    let cluster = diverged_cluster("pg-rewound").await;
    let donor = cluster.donor();
    let old = &cluster.members[0];
    old.host.start(&old.engine).await;
    old.stop().await;

    let unreachable = Donor { port: 1, ..donor.clone() };
    old.engine.rewind(&old.host, &unreachable).await.expect_err("an unreachable donor");
    let untouched = old.host.call_supervisor(Rpc::Run(Job::Inspect), TIMEOUT).await.expect("inspect");
    assert!(matches!(untouched, RpcReply::Inspected { empty: false, .. }), "{untouched:?}");

    old.engine.rewind(&old.host, &donor).await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    old.host.start(&old.engine).await;
    cluster.follow(0, true).await;
    cluster.wait_attached(1).await;
    old.engine.admit_clients(true, TIMEOUT).await.expect("admit clients");
    let primary = &cluster.members[1];
    primary.engine.set_sync_rule(&primary.sync_rule(1, 3), TIMEOUT).await.expect("require the rewound member's acknowledgement");
    write(primary.port, 4000).await;
    assert_eq!(
        (count_rows(old.port).await, count_rows(primary.port).await),
        (200, 200),
        "the diverged rows are replaced by the primary's"
    );

    // The third member forked from the same timeline at the same LSN as the primary.
    let third = &cluster.members[2];
    third.stop().await;
    third.engine.rewind(&third.host, &donor).await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    third.host.start(&third.engine).await;
    cluster.follow(2, true).await;
    cluster.wait_attached(0).await;
    assert_eq!(count_rows(primary.port).await, 200);
}

/// Kills the primary and stops both replicas' receivers. Returns their indexes, the more advanced replica first.
async fn kill_primary_and_stop_receivers(cluster: &Cluster) -> (usize, usize) {
    cluster.members[0].kill_tree();
    let (second, third) =
        (cluster.members[1].freeze_receiver().await.position, cluster.members[2].freeze_receiver().await.position);
    if second.contains(&third) { (1, 2) } else { (2, 1) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_follow_across_skipped_timeline_ids() {
    let mut cluster = Cluster::new("pg-skip-timelines", 3).await;
    let (next, other) = kill_primary_and_stop_receivers(&cluster).await;
    let primary = &cluster.members[next];
    primary.engine.skip_timeline_ids(&primary.host, 6, TIMEOUT).await.expect("skip three timelines");
    // The startup process keeps polling for newer timelines, and must ignore the placeholder history files of the skipped IDs.
    primary.freeze_receiver().await;
    primary.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    cluster.primary = next;
    assert_eq!(timeline(&cluster, next).await, 6);
    cluster.follow(other, true).await;
    cluster.wait_attached(1).await;
    write(cluster.members[next].port, 1000).await;

    // The placeholder history files were replicated, and must not prevent a start.
    let replica = &cluster.members[other];
    replica.kill_tree();
    replica.host.start(&replica.engine).await;
    cluster.follow(other, true).await;
    cluster.wait_attached(1).await;
    // A promotion that is abandoned after skipping timelines must not prevent a start either.
    let frozen = replica.freeze_receiver().await;
    replica.engine.skip_timeline_ids(&replica.host, 9, TIMEOUT).await.expect("skip two timelines");
    replica.kill_tree();
    replica.host.start(&replica.engine).await;
    assert_eq!(replica.freeze_receiver().await.position, frozen.position);
    cluster.follow(other, true).await;
    cluster.wait_attached(1).await;
    replica.engine.admit_clients(true, TIMEOUT).await.expect("admit clients");
    assert_eq!(count_rows(replica.port).await, 100);
}

async fn timeline(cluster: &Cluster, member: usize) -> u32 {
    match cluster.members[member].engine.status(TIMEOUT).await.expect("status").position {
        Position::Postgres(position) => position.timeline,
        other => panic!("{other}"),
    }
}

/// A replica learned of a timeline whose primary died before writing to it. PostgreSQL keeps requesting that timeline until it
/// restarts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_waiting_for_a_lost_timeline_is_detected_and_rewound() {
    let mut cluster = Cluster::new("pg-wrong-timeline", 3).await;
    let (next, other) = kill_primary_and_stop_receivers(&cluster).await;
    let third = &cluster.members[other];
    let wal_dir = third.host.real_path(&third.host.data_dir()).join("pg_wal");
    let Position::Postgres(at) = third.freeze_receiver().await.position else { panic!("not a WAL position") };
    std::fs::write(wal_dir.join("00000003.history"), format!("{}\t{}\tx\n", at.timeline, at.lsn)).expect("a history file");
    std::os::unix::fs::chown(wal_dir.join("00000003.history"), Some(999), Some(999)).expect("change the file's owner");
    until("the new target", async || {
        let log = third.host.log_tail();
        if log.contains("new target timeline is 3") { Ok(()) } else { Err(log) }
    })
    .await;

    let primary = &cluster.members[next];
    primary.engine.skip_timeline_ids(&primary.host, 4, TIMEOUT).await.expect("a new timeline");
    primary.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    cluster.primary = next;
    cluster.follow(other, true).await;
    let error = until("divergence", async || match third.engine.status(TIMEOUT).await.expect("status").receiver {
        Some(receiver) if receiver.diverged => Ok(receiver.error),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert!(error.contains("waits for timeline 3"), "{error}");
    third.stop().await;
    third.engine.rewind(&third.host, &cluster.donor()).await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    third.host.start(&third.engine).await;
    cluster.follow(other, true).await;
    cluster.wait_attached(1).await;
}

/// No member still has the WAL that the former primary would need after the rewind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewind_is_refused_if_the_primary_was_cloned_after_the_fork() {
    let mut cluster = diverged_cluster("pg-younger").await;
    cluster.members[2].stop().await;
    cluster.reclone(2).await;
    cluster.members[1].kill_tree();
    let third = &cluster.members[2];
    third.freeze_receiver().await;
    third.engine.skip_timeline_ids(&third.host, 5, TIMEOUT).await.expect("a new timeline");
    third.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    cluster.primary = 2;

    let old = &cluster.members[0];
    old.host.start(&old.engine).await;
    old.stop().await;
    let refused =
        old.engine.rewind(&old.host, &cluster.donor()).await.expect_err("rewind from a donor that lacks the WAL since the fork");
    assert_eq!(refused.fault, Fault::Diverged, "{refused}");
    let untouched = old.host.call_supervisor(Rpc::Run(Job::Inspect), TIMEOUT).await.expect("inspect");
    assert!(matches!(untouched, RpcReply::Inspected { empty: false, .. }), "{untouched:?}");
}
