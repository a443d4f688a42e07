use std::time::{Duration, Instant};

use regent_consensus::{ProposeError, ReadError};
use regent_core::MemberId;
use regent_core::state::Applied;
use regent_testkit::{InTime as _, assert_in_time};

use crate::harness::{Cluster, SOON, pause, wait_leadership, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_of_a_follower_is_applied_everywhere() {
    let cluster = Cluster::new(3, 3).await;
    let leader = cluster.leader().await;
    cluster.create().await;
    let follower = cluster.follower(leader);
    let error = cluster.member(follower).propose_local(pause(true), SOON).await.unwrap_err();
    assert_eq!(error, ProposeError::NotLeader(Some(MemberId(leader))));
    assert_eq!(cluster.member(follower).propose(pause(true), SOON).await.unwrap(), Applied::Changed);
    assert_eq!(cluster.member(follower).propose(pause(true), SOON).await.unwrap(), Applied::Unchanged);
    // The leader had it applied before it answered.
    assert!(cluster.member(leader).state().borrow().state.paused);
    for member in cluster.members.values() {
        wait_state(member, |agreed| agreed.state.paused).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_death_of_the_leader_costs_one_election() {
    let mut cluster = Cluster::electing(3, 3).await;
    cluster.create().await;
    let mut slowest = Duration::ZERO;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let term = cluster.member(leader).leadership().borrow().term;
        // Cut, it dies for the others without a farewell.
        cluster.isolate(leader, true);
        let begin = Instant::now();
        let others: Vec<u64> = cluster.members.keys().copied().filter(|id| *id != leader).collect();
        let [a, b] = [others[0], others[1]].map(|id| cluster.member(id));
        tokio::select! {
            _ = wait_leadership(a, |seen| seen.is_leader) => {}
            _ = wait_leadership(b, |seen| seen.is_leader) => {}
        }
        let took = begin.elapsed();
        println!("new leader {took:?} after the old one was cut");
        slowest = slowest.max(took);
        let next = cluster.leader_among(&others).await;
        assert!(cluster.member(next).leadership().borrow().term > term);
        assert!(cluster.member(next).propose(pause(true), SOON).await.unwrap().is_done());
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
async fn leadership_is_handed_over_when_asked() {
    let cluster = Cluster::new(3, 3).await;
    for _ in 0..4 {
        let leader = cluster.leader().await;
        let to = MemberId(leader % 3 + 1);
        let begin = Instant::now();
        cluster.member(leader).transfer_leadership(to, SOON).await.unwrap();
        println!("handed over in {:?}", begin.elapsed());
        assert_eq!(cluster.leader().await, to.0);
        assert!(cluster.member(leader).transfer_leadership(to, SOON).await.is_err());
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_needs_a_majority_that_answers_after_it_began() {
    let cluster = Cluster::new(3, 3).await;
    let leader = cluster.leader().await;
    cluster.member(leader).read_index(SOON).await.unwrap();
    let follower = cluster.follower(leader);
    assert!(matches!(cluster.member(follower).read_index(SOON).await, Err(ReadError::NotLeader(_))));
    // At once: its own lease as leader has not ended, and must not count.
    for _ in 0..20 {
        let leader = cluster.leader().await;
        cluster.isolate(leader, true);
        assert!(cluster.member(leader).read_index(Duration::from_millis(40)).await.is_err());
        cluster.isolate(leader, false);
    }
    let leader = cluster.leader().await;
    cluster.isolate(leader, true);
    let begin = Instant::now();
    let limit = Duration::from_millis(150);
    assert!(cluster.member(leader).read_index(limit).await.is_err());
    assert_in_time!(begin.elapsed() < limit + Duration::from_secs(3), "{:?}", begin.elapsed());
    tokio::time::sleep(Duration::from_millis(2 * cluster.timings.election_max_ms)).await;
    assert!(cluster.member(leader).read_index(limit).await.is_err());
    cluster.isolate(leader, false);
    cluster.confirmed_leader().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_to_a_leader_without_majority_is_never_reported_as_applied() {
    let cluster = Cluster::new(3, 3).await;
    cluster.create().await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.members.keys().copied().filter(|id| *id != leader).collect();
    cluster.isolate(leader, true);
    let lost = cluster.member(leader).propose_local(pause(true), Duration::from_millis(100)).await;
    assert!(matches!(lost, Err(ProposeError::Unknown(_))), "{lost:?}");
    // Later it knows that it has no majority, and takes nothing; forwarding finds nobody.
    tokio::time::sleep(Duration::from_millis(2 * cluster.timings.election_max_ms)).await;
    let late = cluster.member(leader).propose(pause(true), Duration::from_millis(300)).await;
    assert!(matches!(late, Err(ProposeError::Timeout(_) | ProposeError::Unknown(_))), "{late:?}");
    let next = cluster.leader_among(&others).await;
    assert!(!cluster.member(next).state().borrow().state.paused);
    cluster.isolate(leader, false);
    // Whatever became of it, all agree in the end.
    let marker = cluster.member(next).propose(pause(false), SOON).await.unwrap();
    let index = cluster.member(next).state().borrow().index;
    for member in cluster.members.values() {
        let agreed = wait_state(member, |agreed| agreed.index >= index).await;
        assert!(!agreed.state.paused, "{marker}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_whose_leader_dies_is_unknown_or_decided() {
    let mut cluster = Cluster::electing(3, 3).await;
    cluster.create().await;
    let mut wanted = true;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let from = cluster.member(cluster.follower(leader)).clone();
        let command = pause(wanted);
        let proposal = tokio::spawn(async move { from.propose(command, Duration::from_secs(5)).await });
        cluster.stop(leader).await;
        let outcome = proposal.await.unwrap();
        let next = cluster.confirmed_leader().await;
        let paused = cluster.member(next).state().borrow().state.paused;
        match &outcome {
            Ok(applied) => assert!(applied.is_done() && paused == wanted, "said {applied}, state {paused}"),
            Err(error) => assert!(matches!(error, ProposeError::Unknown(_) | ProposeError::Timeout(_)), "{error}"),
        }
        println!("leader stopped during a proposal: {outcome:?}, state has it: {}", paused == wanted);
        wanted = !paused;
        cluster.start(leader).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_successor_does_not_answer_leads_again() {
    let cluster = Cluster::electing(3, 3).await;
    cluster.create().await;
    let leader = cluster.leader().await;
    let (to, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    // The third misses an entry: only the old leader can win an election.
    cluster.isolate(third, true);
    cluster.member(leader).propose(pause(true), SOON).await.unwrap();
    cluster.isolate(to, true);
    let old = *cluster.member(leader).leadership().borrow();
    let refused = cluster.member(leader).transfer_leadership(MemberId(to), Duration::from_millis(50)).await;
    assert!(refused.is_err());
    wait_leadership(cluster.member(leader), |seen| !seen.is_leader).await;
    cluster.isolate(third, false);
    cluster.isolate(to, true);
    let again = wait_leadership(cluster.member(leader), |seen| seen.is_leader).await;
    assert!(again.term > old.term, "{again:?}");
    cluster.isolate(to, false);
    cluster.shutdown().await;
}

/// An exchange takes two fifths of a heartbeat's deadline, and with a handshake more than all of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_reaches_members_that_are_too_far_away_for_a_handshake_in_each_heartbeat() {
    let cluster = Cluster::new(3, 3).await;
    let leader = cluster.leader().await;
    let next = cluster.follower(leader);
    cluster.delay(Duration::from_millis(cluster.timings.heartbeat_ms * 3 / 10));
    cluster.member(leader).transfer_leadership(MemberId(next), SOON).await.unwrap();
    wait_leadership(cluster.member(next), |seen| seen.is_leader).await;
    let reads = async {
        while cluster.member(next).read_index(Duration::from_secs(1)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(SOON, reads).await.in_time("a round that a majority answers");
    cluster.shutdown().await;
}
