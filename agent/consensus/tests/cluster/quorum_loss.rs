use std::time::Duration;

use regent_consensus::recover_quorum;
use regent_core::MemberId;

use crate::harness::{CLUSTER, Cluster, TIMEOUT, pause_command, wait_leadership, wait_state};

/// The members declared lost return, and form a majority of the old voters. Their commits must not reach the survivor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_recovered_from_quorum_loss_keeps_its_raft_log_when_the_lost_majority_returns() {
    let mut cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    assert!(cluster.member(1).propose(pause_command(true), TIMEOUT).await.unwrap().is_done());
    wait_state(cluster.member(2), |applied| applied.state.paused).await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    let (dir, address) = (cluster.options(2).raft_dir, cluster.address(2).to_string());
    for _attempt in 0..2 {
        recover_quorum(&dir, MemberId(2), CLUSTER, &address, MemberId(3)).await.unwrap();
    }
    cluster.start(2).await;
    wait_leadership(cluster.member(2), |view| view.is_leader).await;
    let survivor = wait_state(cluster.member(2), |applied| applied.state.is_declared_lost(MemberId(1))).await;
    assert!(survivor.state.paused, "previously committed state is kept");
    assert_eq!(survivor.state.created.as_ref().unwrap().generation, 3);

    cluster.start(1).await;
    cluster.start(3).await;
    let leader = cluster.leader_among(&[1, 3]).await;
    assert!(cluster.member(leader).propose(pause_command(false), TIMEOUT).await.unwrap().is_done());
    tokio::time::sleep(Duration::from_millis(3 * cluster.timings.election_max_ms)).await;
    let view = *cluster.member(2).leadership().borrow();
    assert!(view.is_leader && cluster.member(2).state().borrow().state.paused, "{view:?}");
    assert!(cluster.member(2).read_index(TIMEOUT).await.is_ok(), "the survivor alone forms a quorum");
    cluster.shutdown().await;
}
