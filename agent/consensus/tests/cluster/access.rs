//! The peer port rejects removed members and certificates of the old CA, and survives connection floods.

use std::net::SocketAddr;
use std::time::Duration;

use regent_consensus::{CallError, Consensus, Tls, call_address, certs};
use regent_core::EngineKind;
use regent_core::MemberId;
use regent_core::message::{Join, PeerReply, PeerRequest};
use regent_core::state::{Command, MemberInfo};
use tokio::net::TcpSocket;

use crate::harness::{CLUSTER, Cluster, TIMEOUT, free_port, pause_command, wait_state};

/// Ample for a local reply, but too short for a request that waits in a queue.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1500);

/// Starts a node as member `id` with these certificates. It knows only the address of member 1.
async fn impersonate(cluster: &Cluster, id: u64, tls: Tls) -> Consensus {
    let mut options = cluster.options(1);
    options.id = MemberId(id);
    options.tls = tls;
    options.raft_dir = cluster.dir.path().join(format!("played-{id}"));
    options.listen = free_port().await;
    options.peers = [(MemberId(1), cluster.address(1).to_string())].into();
    Consensus::start(options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_cannot_propose_clone_or_rejoin_with_its_certificate() {
    let cluster = Cluster::new(3, 3).await;
    cluster.create_cluster_state().await;
    let four = MemberId(4);
    certs::create(&cluster.dir.path().join("certs"), CLUSTER, &[(4, String::new())]).unwrap();
    let info = MemberInfo { name: "db-4".to_owned(), ..MemberInfo::default() };
    let add = Command::AddMember { id: four, info: info.clone(), directory: Some(7) };
    assert!(cluster.member(1).propose(add, TIMEOUT).await.unwrap().is_done());
    wait_state(cluster.member(1), |applied| applied.state.members.contains_key(&four)).await;
    let member = impersonate(&cluster, 4, cluster.tls(4)).await;
    let propose = |paused| PeerRequest::Propose(pause_command(paused));
    let accepted = member.call(MemberId(1), propose(false), TIMEOUT).await;
    assert!(matches!(accepted, Ok(PeerReply::Applied(_)) | Err(CallError::NotLeader(_))), "{accepted:?}");

    assert!(cluster.member(1).propose(Command::RemoveMember { id: four }, TIMEOUT).await.unwrap().is_done());
    wait_state(cluster.member(1), |applied| applied.state.is_removed(four)).await;
    let reply = member.call(MemberId(1), propose(true), TIMEOUT).await.unwrap();
    assert!(matches!(&reply, PeerReply::Failed(reason) if reason.contains("m4 was removed from the cluster")), "{reply:?}");
    assert!(!cluster.member(1).state().borrow().state.paused);
    let Err(error) = member.fetch_clone(MemberId(1), TIMEOUT).await else { panic!("a removed member got a clone") };
    assert!(error.to_string().contains("m4 was removed"), "{error}");
    let join = Join {
        directory: 7,
        id: Some(four),
        info,
        engine: EngineKind::Postgres,
        reads_all_settings: true,
        brakes: true,
        knows_stall_tolerance: true,
    };
    let send_join = async |join: Join| member.call(MemberId(1), PeerRequest::Join(Box::new(join)), TIMEOUT).await.unwrap();
    // A request for its own ID reaches the agent, which would report that the ID is retired.
    assert_eq!(send_join(join.clone()).await, PeerReply::Done);
    // The removed member must not rejoin, whether with a new directory or under another ID.
    for (id, directory) in [(None, 8), (None, 7), (Some(MemberId(5)), 8), (Some(MemberId(2)), 8)] {
        let reply = send_join(Join { id, directory, ..join.clone() }).await;
        assert!(matches!(&reply, PeerReply::Failed(reason) if reason.contains("m4 was removed")), "{id:?}: {reply:?}");
    }
    member.shutdown().await;
    cluster.shutdown().await;
}

/// Opens idle connections to `to` from another address. Each stays open until the server closes it.
async fn flood(to: SocketAddr, connections: usize) {
    let mut idle = tokio::task::JoinSet::new();
    for _ in 0..connections {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.66:0".parse().unwrap()).unwrap();
        let Ok(Ok(stream)) = tokio::time::timeout(TIMEOUT, socket.connect(to)).await else { return };
        idle.spawn(async move {
            let _ended = stream.readable().await;
        });
        while idle.len() > 600 {
            idle.join_next().await;
        }
    }
    std::future::pending::<()>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_idle_connections_do_not_block_members() {
    let cluster = Cluster::new(3, 3).await;
    let to = cluster.address(2);
    let flood = tokio::spawn(flood(to, 10_000));
    tokio::time::sleep(Duration::from_millis(300)).await;
    let tls = cluster.tls(1);
    let started = std::time::Instant::now();
    while started.elapsed() < 3 * REPLY_TIMEOUT {
        let replies = call_address(&tls, &to.to_string(), &PeerRequest::MemberStatus, REPLY_TIMEOUT).await.unwrap();
        assert!(matches!(&replies[..], [(Some(MemberId(2)), Ok(_))]), "{replies:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    flood.abort();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_ca_rotation_keeps_members_connected_and_revokes_the_old_ca() {
    let cluster = Cluster::new(3, 3).await;
    let (dir, old) = (cluster.dir.path().join("certs"), cluster.dir.path().join("stolen"));
    certs::create(&dir, CLUSTER, &[(9, String::new())]).unwrap();
    std::fs::create_dir(&old).unwrap();
    for file in ["ca.pem", "m9.pem", "m9.key"] {
        std::fs::copy(dir.join(file), old.join(file)).unwrap();
    }
    let stolen = certs::files(&old, MemberId(9));
    let stolen = || Tls::load(&stolen.ca, &stolen.cert, &stolen.key).unwrap();
    let thief = impersonate(&cluster, 9, stolen()).await;
    assert!(thief.call(MemberId(1), PeerRequest::MemberStatus, TIMEOUT).await.is_ok());

    // Opens a new connection between each pair of members, with the certificates that they currently have.
    let check_all_pairs = async |when: &str| {
        for from in 1..=3 {
            for to in (1..=3).filter(|to| *to != from) {
                let address = cluster.address(to).to_string();
                let replies =
                    call_address(&cluster.running_tls(from), &address, &PeerRequest::MemberStatus, TIMEOUT).await.unwrap();
                assert!(matches!(&replies[..], [(Some(_), Ok(_))]), "{when}: m{from} to m{to}: {replies:?}");
            }
        }
    };
    certs::begin_rotation(&dir).unwrap();
    certs::renew(&dir).unwrap();
    for id in 1..=3 {
        cluster.running_tls(id).reload().unwrap();
        check_all_pairs(&format!("m{id} has the new CA")).await;
    }
    certs::finish_rotation(&dir).unwrap();
    for id in 1..=3 {
        cluster.running_tls(id).reload().unwrap();
        check_all_pairs(&format!("m{id} has dropped the old CA")).await;
    }
    let leader = cluster.confirmed_leader().await;
    assert!(cluster.member(leader).propose(pause_command(true), TIMEOUT).await.is_ok());

    // The old certificate fails on the existing connection, and on a new one.
    let pooled = thief.call(MemberId(1), PeerRequest::MemberStatus, TIMEOUT).await.unwrap_err();
    assert!(pooled.to_string().contains("no longer trusted"), "{pooled}");
    // The pool may hold a second connection, which was opened in advance.
    let new = call_address(&stolen(), &cluster.address(1).to_string(), &PeerRequest::MemberStatus, TIMEOUT).await.unwrap();
    assert!(matches!(&new[..], [(_, Err(error))] if !error.contains("answered")), "the handshake succeeded: {new:?}");
    thief.shutdown().await;
    cluster.shutdown().await;
}
