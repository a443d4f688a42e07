use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use regent_consensus::{Consensus, Holder, InitialiseError, Tls, call_address};
use regent_core::message::{Join, PeerReply, PeerRequest};
use regent_core::state::MemberInfo;
use regent_core::{EngineKind, MemberId};

use crate::harness::{CLUSTER, Cluster, TIMEOUT, pause_command, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_added_and_removed_one_at_a_time() {
    let mut cluster = Cluster::new(4, 3).await;
    cluster.create_cluster_state().await;
    let leader = *cluster.members.iter().find(|(_, member)| member.leadership().borrow().is_leader).unwrap().0;
    let four = MemberId(4);
    let address = cluster.options(leader).peers[&four].clone();
    assert!(cluster.member(leader).promote_voter(four, TIMEOUT).await.is_err(), "not a learner yet");
    cluster.member(leader).add_learner(four, &address, TIMEOUT).await.unwrap();
    wait_state(cluster.member(4), |applied| applied.state.created.is_some()).await;
    assert_eq!(cluster.member(leader).metrics().learners, [four]);
    cluster.member(leader).promote_voter(four, TIMEOUT).await.unwrap();
    assert_eq!(cluster.member(leader).metrics().voters.len(), 4);
    let removed = cluster.follower(leader);
    cluster.member(leader).remove(MemberId(removed), TIMEOUT).await.unwrap();
    cluster.stop(removed).await;
    assert_eq!(cluster.member(leader).metrics().voters.len(), 3);
    assert!(!cluster.member(leader).metrics().voters.contains(&MemberId(removed)));
    assert!(cluster.member(4).propose(pause_command(true), TIMEOUT).await.unwrap().is_done());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_member_is_replaced_in_one_change() {
    let mut cluster = Cluster::new(4, 3).await;
    let leader = *cluster.members.iter().find(|(_, member)| member.leadership().borrow().is_leader).unwrap().0;
    let lost = MemberId(cluster.follower(leader));
    cluster.stop(lost.0).await;
    let address = cluster.options(leader).peers[&MemberId(4)].clone();
    cluster.member(leader).add_learner(MemberId(4), &address, TIMEOUT).await.unwrap();
    cluster.member(leader).replace_voter(lost, MemberId(4), TIMEOUT).await.unwrap();
    let view = cluster.member(leader).metrics();
    assert!(view.voters.contains(&MemberId(4)) && !view.voters.contains(&lost) && view.voters.len() == 3, "{view:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_joint_change_finishes_with_its_target_voters() {
    let mut cluster = Cluster::new(4, 3).await;
    cluster.create_cluster_state().await;
    let leader = current_leader(&cluster);
    let address = cluster.options(leader).peers[&MemberId(4)].clone();
    cluster.member(leader).add_learner(MemberId(4), &address, TIMEOUT).await.unwrap();
    let leaving = cluster.follower(leader);
    let staying = (1..=3).find(|id| *id != leader && *id != leaving).unwrap();
    // The new voters have no majority, so the change times out in the joint consensus phase.
    cluster.stop(staying).await;
    cluster.stop(4).await;
    cluster.member(leader).replace_voter(MemberId(leaving), MemberId(4), Duration::from_secs(1)).await.unwrap_err();
    cluster.start(staying).await;
    assert!(cluster.member(staying).propose(pause_command(true), TIMEOUT).await.unwrap().is_done());
    let current = cluster.member(cluster.leader_among(&[1, 2, 3]).await);
    assert!(current.metrics().joint, "{:?}", current.metrics());
    current.finish_joint_consensus(TIMEOUT).await.unwrap();
    let view = current.metrics();
    let wanted = BTreeSet::from([leader, staying, 4].map(MemberId));
    assert_eq!((view.voters.iter().copied().collect::<BTreeSet<_>>(), view.joint), (wanted, false), "{view:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_initialised_only_once() {
    let cluster = Cluster::new(3, 3).await;
    let same: BTreeMap<_, _> = (1..=3).map(|id| (MemberId(id), cluster.address(id).to_string())).collect();
    cluster.member(1).initialise(same.clone()).await.unwrap();
    cluster.member(2).initialise(same).await.unwrap();
    let single = BTreeMap::from([(MemberId(1), cluster.address(1).to_string())]);
    assert!(matches!(cluster.member(1).initialise(single).await, Err(InitialiseError::NotEmpty(_))));
    cluster.shutdown().await;
}

/// The leader among the members that vote.
fn current_leader(cluster: &Cluster) -> u64 {
    *cluster.members.iter().find(|(_, member)| member.leadership().borrow().is_leader).expect("a leader").0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_succeed_while_voters_scale_from_three_to_five_and_back() {
    let cluster = Cluster::new(5, 3).await;
    cluster.create_cluster_state().await;
    let leader = current_leader(&cluster);
    let proposer = cluster.member(leader).clone();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let writer = tokio::spawn(async move {
        let mut stopped = stopped;
        let mut done = 0_u64;
        while stopped.try_recv().is_err() {
            proposer.propose(pause_command(done.is_multiple_of(2)), TIMEOUT).await.expect("propose during a membership change");
            done += 1;
        }
        done
    });
    for id in [4, 5] {
        let address = cluster.options(leader).peers[&MemberId(id)].clone();
        cluster.member(leader).add_learner(MemberId(id), &address, TIMEOUT).await.unwrap();
        cluster.member(leader).promote_voter(MemberId(id), TIMEOUT).await.unwrap();
    }
    assert_eq!(cluster.member(leader).metrics().voters.len(), 5);
    let removed: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for id in &removed {
        cluster.member(leader).remove(MemberId(*id), TIMEOUT).await.unwrap();
    }
    stop.send(()).unwrap();
    let done = writer.await.unwrap();
    let view = cluster.member(leader).metrics();
    assert_eq!((view.voters.len(), view.joint), (3, false), "{view:?}");
    assert!(!removed.iter().any(|id| view.voters.contains(&MemberId(*id))));
    let last = done % 2 == 1;
    for id in [leader, 4, 5] {
        wait_state(cluster.member(id), |applied| applied.state.paused == last).await;
    }
    println!("{done} proposals");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_voter_never_votes_under_its_old_id() {
    let mut cluster = Cluster::new(3, 3).await;
    cluster.create_cluster_state().await;
    let leader = cluster.leader().await;
    let wiped = cluster.follower(leader);
    let other = (1..=3).find(|id| *id != leader && *id != wiped).unwrap();
    cluster.stop(wiped).await;
    let mut options = cluster.options(wiped);
    std::fs::remove_dir_all(&options.raft_dir).unwrap();
    options.admitted = false;
    let empty = Consensus::start(options).await.unwrap();
    // The two intact members form a majority. If one of them stops, the wiped member must not count in its place.
    assert!(cluster.member(other).propose(pause_command(true), TIMEOUT).await.unwrap().is_done());
    cluster.stop(other).await;
    let lost = cluster.member(leader).propose_local(pause_command(false), Duration::from_secs(2)).await;
    assert!(lost.is_err(), "{lost:?}");
    let view = empty.metrics();
    assert_eq!((view.term, view.last_log, empty.is_admitted()), (0, 0, false), "{view:?}");
    assert_eq!(*empty.failure().borrow(), None);
    // When the other member returns, the quorum is back, and the wiped member still receives no entries.
    cluster.start(other).await;
    assert!(cluster.member(other).propose(pause_command(false), TIMEOUT).await.unwrap().is_done());
    assert_eq!(empty.metrics().last_log, 0);
    empty.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_member_may_only_request_admission() {
    let cluster = Cluster::new(1, 1).await;
    let certs = cluster.dir.path().join("certs");
    let issue = |holder| Tls::issue(&certs.join("ca.pem"), &certs.join("ca.key"), CLUSTER, holder).unwrap();
    let joiner = issue(Holder::Newcomer);
    let join = Join {
        directory: 7,
        id: None,
        info: MemberInfo { name: "db-9".to_owned(), ..MemberInfo::default() },
        engine: EngineKind::Postgres,
        reads_all_settings: true,
        brakes: true,
        knows_stall_tolerance: true,
    };
    let address = cluster.address(1).to_string();
    let replies = call_address(&joiner, &address, &PeerRequest::Join(Box::new(join)), TIMEOUT).await.unwrap();
    assert!(matches!(replies.as_slice(), [(Some(MemberId(1)), Ok(PeerReply::Done))]), "{replies:?}");
    for forbidden in [PeerRequest::MemberStatus, PeerRequest::Propose(pause_command(true))] {
        let replies = call_address(&joiner, &address, &forbidden, TIMEOUT).await.unwrap();
        assert!(
            matches!(&replies[0].1, Ok(PeerReply::Failed(text)) if text.contains("may only request admission")),
            "{replies:?}"
        );
    }
    // The same request succeeds with a member's certificate.
    let member = issue(Holder::Member(MemberId(2)));
    let replies = call_address(&member, &address, &PeerRequest::MemberStatus, TIMEOUT).await.unwrap();
    assert!(matches!(&replies[0].1, Ok(PeerReply::Failed(message)) if message.contains("hears m2")), "{replies:?}");
    cluster.shutdown().await;
}
