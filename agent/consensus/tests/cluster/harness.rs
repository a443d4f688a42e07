//! A cluster whose every way between two members leads through a cable that a test can cut.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use regent_consensus::{Agreed, Consensus, Leadership, Options, PeerHandler, Timings, Tls, certs};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::state::{Command, Created, MemberInfo};
use regent_core::{EngineKind, MemberId, Settings};
use regent_testkit::InTime as _;
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

/// For whatever must happen; far longer than it takes on an idle machine.
pub const SOON: Duration = Duration::from_secs(20);

pub const CLUSTER: &str = "shop";

static NEXT_PORT: AtomicU16 = AtomicU16::new(23_000);

/// Answers `MemberStatus` with its own id, and donates what it is told to.
pub struct Echo {
    pub id: MemberId,
    pub chunks: usize,
}

#[async_trait]
impl PeerHandler for Echo {
    async fn handle(&self, from: MemberId, request: PeerRequest) -> PeerReply {
        match request {
            PeerRequest::MemberStatus => PeerReply::Failed(format!("{} hears {from}", self.id)),
            PeerRequest::ClusterStatus => std::future::pending().await,
            _ => PeerReply::Done,
        }
    }

    async fn donate(&self, from: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String> {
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

/// A way from one member to another.
pub struct Cable {
    address: SocketAddr,
    whole: watch::Sender<bool>,
    /// One way.
    delay: watch::Sender<Duration>,
}

impl Cable {
    async fn new(to: SocketAddr) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (whole, state) = watch::channel(true);
        let (delay, slow) = watch::channel(Duration::ZERO);
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let (mut state, slow) = (state.clone(), slow.clone());
                tokio::spawn(async move {
                    // Cut, nothing is forwarded and nothing is closed, as in a partition.
                    is(&mut state, true).await;
                    // TCP's own way there and back.
                    travel(&slow).await;
                    travel(&slow).await;
                    let Ok(far) = TcpStream::connect(to).await else { return };
                    near.set_nodelay(true).unwrap();
                    far.set_nodelay(true).unwrap();
                    let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
                    tokio::select! {
                        () = forward(from_near, to_far, state.clone(), &slow) => {}
                        () = forward(from_far, to_near, state.clone(), &slow) => {}
                        () = is(&mut state, false) => {}
                    }
                    // Mended, the old connection is closed.
                    if !*state.borrow() {
                        is(&mut state, true).await;
                    }
                });
            }
        });
        Self { address, whole, delay }
    }
}

