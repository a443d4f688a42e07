use std::time::{Duration, Instant};

use regent_consensus::{ProposeError, ReadError};
use regent_core::MemberId;
use regent_core::state::Applied;
use regent_testkit::{InTime as _, assert_in_time};

use crate::harness::{Cluster, TIMEOUT, pause_command, wait_leadership, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_proposal_is_applied_on_all_members() {
    let cluster = Cluster::new(3, 3).await;
    let leader = cluster.leader().await;
    cluster.create_cluster_state().await;
    let follower = cluster.follower(leader);
    let error = cluster.member(follower).propose_local(pause_command(true), TIMEOUT).await.unwrap_err();
    assert_eq!(error, ProposeError::NotLeader(Some(MemberId(leader))));
    assert_eq!(cluster.member(follower).propose(pause_command(true), TIMEOUT).await.unwrap(), Applied::Changed);
    assert_eq!(cluster.member(follower).propose(pause_command(true), TIMEOUT).await.unwrap(), Applied::Unchanged);
    // The leader applies a command before it replies.
    assert!(cluster.member(leader).state().borrow().state.paused);
    for member in cluster.members.values() {
        wait_state(member, |applied| applied.state.paused).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_failure_causes_an_election() {
    let mut cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    let mut slowest = Duration::ZERO;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let term = cluster.member(leader).leadership().borrow().term;
        // To the other members, this looks like a crash without closed connections.
        cluster.isolate(leader, true);
        let started = Instant::now();
        let others: Vec<u64> = cluster.members.keys().copied().filter(|id| *id != leader).collect();
        let [a, b] = [others[0], others[1]].map(|id| cluster.member(id));
        tokio::select! {
            _ = wait_leadership(a, |view| view.is_leader) => {}
            _ = wait_leadership(b, |view| view.is_leader) => {}
        }
        let elapsed = started.elapsed();
        println!("new leader {elapsed:?} after the old one was isolated");
        slowest = slowest.max(elapsed);
        let next = cluster.leader_among(&others).await;
        assert!(cluster.member(next).leadership().borrow().term > term);
        assert!(cluster.member(next).propose(pause_command(true), TIMEOUT).await.unwrap().is_done());
        cluster.isolate(leader, false);
        cluster.leader().await;
    }
    println!("slowest: {slowest:?}");
    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    cluster.leader().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request() {
    let cluster = Cluster::new(3, 3).await;
    for _ in 0..4 {
        let leader = cluster.leader().await;
        let to = MemberId(leader % 3 + 1);
        let started = Instant::now();
        cluster.member(leader).transfer_leadership(to, TIMEOUT).await.unwrap();
        println!("transferred in {:?}", started.elapsed());
        assert_eq!(cluster.leader().await, to.0);
        assert!(cluster.member(leader).transfer_leadership(to, TIMEOUT).await.is_err());
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_index_needs_a_fresh_acknowledgement_by_a_majority() {
    let cluster = Cluster::new(3, 3).await;
    let leader = cluster.leader().await;
    cluster.member(leader).read_index(TIMEOUT).await.unwrap();
    let follower = cluster.follower(leader);
    assert!(matches!(cluster.member(follower).read_index(TIMEOUT).await, Err(ReadError::NotLeader(_))));
    // A read right after the partition must fail, although the leader lease is still valid.
    for _ in 0..20 {
        let leader = cluster.leader().await;
        cluster.isolate(leader, true);
        assert!(cluster.member(leader).read_index(Duration::from_millis(40)).await.is_err());
        cluster.isolate(leader, false);
    }
    let leader = cluster.leader().await;
    cluster.isolate(leader, true);
    let started = Instant::now();
    let timeout = Duration::from_millis(150);
    assert!(cluster.member(leader).read_index(timeout).await.is_err());
    assert_in_time!(started.elapsed() < timeout + Duration::from_secs(3), "{:?}", started.elapsed());
    tokio::time::sleep(Duration::from_millis(2 * cluster.timings.election_max_ms)).await;
    assert!(cluster.member(leader).read_index(timeout).await.is_err());
    cluster.isolate(leader, false);
    cluster.confirmed_leader().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_without_quorum_is_never_reported_as_applied() {
    let cluster = Cluster::new(3, 3).await;
    cluster.create_cluster_state().await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.members.keys().copied().filter(|id| *id != leader).collect();
    cluster.isolate(leader, true);
    let lost = cluster.member(leader).propose_local(pause_command(true), Duration::from_millis(100)).await;
    assert!(matches!(lost, Err(ProposeError::Unknown(_))), "{lost:?}");
    // After this wait, the isolated leader knows that it has no quorum. It accepts no proposal, and has no leader to forward to.
    tokio::time::sleep(Duration::from_millis(2 * cluster.timings.election_max_ms)).await;
    let late = cluster.member(leader).propose(pause_command(true), Duration::from_millis(300)).await;
    assert!(matches!(late, Err(ProposeError::Timeout(_) | ProposeError::Unknown(_))), "{late:?}");
    let next = cluster.leader_among(&others).await;
    assert!(!cluster.member(next).state().borrow().state.paused);
    cluster.isolate(leader, false);
    // Whatever the outcome of those proposals, all members converge.
    let marker = cluster.member(next).propose(pause_command(false), TIMEOUT).await.unwrap();
    let index = cluster.member(next).state().borrow().index;
    for member in cluster.members.values() {
        let applied = wait_state(member, |applied| applied.index >= index).await;
        assert!(!applied.state.paused, "{marker}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_is_applied_or_unknown_when_the_leader_stops() {
    let mut cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    let mut wanted = true;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let from = cluster.member(cluster.follower(leader)).clone();
        let command = pause_command(wanted);
        let proposal = tokio::spawn(async move { from.propose(command, Duration::from_secs(5)).await });
        cluster.stop(leader).await;
        let outcome = proposal.await.unwrap();
        let next = cluster.confirmed_leader().await;
        let paused = cluster.member(next).state().borrow().state.paused;
        match &outcome {
            Ok(applied) => {
                assert!(applied.is_done() && paused == wanted, "the proposal returned {applied}, but paused is {paused}")
            }
            Err(error) => assert!(matches!(error, ProposeError::Unknown(_) | ProposeError::Timeout(_)), "{error}"),
        }
        println!("leader stopped during a proposal: {outcome:?}, state has it: {}", paused == wanted);
        wanted = !paused;
        cluster.start(leader).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_is_reelected_when_the_transfer_target_is_unreachable() {
    let cluster = Cluster::with_elections(3, 3).await;
    cluster.create_cluster_state().await;
    let leader = cluster.leader().await;
    let (to, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    // The third member misses an entry, so only the old leader can win an election.
    cluster.isolate(third, true);
    cluster.member(leader).propose(pause_command(true), TIMEOUT).await.unwrap();
    cluster.isolate(to, true);
    let old = *cluster.member(leader).leadership().borrow();
    let refused = cluster.member(leader).transfer_leadership(MemberId(to), Duration::from_millis(50)).await;
    assert!(refused.is_err());
    wait_leadership(cluster.member(leader), |view| !view.is_leader).await;
    cluster.isolate(third, false);
    cluster.isolate(to, true);
    let reelected = wait_leadership(cluster.member(leader), |view| view.is_leader).await;
    assert!(reelected.term > old.term, "{reelected:?}");
    cluster.isolate(to, false);
    cluster.shutdown().await;
}

/// The test delays all links so that a request on an open connection takes two fifths of a heartbeat's timeout. A request that
/// first needs a TLS handshake exceeds that timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_gets_a_quorum_when_handshakes_exceed_the_heartbeat_timeout() {
    let cluster = Cluster::new(3, 3).await;
    let leader = cluster.leader().await;
    let next = cluster.follower(leader);
    cluster.set_latency(Duration::from_millis(cluster.timings.heartbeat_ms * 3 / 10));
    cluster.member(leader).transfer_leadership(MemberId(next), TIMEOUT).await.unwrap();
    wait_leadership(cluster.member(next), |view| view.is_leader).await;
    let reads = async {
        while cluster.member(next).read_index(Duration::from_secs(1)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, reads).await.in_time("a read confirmed by a quorum");
    cluster.shutdown().await;
}
