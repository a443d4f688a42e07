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
use crate::peer::network::NetworkFactory;
use crate::peer::server::Server;
use crate::peer::{AddressBook, Budgets, PeerHandler, Peers};
use crate::raft::Raft;
use crate::store::tests::{DiskFaults, faulty_store};
use crate::store::{AppliedState, Disk};
use crate::tls::{Tls, certs};

const TIMEOUT: Duration = Duration::from_secs(20);
/// How long a stalled fsync takes. It is much longer than a leader may wait for its majority.
const STALL_MS: u64 = 4_000;
/// Long election timeouts, so that a busy machine causes no election.
const TIMINGS: Timings = Timings { heartbeat_ms: 100, election_min_ms: 5_000, election_max_ms: 6_000 };

struct NoopHandler;

#[async_trait]
impl PeerHandler for NoopHandler {
    async fn handle(&self, _: MemberId, _: PeerRequest) -> PeerReply {
        PeerReply::Done
    }

    async fn serve_clone(&self, _: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String> {
        Err("nothing".to_owned())
    }
}

struct Member {
    raft: Raft,
    faults: DiskFaults,
    disk: Arc<Disk>,
}

/// Three members on disks that can stall; the first one leads.
async fn start_members(tasks: &mut JoinSet<()>) -> Vec<Member> {
    let dir = tempfile::tempdir().unwrap();
    certs::create(dir.path(), "shop", &[1, 2, 3].map(|id| (id, String::new()))).unwrap();
    let (mut listeners, mut nodes) = (Vec::new(), BTreeMap::new());
    for id in 1..=3_u64 {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        nodes.insert(id, BasicNode::new(listener.local_addr().unwrap()));
        listeners.push((MemberId(id), listener));
    }
    let mut members = Vec::new();
    for (own_id, listener) in listeners {
        let files = certs::files(dir.path(), own_id);
        let tls = Tls::load(&files.ca, &files.cert, &files.key).unwrap();
        let peers = Arc::new(Peers::new(own_id, tls.clone(), Arc::new(AddressBook::default()), TIMINGS));
        let (faults, log, machine, disk) = faulty_store();
        let (_, applied) = watch::channel(AppliedState::default());
        let config = Arc::new(TIMINGS.config("shop").validate().unwrap());
        let factory = NetworkFactory { peers: Arc::clone(&peers) };
        let raft = Raft::new(own_id.0, config, factory, log.clone(), machine).await.unwrap();
        let (_, leadership) = watch::channel(Leadership::unknown());
        let server = Server {
            tls,
            raft: crate::raft::CurrentRaft::new(raft.clone()),
            log,
            handler: Arc::new(NoopHandler),
            proposer: Proposer { own_id, raft: crate::raft::CurrentRaft::new(raft.clone()), peers, leadership },
            budgets: Budgets::default(),
            admitted: Arc::new(AtomicBool::new(true)),
            lost_up_to: MemberId(0),
            applied,
            leader_contact: tokio::sync::watch::Sender::new(tokio::time::Instant::now()),
        };
        tasks.spawn(Arc::new(server).run(listener));
        members.push(Member { raft, faults, disk });
    }
    members[0].raft.initialize(nodes).await.unwrap();
    for member in &members {
        member.raft.wait(Some(TIMEOUT)).current_leader(1, "the first member leads").await.unwrap();
    }
    // Retry until a write succeeds: a member becomes the leader shortly before a majority confirms it.
    let confirmed = async {
        while members[0].raft.client_write(Command::Pause { paused: true }).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, confirmed).await.unwrap();
    members
}

async fn shut_down(members: Vec<Member>) {
    for member in members {
        member.faults.stall_ms.store(0, Ordering::SeqCst);
        member.raft.shutdown().await.unwrap();
        member.disk.close();
    }
}

/// How long it takes a majority to confirm the leader.
async fn read_index_latency(leader: &Raft) -> Duration {
    let started = Instant::now();
    leader.ensure_linearizable(ReadPolicy::ReadIndex).await.unwrap();
    started.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_keeps_its_majority_while_all_follower_disks_stall() {
    let mut tasks = JoinSet::new();
    let members = start_members(&mut tasks).await;
    let before = members[0].raft.client_write(Command::Pause { paused: true }).await.unwrap().log_id.index;
    for member in &members[1..] {
        member.raft.wait(Some(TIMEOUT)).applied_index_at_least(Some(before), "the earlier entries").await.unwrap();
        member.faults.stall_ms.store(STALL_MS, Ordering::SeqCst);
    }
    let leader = members[0].raft.clone();
    let proposed = tokio::spawn(async move { leader.client_write(Command::Pause { paused: false }).await });
    // Both followers have the entry in memory, but not on disk.
    let last = Some(before + 1);
    for member in &members[1..] {
        member.raft.wait(Some(TIMEOUT)).metrics(|metrics| metrics.last_log_index >= last, "the new entry").await.unwrap();
    }
    for _ in 0..3 {
        let latency = read_index_latency(&members[0].raft).await;
        assert!(latency < Duration::from_millis(STALL_MS / 2), "{latency:?}");
    }
    assert!(!proposed.is_finished(), "an entry that is on one disk of three was acknowledged");
    proposed.await.unwrap().unwrap();
    shut_down(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_keeps_its_majority_while_its_disk_stalls_in_a_log_purge() {
    let mut tasks = JoinSet::new();
    let members = start_members(&mut tasks).await;
    let leader = &members[0].raft;
    leader.trigger().snapshot().await.unwrap();
    leader.wait(Some(TIMEOUT)).metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.unwrap();
    members[0].faults.stall_ms.store(STALL_MS, Ordering::SeqCst);
    leader.trigger().purge_log(1).await.unwrap();
    while leader.metrics().borrow_watched().purged.is_none() {
        let latency = read_index_latency(leader).await;
        assert!(latency < Duration::from_millis(STALL_MS / 2), "{latency:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    shut_down(members).await;
}
