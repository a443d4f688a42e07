use regent_core::MemberId;

use crate::harness::{Cluster, TIMEOUT, pause_command, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_voters_continues_with_all_entries_and_its_peer_returns_as_a_learner() {
    let mut cluster = Cluster::with_elections(2, 2).await;
    cluster.create_cluster_state().await;
    assert!(cluster.member(1).propose(pause_command(true), TIMEOUT).await.unwrap().is_done());
    cluster.stop(1).await;
    assert!(cluster.member(2).logged_state().paused);
    // The membership is then only in the snapshot.
    cluster.member(2).compact_log(TIMEOUT).await.unwrap();
    cluster.member(2).take_over(MemberId(1)).await.unwrap();
    wait_state(cluster.member(2), |applied| applied.state.paused).await;

    cluster.stop(2).await;
    cluster.start(2).await;
    assert!(cluster.member(2).propose(pause_command(false), TIMEOUT).await.unwrap().is_done());
    let index = cluster.member(2).state().borrow().index;
    cluster.start(1).await;
    assert!(!wait_state(cluster.member(1), |applied| applied.index >= index).await.state.paused);
    assert!(cluster.member(1).take_over(MemberId(2)).await.is_err(), "a learner may lack entries");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_voters_cannot_take_over() {
    let cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    assert!(cluster.member(2).take_over(MemberId(1)).await.is_err());
    cluster.shutdown().await;
}
