//! A test cluster whose members connect through TCP proxies, which a test can partition or delay.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use regent_consensus::{AppliedState, Consensus, Leadership, Options, PeerHandler, Timings, Tls, certs};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::state::{ClusterIdentity, Command, MemberInfo};
use regent_core::{EngineKind, MemberId, Settings};
use regent_testkit::InTime as _;
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

/// Far longer than any expected event takes on an idle machine.
pub const TIMEOUT: Duration = Duration::from_secs(20);

pub const CLUSTER: &str = "shop";

static NEXT_PORT: AtomicU16 = AtomicU16::new(23_000);

/// Answers `MemberStatus` with its own ID, and serves a clone of `chunks` chunks.
pub struct EchoHandler {
    pub id: MemberId,
    pub chunks: usize,
}

#[async_trait]
impl PeerHandler for EchoHandler {
    async fn handle(&self, from: MemberId, request: PeerRequest) -> PeerReply {
        match request {
            PeerRequest::MemberStatus => PeerReply::Failed(format!("{} hears {from}", self.id)),
            PeerRequest::ClusterStatus => std::future::pending().await,
            _ => PeerReply::Done,
        }
    }

    async fn serve_clone(&self, from: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String> {
        if self.chunks == 0 {
            return Err(format!("nothing for {from}"));
        }
        let (sender, receiver) = mpsc::channel(4);
        let chunks = self.chunks;
        tokio::spawn(async move {
            for number in 0..chunks {
                if sender.send(Ok(Bytes::from(vec![number as u8; 1 << 16]))).await.is_err() {
                    return;
                }
            }
        });
        Ok(receiver)
    }
}

/// Forwards the connections from one member to another.
pub struct LinkProxy {
    address: SocketAddr,
    is_up: watch::Sender<bool>,
    /// The one-way latency.
    delay: watch::Sender<Duration>,
}

impl LinkProxy {
    async fn new(to: SocketAddr) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (is_up, state) = watch::channel(true);
        let (delay, latency) = watch::channel(Duration::ZERO);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (mut state, latency) = (state.clone(), latency.clone());
                tokio::spawn(async move {
                    // While the link is down, nothing is forwarded and nothing is closed, as in a partition.
                    wait_link(&mut state, true).await;
                    // Simulate the round trip of the TCP handshake.
                    simulate_latency(&latency).await;
                    simulate_latency(&latency).await;
                    let Ok(server) = TcpStream::connect(to).await else { return };
                    client.set_nodelay(true).unwrap();
                    server.set_nodelay(true).unwrap();
                    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
                    tokio::select! {
                        () = forward(from_client, to_server, state.clone(), &latency) => {}
                        () = forward(from_server, to_client, state.clone(), &latency) => {}
                        () = wait_link(&mut state, false) => {}
                    }
                    // The old connection is closed only when the link is up again.
                    if !*state.borrow() {
                        wait_link(&mut state, true).await;
                    }
                });
            }
        });
        Self { address, is_up, delay }
    }
}

