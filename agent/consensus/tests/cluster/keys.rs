//! Who is out: removed members, strangers in masses, and whoever has only the old CA.

use std::net::SocketAddr;
use std::time::Duration;

use regent_consensus::{CallError, Consensus, Tls, ask, certs};
use regent_core::EngineKind;
use regent_core::MemberId;
use regent_core::message::{Join, PeerReply, PeerRequest};
use regent_core::state::{Command, MemberInfo};
use tokio::net::TcpSocket;

use crate::harness::{CLUSTER, Cluster, SOON, free_port, pause, wait_state};

/// Long for an answer on this machine, and short for somebody who waits in a queue.
const AT_ONCE: Duration = Duration::from_millis(1500);

/// Member `id` as whoever has these certificates would play it: it knows where member 1 is.
async fn play(cluster: &Cluster, id: u64, tls: Tls) -> Consensus {
    let mut options = cluster.options(1);
    options.id = MemberId(id);
    options.tls = tls;
    options.raft_dir = cluster.dir.path().join(format!("played-{id}"));
    options.listen = free_port().await;
    options.peers = [(MemberId(1), cluster.address(1).to_string())].into();
    Consensus::start(options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_members_certificate_opens_nothing_and_takes_nobody_in() {
    let cluster = Cluster::new(3, 3).await;
    cluster.create().await;
    let four = MemberId(4);
    certs::create(&cluster.dir.path().join("certs"), CLUSTER, &[(4, String::new())]).unwrap();
    let info = MemberInfo { name: "db-4".to_owned(), ..MemberInfo::default() };
    let add = Command::AddMember { id: four, info: info.clone(), directory: Some(7) };
    assert!(cluster.member(1).propose(add, SOON).await.unwrap().is_done());
    wait_state(cluster.member(1), |agreed| agreed.state.members.contains_key(&four)).await;
    let member = play(&cluster, 4, cluster.tls(4)).await;
    let propose = |paused| PeerRequest::Propose(pause(paused));
    let taken = member.call(MemberId(1), propose(false), SOON).await;
    assert!(matches!(taken, Ok(PeerReply::Applied(_)) | Err(CallError::NotLeader(_))), "{taken:?}");

    assert!(cluster.member(1).propose(Command::RemoveMember { id: four }, SOON).await.unwrap().is_done());
    wait_state(cluster.member(1), |agreed| agreed.state.is_spent(four)).await;
    let reply = member.call(MemberId(1), propose(true), SOON).await.unwrap();
    assert!(matches!(&reply, PeerReply::Failed(why) if why.contains("m4 was removed from the cluster")), "{reply:?}");
    assert!(!cluster.member(1).state().borrow().state.paused);
    let Err(copy) = member.fetch_donation(MemberId(1), SOON).await else { panic!("a copy was given") };
    assert!(copy.to_string().contains("m4 was removed"), "{copy}");
    let join = Join {
        directory: 7,
        id: Some(four),
        info,
        engine: EngineKind::Postgres,
        reads_all_settings: true,
        brakes: true,
        knows_stall_tolerance: true,
    };
    let ask = async |join: Join| member.call(MemberId(1), PeerRequest::Join(Box::new(join)), SOON).await.unwrap();
    // Its own question reaches the agent, which says that the id is spent.
    assert_eq!(ask(join.clone()).await, PeerReply::Done);
    // As somebody new, with a directory of its own or in another member's place, it would be back.
    for (id, directory) in [(None, 8), (None, 7), (Some(MemberId(5)), 8), (Some(MemberId(2)), 8)] {
        let reply = ask(Join { id, directory, ..join.clone() }).await;
        assert!(matches!(&reply, PeerReply::Failed(why) if why.contains("m4 was removed")), "{id:?}: {reply:?}");
    }
    member.shutdown().await;
    cluster.shutdown().await;
}

/// Connects to `to` from another address, again and again, and says nothing. Each connection is kept until the other side ends it.
async fn flood(to: SocketAddr, connections: usize) {
    let mut silent = tokio::task::JoinSet::new();
    for _ in 0..connections {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.66:0".parse().unwrap()).unwrap();
        let Ok(Ok(stream)) = tokio::time::timeout(SOON, socket.connect(to)).await else { return };
        silent.spawn(async move {
            let _ended = stream.readable().await;
        });
        while silent.len() > 600 {
            silent.join_next().await;
        }
    }
    std::future::pending::<()>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_silent_connections_keep_no_member_out() {
    let cluster = Cluster::new(3, 3).await;
    let to = cluster.address(2);
    let flood = tokio::spawn(flood(to, 10_000));
    tokio::time::sleep(Duration::from_millis(300)).await;
    let tls = cluster.tls(1);
    let begun = std::time::Instant::now();
    while begun.elapsed() < 3 * AT_ONCE {
        let answers = ask(&tls, &to.to_string(), &PeerRequest::MemberStatus, AT_ONCE).await.unwrap();
        assert!(matches!(&answers[..], [(Some(MemberId(2)), Ok(_))]), "{answers:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    flood.abort();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_ca_takes_over_member_by_member_and_the_old_one_is_out_then() {
    let cluster = Cluster::new(3, 3).await;
    let (dir, old) = (cluster.dir.path().join("certs"), cluster.dir.path().join("stolen"));
    certs::create(&dir, CLUSTER, &[(9, String::new())]).unwrap();
    std::fs::create_dir(&old).unwrap();
    for file in ["ca.pem", "m9.pem", "m9.key"] {
        std::fs::copy(dir.join(file), old.join(file)).unwrap();
    }
    let stolen = certs::files(&old, MemberId(9));
    let thief = play(&cluster, 9, Tls::load(&stolen.ca, &stolen.cert, &stolen.key).unwrap()).await;
    assert!(thief.call(MemberId(1), PeerRequest::MemberStatus, SOON).await.is_ok());

    // New connections each way, with whatever certificates both have at that moment.
    let all_talk = async |when: &str| {
        for from in 1..=3 {
            for to in (1..=3).filter(|to| *to != from) {
                let address = cluster.address(to).to_string();
                let heard = ask(&cluster.running_tls(from), &address, &PeerRequest::MemberStatus, SOON).await.unwrap();
                assert!(matches!(&heard[..], [(Some(_), Ok(_))]), "{when}: m{from} to m{to}: {heard:?}");
            }
        }
    };
    certs::begin(&dir).unwrap();
    certs::renew(&dir).unwrap();
    for id in 1..=3 {
        cluster.running_tls(id).reload().unwrap();
        all_talk(&format!("m{id} has the new CA")).await;
    }
    certs::end(&dir).unwrap();
    for id in 1..=3 {
        cluster.running_tls(id).reload().unwrap();
        all_talk(&format!("m{id} has dropped the old CA")).await;
    }
    let leader = cluster.confirmed_leader().await;
    assert!(cluster.member(leader).propose(pause(true), SOON).await.is_ok());

    // By the connection that it had, and by a new one.
    let kept = thief.call(MemberId(1), PeerRequest::MemberStatus, SOON).await.unwrap_err();
    assert!(kept.to_string().contains("no longer trusted"), "{kept}");
    let new = thief.call(MemberId(1), PeerRequest::MemberStatus, SOON).await.unwrap_err();
    assert!(matches!(new, CallError::Unreachable { .. } | CallError::Broken { .. }), "{new}");
    thief.shutdown().await;
    cluster.shutdown().await;
}