/// Ends when one side has closed, or the cable is cut. Every piece is written while the state is held: when
/// [`Cluster::isolate`] has returned, nothing passes any more. (A select beside a copy lets what is there already pass.)
async fn forward(mut from: OwnedReadHalf, to: OwnedWriteHalf, state: watch::Receiver<bool>, slow: &watch::Receiver<Duration>) {
    let mut buffer = vec![0; 1 << 16];
    loop {
        let Ok(size @ 1..) = from.read(&mut buffer).await else { return };
        travel(slow).await;
        let mut rest = &buffer[..size];
        while !rest.is_empty() {
            let Ok(()) = to.writable().await else { return };
            let whole = state.borrow();
            if !*whole {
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

async fn travel(slow: &watch::Receiver<Duration>) {
    let delay = *slow.borrow();
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}

async fn is(state: &mut watch::Receiver<bool>, wanted: bool) {
    let _ = state.wait_for(|whole| *whole == wanted).await;
}

pub struct Cluster {
    pub dir: TempDir,
    pub members: BTreeMap<u64, Consensus>,
    pub timings: Timings,
    addresses: BTreeMap<u64, SocketAddr>,
    cables: BTreeMap<(u64, u64), Cable>,
    /// The certificates that were handed out last, by member.
    tls: Mutex<BTreeMap<u64, Tls>>,
}

impl Cluster {
    /// Members 1 to `size`, of which all are started and the first `voters` are the cluster. The leader stays: a busy machine
    /// stands still for longer than a usual election time-out, not for these seconds.
    pub async fn new(size: u64, voters: u64) -> Self {
        Self::with(Settings::with_lease(20_000), size, voters).await
    }

    /// The same with the usual time-outs, for tests in which leaders change. They may change at any time then.
    pub async fn electing(size: u64, voters: u64) -> Self {
        Self::with(Settings::default(), size, voters).await
    }

    async fn with(settings: Settings, size: u64, voters: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let names: Vec<_> = (1..=size).map(|id| (id, String::new())).collect();
        certs::create(&dir.path().join("certs"), CLUSTER, &names).unwrap();
        let mut addresses = BTreeMap::new();
        for id in 1..=size {
            addresses.insert(id, free_port().await);
        }
        let mut cables = BTreeMap::new();
        for from in 1..=size {
            for to in (1..=size).filter(|to| *to != from) {
                cables.insert((from, to), Cable::new(addresses[&to]).await);
            }
        }
        let timings = Timings::of(&settings);
        let mut cluster = Self { dir, members: BTreeMap::new(), timings, addresses, cables, tls: Mutex::default() };
        for id in 1..=size {
            cluster.start(id).await;
        }
        let first = (1..=voters).map(|id| (MemberId(id), cluster.addresses[&id].to_string())).collect();
        cluster.members[&1].initialise(first).await.unwrap();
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
        let near = self.cables.iter().filter(|((from, _), _)| *from == id);
        Options {
            id: MemberId(id),
            admitted: true,
            cluster: CLUSTER.to_owned(),
            raft_dir: self.dir.path().join(format!("raft-{id}")),
            peers: near.map(|((_, to), cable)| (MemberId(*to), cable.address.to_string())).collect(),
            timings: self.timings,
            tls,
            listen: self.addresses[&id],
            handler: Arc::new(Echo { id: MemberId(id), chunks: if id == 1 { 800 } else { 0 } }),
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

    /// From here on every way takes so long, in each direction.
    pub fn delay(&self, delay: Duration) {
        for cable in self.cables.values() {
            cable.delay.send_replace(delay);
        }
    }

    /// Cuts or mends all ways from and to a member.
    pub fn isolate(&self, id: u64, cut: bool) {
        for ((from, to), cable) in &self.cables {
            if *from == id || *to == id {
                cable.whole.send_replace(!cut);
            }
        }
    }

    /// Waits until all running members know the same leader, and it knows itself.
    pub async fn leader(&self) -> u64 {
        self.leader_among(&self.members.keys().copied().collect::<Vec<_>>()).await
    }

    pub async fn leader_among(&self, ids: &[u64]) -> u64 {
        let agreed = async {
            loop {
                let leader = wait_leadership(&self.members[&ids[0]], |seen| seen.leader.is_some()).await.leader.unwrap();
                let mut all = ids.contains(&leader.0);
                for id in ids {
                    let own = *id == leader.0;
                    let wait = wait_leadership(&self.members[id], |seen| seen.leader == Some(leader) && (!own || seen.is_leader));
                    all &= tokio::time::timeout(Duration::from_millis(300), wait).await.is_ok();
                }
                if all {
                    return leader.0;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(SOON, agreed).await.in_time("a leader that all know")
    }

    /// The leader, once a majority has confirmed it; its state is the newest then.
    pub async fn confirmed_leader(&self) -> u64 {
        let confirmed = async {
            loop {
                let leader = self.leader().await;
                if self.member(leader).read_index(SOON).await.is_ok() {
                    return leader;
                }
            }
        };
        tokio::time::timeout(2 * SOON, confirmed).await.in_time("a leader that a majority confirms")
    }

    pub fn member(&self, id: u64) -> &Consensus {
        &self.members[&id]
    }

    /// A running member other than the leader.
    pub fn follower(&self, leader: u64) -> u64 {
        *self.members.keys().find(|id| **id != leader).unwrap()
    }

    pub async fn create(&self) {
        let any = self.members.values().next().unwrap();
        assert!(any.propose(create(self.addresses.len() as u64), SOON).await.unwrap().is_done());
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

pub async fn wait_leadership(member: &Consensus, mut wanted: impl FnMut(&Leadership) -> bool) -> Leadership {
    let mut leadership = member.leadership();
    let found = tokio::time::timeout(SOON, leadership.wait_for(|seen| wanted(seen))).await;
    *found.in_time("the expected leadership").unwrap()
}

pub async fn wait_state(member: &Consensus, mut wanted: impl FnMut(&Agreed) -> bool) -> Agreed {
    let mut state = member.state();
    let found = tokio::time::timeout(SOON, state.wait_for(|seen| wanted(seen))).await;
    found.in_time("the expected state").unwrap().clone()
}

pub fn create(size: u64) -> Command {
    let info = |id: u64| MemberInfo { name: format!("db-{id}"), ..MemberInfo::default() };
    Command::Create {
        created: Created {
            name: CLUSTER.to_owned(),
            cluster_id: "c0ffee".to_owned(),
            generation: 1,
            engine: EngineKind::Postgres,
        },
        settings: Settings::fast(),
        members: (1..=size).map(|id| (MemberId(id), info(id))).collect(),
    }
}

pub fn pause(paused: bool) -> Command {
    Command::Pause { paused }
}