/// Copies data until one side closes or the link goes down. Each write holds the link state's lock, so nothing passes after
/// [`Cluster::isolate`] returns. A `select!` around a copy would let buffered data through.
async fn forward(mut from: OwnedReadHalf, to: OwnedWriteHalf, state: watch::Receiver<bool>, latency: &watch::Receiver<Duration>) {
    let mut buffer = vec![0; 1 << 16];
    loop {
        let Ok(size @ 1..) = from.read(&mut buffer).await else { return };
        simulate_latency(latency).await;
        let mut rest = &buffer[..size];
        while !rest.is_empty() {
            let Ok(()) = to.writable().await else { return };
            let is_up = state.borrow();
            if !*is_up {
                return;
            }
            match to.try_write(rest) {
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
    }
}

async fn simulate_latency(latency: &watch::Receiver<Duration>) {
    let delay = *latency.borrow();
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}

async fn wait_link(state: &mut watch::Receiver<bool>, expected_up: bool) {
    let _ = state.wait_for(|is_up| *is_up == expected_up).await;
}

pub struct Cluster {
    pub dir: TempDir,
    pub members: BTreeMap<u64, Consensus>,
    pub timings: Timings,
    addresses: BTreeMap<u64, SocketAddr>,
    links: BTreeMap<(u64, u64), LinkProxy>,
    /// The certificates of each member's last start.
    tls: Mutex<BTreeMap<u64, Tls>>,
}

impl Cluster {
    /// Starts members 1 to `size`. The first `voters` of them form the cluster. The election timeout is several seconds, so that
    /// stalls of a busy machine do not change the leader.
    pub async fn new(size: u64, voters: u64) -> Self {
        Self::with_settings(Settings::with_lease(20_000), size, voters).await
    }

    /// Uses the default timeouts, for tests of leader changes. The leader may then change at any time.
    pub async fn with_elections(size: u64, voters: u64) -> Self {
        Self::with_settings(Settings::default(), size, voters).await
    }

    async fn with_settings(settings: Settings, size: u64, voters: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let names: Vec<_> = (1..=size).map(|id| (id, String::new())).collect();
        certs::create(&dir.path().join("certs"), CLUSTER, &names).unwrap();
        let mut addresses = BTreeMap::new();
        for id in 1..=size {
            addresses.insert(id, free_port().await);
        }
        let mut links = BTreeMap::new();
        for from in 1..=size {
            for to in (1..=size).filter(|to| *to != from) {
                links.insert((from, to), LinkProxy::new(addresses[&to]).await);
            }
        }
        let timings = Timings::of(&settings);
        let mut cluster = Self { dir, members: BTreeMap::new(), timings, addresses, links, tls: Mutex::default() };
        for id in 1..=size {
            cluster.start(id).await;
        }
        let initial_voters = (1..=voters).map(|id| (MemberId(id), cluster.addresses[&id].to_string())).collect();
        cluster.members[&1].initialise(initial_voters).await.unwrap();
        cluster.leader_among(&(1..=voters).collect::<Vec<_>>()).await;
        cluster
    }

    pub fn tls(&self, id: u64) -> Tls {
        let files = certs::files(&self.dir.path().join("certs"), MemberId(id));
        Tls::load(&files.ca, &files.cert, &files.key).unwrap()
    }

    /// The certificates with which the member was started.
    pub fn running_tls(&self, id: u64) -> Tls {
        self.tls.lock().unwrap()[&id].clone()
    }

    pub fn options(&self, id: u64) -> Options {
        let tls = self.tls(id);
        let outgoing = self.links.iter().filter(|((from, _), _)| *from == id);
        Options {
            id: MemberId(id),
            admitted: true,
            cluster: CLUSTER.to_owned(),
            raft_dir: self.dir.path().join(format!("raft-{id}")),
            peers: outgoing.map(|((_, to), link)| (MemberId(*to), link.address.to_string())).collect(),
            timings: self.timings,
            tls,
            listen: self.addresses[&id],
            handler: Arc::new(EchoHandler { id: MemberId(id), chunks: if id == 1 { 800 } else { 0 } }),
        }
    }

    pub fn address(&self, id: u64) -> SocketAddr {
        self.addresses[&id]
    }

    pub async fn start(&mut self, id: u64) {
        let options = self.options(id);
        self.tls.lock().unwrap().insert(id, options.tls.clone());
        let member = Consensus::start(options).await.unwrap();
        self.members.insert(id, member);
    }

    pub async fn stop(&mut self, id: u64) {
        self.members.remove(&id).unwrap().shutdown().await;
    }

    /// Sets the one-way latency of all links.
    pub fn set_latency(&self, delay: Duration) {
        for link in self.links.values() {
            link.delay.send_replace(delay);
        }
    }

    /// Cuts or restores all links of a member.
    pub fn isolate(&self, id: u64, cut: bool) {
        for ((from, to), link) in &self.links {
            if *from == id || *to == id {
                link.is_up.send_replace(!cut);
            }
        }
    }

    /// Waits until all running members agree on the leader, and the leader is established.
    pub async fn leader(&self) -> u64 {
        self.leader_among(&self.members.keys().copied().collect::<Vec<_>>()).await
    }

    pub async fn leader_among(&self, ids: &[u64]) -> u64 {
        let agreed = async {
            loop {
                let leader = wait_leadership(&self.members[&ids[0]], |view| view.leader.is_some()).await.leader.unwrap();
                let mut all_agree = ids.contains(&leader.0);
                for id in ids {
                    let is_leader = *id == leader.0;
                    let wait =
                        wait_leadership(&self.members[id], |view| view.leader == Some(leader) && (!is_leader || view.is_leader));
                    all_agree &= tokio::time::timeout(Duration::from_millis(300), wait).await.is_ok();
                }
                if all_agree {
                    return leader.0;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, agreed).await.in_time("all members agree on a leader")
    }

    /// Waits for a leader that a majority confirms, and that therefore has the newest state.
    pub async fn confirmed_leader(&self) -> u64 {
        let confirmed = async {
            loop {
                let leader = self.leader().await;
                if self.member(leader).read_index(TIMEOUT).await.is_ok() {
                    return leader;
                }
            }
        };
        tokio::time::timeout(2 * TIMEOUT, confirmed).await.in_time("a leader that a majority confirms")
    }

    pub fn member(&self, id: u64) -> &Consensus {
        &self.members[&id]
    }

    /// A running member other than the leader.
    pub fn follower(&self, leader: u64) -> u64 {
        *self.members.keys().find(|id| **id != leader).unwrap()
    }

    pub async fn create_cluster_state(&self) {
        let any = self.members.values().next().unwrap();
        assert!(any.propose(create_command(self.addresses.len() as u64), TIMEOUT).await.unwrap().is_done());
    }

    pub async fn shutdown(self) {
        for (_, member) in self.members {
            member.shutdown().await;
        }
    }
}

/// Resident memory of this process, KiB.
pub fn rss_kib() -> u64 {
    let status = regent_sys::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

pub async fn free_port() -> SocketAddr {
    loop {
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        assert!(port < 25_600, "out of ports");
        if let Ok(listener) = TcpListener::bind(("127.0.0.1", port)).await {
            return listener.local_addr().unwrap();
        }
    }
}

pub async fn wait_leadership(member: &Consensus, mut condition: impl FnMut(&Leadership) -> bool) -> Leadership {
    let mut leadership = member.leadership();
    let found = tokio::time::timeout(TIMEOUT, leadership.wait_for(|view| condition(view))).await;
    *found.in_time("the expected leadership").unwrap()
}

pub async fn wait_state(member: &Consensus, mut condition: impl FnMut(&AppliedState) -> bool) -> AppliedState {
    let mut state = member.state();
    let found = tokio::time::timeout(TIMEOUT, state.wait_for(|view| condition(view))).await;
    found.in_time("the expected state").unwrap().clone()
}

pub fn create_command(size: u64) -> Command {
    let info = |id: u64| MemberInfo { name: format!("db-{id}"), ..MemberInfo::default() };
    Command::Create {
        created: ClusterIdentity {
            name: CLUSTER.to_owned(),
            cluster_id: "c0ffee".to_owned(),
            generation: 1,
            engine: EngineKind::Postgres,
        },
        settings: Settings::fast(),
        members: (1..=size).map(|id| (MemberId(id), info(id))).collect(),
    }
}

pub fn pause_command(paused: bool) -> Command {
    Command::Pause { paused }
}
