//! Tests that a Raft leader keeps its majority while disks stall and the network works.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{BasicNode, ReadPolicy};
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::state::Command;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::consensus::leadership::Leadership;
use crate::consensus::options::Timings;
use crate::consensus::propose::Proposer;
use crate::peer::network::Factory;
use crate::peer::server::Server;
use crate::peer::{AddressBook, Budgets, PeerHandler, Peers};
use crate::raft::Raft;
use crate::store::tests::{Trouble, faulty};
use crate::store::{Agreed, Disk};
use crate::tls::{Tls, certs};

const SOON: Duration = Duration::from_secs(20);
/// Much longer than a leader may be without its majority.
const STALL_MS: u64 = 4_000;
/// Elections are not the matter here, and a busy machine must not cause one.
const TIMINGS: Timings = Timings { heartbeat_ms: 100, election_min_ms: 5_000, election_max_ms: 6_000 };

struct Nobody;

#[async_trait]
impl PeerHandler for Nobody {
    async fn handle(&self, _: MemberId, _: PeerRequest) -> PeerReply {
        PeerReply::Done
    }

    async fn donate(&self, _: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String> {
        Err("nothing".to_owned())
    }
}

struct Member {
    raft: Raft,
    trouble: Trouble,
    disk: Arc<Disk>,
}

/// Three members on disks that can stall; the first one leads.
async fn members(tasks: &mut JoinSet<()>) -> Vec<Member> {
    let dir = tempfile::tempdir().unwrap();
    certs::create(dir.path(), "shop", &[1, 2, 3].map(|id| (id, String::new()))).unwrap();
    let (mut listeners, mut nodes) = (Vec::new(), BTreeMap::new());
    for id in 1..=3_u64 {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        nodes.insert(id, BasicNode::new(listener.local_addr().unwrap()));
        listeners.push((MemberId(id), listener));
    }
    let mut members = Vec::new();
    for (own, listener) in listeners {
        let files = certs::files(dir.path(), own);
        let tls = Tls::load(&files.ca, &files.cert, &files.key).unwrap();
        let peers = Arc::new(Peers::new(own, tls.clone(), Arc::new(AddressBook::default()), SOON));
        let (trouble, log, machine, disk) = faulty();
        let (_, agreed) = watch::channel(Agreed::default());
        let config = Arc::new(TIMINGS.config("shop").validate().unwrap());
        let factory = Factory { peers: Arc::clone(&peers), append_timeout: SOON };
        let raft = Raft::new(own.0, config, factory, log.clone(), machine).await.unwrap();
        let (_, leadership) = watch::channel(Leadership::unknown());
        let server = Server {
            tls,
            raft: crate::raft::CurrentRaft::new(raft.clone()),
            log,
            handler: Arc::new(Nobody),
            proposer: Proposer { own, raft: crate::raft::CurrentRaft::new(raft.clone()), peers, leadership },
            dead_after: SOON,
            budgets: Budgets::default(),
            admitted: Arc::new(AtomicBool::new(true)),
            given_up: MemberId(0),
            agreed,
            heard: tokio::sync::watch::Sender::new(tokio::time::Instant::now()),
        };
        tasks.spawn(Arc::new(server).run(listener));
        members.push(Member { raft, trouble, disk });
    }
    members[0].raft.initialize(nodes).await.unwrap();
    for member in &members {
        member.raft.wait(Some(SOON)).current_leader(1, "the first member leads").await.unwrap();
    }
    // It leads a moment before a majority has confirmed it.
    let confirmed = async {
        while members[0].raft.client_write(Command::Pause { paused: true }).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(SOON, confirmed).await.unwrap();
    members
}

async fn end(members: Vec<Member>) {
    for member in members {
        member.trouble.stall_ms.store(0, Ordering::SeqCst);
        member.raft.shutdown().await.unwrap();
        member.disk.close();
    }
}

/// How long it takes a majority to confirm the leader.
async fn confirmed(leader: &Raft) -> Duration {
    let begin = Instant::now();
    leader.ensure_linearizable(ReadPolicy::ReadIndex).await.unwrap();
    begin.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_keeps_its_majority_while_the_disks_of_all_others_stall() {
    let mut tasks = JoinSet::new();
    let members = members(&mut tasks).await;
    for member in &members[1..] {
        member.trouble.stall_ms.store(STALL_MS, Ordering::SeqCst);
    }
    let leader = members[0].raft.clone();
    let proposed = tokio::spawn(async move { leader.client_write(Command::Pause { paused: false }).await });
    // Both have it, and neither has it on disk.
    let last = members[0].raft.metrics().borrow_watched().last_log_index.max(Some(1));
    for member in &members[1..] {
        member.raft.wait(Some(SOON)).metrics(|seen| seen.last_log_index >= last, "it has the entry").await.unwrap();
    }
    for _ in 0..3 {
        let took = confirmed(&members[0].raft).await;
        assert!(took < Duration::from_millis(STALL_MS / 2), "{took:?}");
    }
    assert!(!proposed.is_finished(), "an entry that is on one disk of three was acknowledged");
    proposed.await.unwrap().unwrap();
    end(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_own_disk_stalls_while_it_purges_its_log_keeps_its_majority() {
    let mut tasks = JoinSet::new();
    let members = members(&mut tasks).await;
    let leader = &members[0].raft;
    leader.trigger().snapshot().await.unwrap();
    leader.wait(Some(SOON)).metrics(|seen| seen.snapshot.is_some(), "a snapshot").await.unwrap();
    members[0].trouble.stall_ms.store(STALL_MS, Ordering::SeqCst);
    leader.trigger().purge_log(1).await.unwrap();
    while leader.metrics().borrow_watched().purged.is_none() {
        let took = confirmed(leader).await;
        assert!(took < Duration::from_millis(STALL_MS / 2), "{took:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    end(members).await;
}
