use std::time::Duration;

use regent_consensus::{Consensus, IdentityError, StartError, Timings};
use regent_core::MemberId;
use regent_testkit::{InTime as _, assert_in_time};

use crate::harness::{Cluster, SOON, pause, wait_leadership, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_restarts_keep_the_state() {
    let mut cluster = Cluster::electing(3, 3).await;
    cluster.create().await;
    for round in 0..20_u64 {
        let paused = round % 2 == 0;
        assert!(cluster.member(1).propose(pause(paused), SOON).await.unwrap().is_done());
        let id = round % 3 + 1;
        let index = wait_state(cluster.member(id), |agreed| agreed.state.paused == paused).await.index;
        let identity = cluster.member(id).identity().nonce;
        cluster.stop(id).await;
        cluster.start(id).await;
        assert_eq!(cluster.member(id).identity().nonce, identity);
        assert!(!cluster.member(id).was_empty());
        cluster.member(id).wait_for_recovery(SOON).await.unwrap();
        let agreed = wait_state(cluster.member(id), |agreed| agreed.index >= index).await;
        assert_eq!(agreed.state.paused, paused, "round {round}");
        cluster.leader().await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_forgot_its_past_has_the_state_still() {
    let mut cluster = Cluster::electing(3, 3).await;
    cluster.create().await;
    assert!(cluster.member(1).propose(pause(true), SOON).await.unwrap().is_done());
    let index = wait_state(cluster.member(2), |agreed| agreed.state.paused).await.index;
    cluster.member(2).forget_past(SOON).await.unwrap();
    let until = tokio::time::Instant::now() + SOON;
    while cluster.member(2).metrics().purged < index {
        assert_in_time!(tokio::time::Instant::now() < until, "{:?}", cluster.member(2).metrics());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    cluster.stop(2).await;
    cluster.start(2).await;
    wait_state(cluster.member(2), |agreed| agreed.state.paused && agreed.state.created.is_some()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_is_no_leader_without_an_election() {
    let mut cluster = Cluster::electing(3, 3).await;
    cluster.create().await;
    let leader = cluster.leader().await;
    let term = cluster.member(leader).leadership().borrow().term;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    cluster.start(leader).await;
    // Long enough for several election time-outs.
    tokio::time::sleep(Duration::from_millis(6 * cluster.timings.election_max_ms)).await;
    let seen = *cluster.member(leader).leadership().borrow();
    assert!(!seen.is_leader, "{seen:?}");
    assert_eq!(seen.term, term, "pre-votes without a majority must not raise the term");
    assert_eq!(cluster.member(leader).state().borrow().state.created.as_ref().unwrap().cluster_id, "c0ffee");
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.start(id).await;
    }
    let next = cluster.leader().await;
    let seen = wait_leadership(cluster.member(next), |seen| seen.is_leader).await;
    assert!(seen.term > term);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_in_use_or_of_another_member_is_refused() {
    let cluster = Cluster::new(3, 3).await;
    let mut again = cluster.options(1);
    again.listen = crate::harness::free_port().await;
    let error = Consensus::start(again).await.unwrap_err();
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
async fn a_member_that_was_away_for_long_comes_back_by_a_snapshot() {
    let mut cluster = Cluster::new(3, 3).await;
    cluster.create().await;
    let leader = cluster.leader().await;
    let away = cluster.follower(leader);
    cluster.stop(away).await;
    for round in 0..1100 {
        cluster.member(leader).propose(pause(round % 2 == 0), SOON).await.unwrap();
    }
    assert!(cluster.member(leader).metrics().snapshot > 0);
    let index = cluster.member(leader).state().borrow().index;
    cluster.start(away).await;
    wait_state(cluster.member(away), |agreed| agreed.index >= index).await;
    // And what it has now, it keeps.
    cluster.stop(away).await;
    cluster.start(away).await;
    let agreed = wait_state(cluster.member(away), |agreed| agreed.index >= index).await;
    assert!(agreed.state.created.is_some());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_member_lets_go_of_its_directory() {
    let mut cluster = Cluster::new(3, 3).await;
    let failure = cluster.member(3).failure();
    drop(cluster.members.remove(&3));
    let again = async {
        loop {
            match Consensus::start(cluster.options(3)).await {
                Ok(member) => return member,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let member = tokio::time::timeout(SOON, again).await.in_time("the restart");
    assert_eq!(*failure.borrow(), None);
    cluster.members.insert(3, member);
    cluster.leader().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_timings_take_effect_in_a_running_cluster() {
    let cluster = Cluster::electing(3, 3).await;
    cluster.create().await;
    for (lease_ms, paused) in [(4500, true), (2400, false)] {
        let timings = Timings::of(&regent_core::Settings::with_lease(lease_ms));
        let term = cluster.member(1).leadership().borrow().term;
        (1..=3).for_each(|id| cluster.member(id).set_timings(timings).unwrap());
        wait_leadership(cluster.member(1), |seen| seen.term > term && seen.leader.is_some()).await;
        assert!(cluster.member(1).propose(pause(paused), SOON).await.unwrap().is_done());
        for id in 1..=3 {
            wait_state(cluster.member(id), |agreed| agreed.state.paused == paused && agreed.state.created.is_some()).await;
            assert_eq!(*cluster.member(id).failure().borrow(), None);
        }
    }
    cluster.shutdown().await;
}
