use std::time::Duration;

use regent_consensus::{Consensus, IdentityError, StartError, Timings};
use regent_core::MemberId;
use regent_testkit::{InTime as _, assert_in_time};

use crate::harness::{Cluster, TIMEOUT, pause_command, wait_leadership, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicated_state_survives_twenty_member_restarts() {
    let mut cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    for round in 0..20_u64 {
        let paused = round % 2 == 0;
        assert!(cluster.member(1).propose(pause_command(paused), TIMEOUT).await.unwrap().is_done());
        let id = round % 3 + 1;
        let index = wait_state(cluster.member(id), |applied| applied.state.paused == paused).await.index;
        let nonce = cluster.member(id).identity().nonce;
        cluster.stop(id).await;
        cluster.start(id).await;
        assert_eq!(cluster.member(id).identity().nonce, nonce);
        assert!(!cluster.member(id).was_empty());
        cluster.member(id).wait_for_recovery(TIMEOUT).await.unwrap();
        let applied = wait_state(cluster.member(id), |applied| applied.index >= index).await;
        assert_eq!(applied.state.paused, paused, "round {round}");
        cluster.leader().await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_log_compaction_and_a_restart() {
    let mut cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    assert!(cluster.member(1).propose(pause_command(true), TIMEOUT).await.unwrap().is_done());
    let index = wait_state(cluster.member(2), |applied| applied.state.paused).await.index;
    cluster.member(2).compact_log(TIMEOUT).await.unwrap();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while cluster.member(2).metrics().purged < index {
        assert_in_time!(tokio::time::Instant::now() < deadline, "{:?}", cluster.member(2).metrics());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    cluster.stop(2).await;
    cluster.start(2).await;
    wait_state(cluster.member(2), |applied| applied.state.paused && applied.state.created.is_some()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_leader_must_be_elected_again() {
    let mut cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    let leader = cluster.leader().await;
    let term = cluster.member(leader).leadership().borrow().term;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    cluster.start(leader).await;
    // Long enough for several election time-outs.
    tokio::time::sleep(Duration::from_millis(6 * cluster.timings.election_max_ms)).await;
    let view = *cluster.member(leader).leadership().borrow();
    assert!(!view.is_leader, "{view:?}");
    assert_eq!(view.term, term, "pre-votes without a majority must not raise the term");
    assert_eq!(cluster.member(leader).state().borrow().state.created.as_ref().unwrap().cluster_id, "c0ffee");
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.start(id).await;
    }
    let next = cluster.leader().await;
    let view = wait_leadership(cluster.member(next), |view| view.is_leader).await;
    assert!(view.term > term);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_in_use_or_of_another_member_is_refused() {
    let cluster = Cluster::new(3, 3).await;
    let mut duplicate = cluster.options(1);
    duplicate.listen = crate::harness::free_port().await;
    let error = Consensus::start(duplicate).await.unwrap_err();
    assert!(matches!(error, StartError::Identity(IdentityError::Disk(_))), "{error}");
    println!("{error}");
    let mut foreign = cluster.options(2);
    foreign.raft_dir = cluster.options(1).raft_dir;
    let error = Consensus::start(foreign).await.unwrap_err();
    assert!(matches!(error, StartError::Identity(IdentityError::Foreign { .. })), "{error}");
    println!("{error}");
    let mut wrong = cluster.options(2);
    wrong.id = MemberId(3);
    let error = Consensus::start(wrong).await.unwrap_err();
    assert!(matches!(error, StartError::Certificate { .. }), "{error}");
    println!("{error}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_behind_the_purged_log_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::new(3, 3).await;
    cluster.create_cluster_state().await;
    let leader = cluster.leader().await;
    let offline = cluster.follower(leader);
    cluster.stop(offline).await;
    for round in 0..1100 {
        cluster.member(leader).propose(pause_command(round % 2 == 0), TIMEOUT).await.unwrap();
    }
    assert!(cluster.member(leader).metrics().snapshot > 0);
    let index = cluster.member(leader).state().borrow().index;
    cluster.start(offline).await;
    wait_state(cluster.member(offline), |applied| applied.index >= index).await;
    // The installed snapshot survives a restart.
    cluster.stop(offline).await;
    cluster.start(offline).await;
    let applied = wait_state(cluster.member(offline), |applied| applied.index >= index).await;
    assert!(applied.state.created.is_some());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_the_consensus_handle_releases_the_raft_directory() {
    let mut cluster = Cluster::new(3, 3).await;
    let failure = cluster.member(3).failure();
    drop(cluster.members.remove(&3));
    let restart = async {
        loop {
            match Consensus::start(cluster.options(3)).await {
                Ok(member) => return member,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let member = tokio::time::timeout(TIMEOUT, restart).await.in_time("the restart");
    assert_eq!(*failure.borrow(), None);
    cluster.members.insert(3, member);
    cluster.leader().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_timings_take_effect_in_a_running_cluster() {
    let cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    for (lease_ms, paused) in [(4500, true), (2400, false)] {
        let timings = Timings::of(&regent_core::Settings::with_lease(lease_ms));
        let term = cluster.member(1).leadership().borrow().term;
        (1..=3).for_each(|id| cluster.member(id).set_timings(timings).unwrap());
        wait_leadership(cluster.member(1), |view| view.term > term && view.leader.is_some()).await;
        assert!(cluster.member(1).propose(pause_command(paused), TIMEOUT).await.unwrap().is_done());
        for id in 1..=3 {
            wait_state(cluster.member(id), |applied| applied.state.paused == paused && applied.state.created.is_some()).await;
            assert_eq!(*cluster.member(id).failure().borrow(), None);
        }
    }
    cluster.shutdown().await;
}
