//! An agent's handle to Raft. Proposals and peer calls are boxed, which keeps their many callers small and quick to compile.

mod compaction;
mod instance;
pub mod leadership;
mod membership;
pub mod options;
pub(crate) mod propose;
mod takeover;
pub(crate) mod timers;
mod transfer;
pub mod view;
mod watcher;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::Linearizer;
use openraft::{LinearizerOption, ReadPolicy};
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::state::{Applied, Command};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::identity::{Identity, IdentityError, RaftDir};
use crate::peer::server::Server;
use crate::peer::{AddressBook, Budgets, CallError, CloneStream, Peers, keep_connected};
use crate::raft::{CurrentRaft, Raft, Types};
use crate::store::disk::Disk;
use crate::store::{AppliedState, LogStore, StateMachine};

use instance::{Launcher, Runner};
use leadership::Leadership;
use options::{Options, Timings, UnsafeTimings};
use propose::{ProposeError, Proposer};
use view::RaftView;
use watcher::Watcher;

pub use membership::{InitialiseError, MembershipError};

/// Longest wait of [`Consensus::shutdown`] for Raft and for the disk.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// An agent's Raft node. Cheap to clone. It stops on [`Consensus::shutdown`], or when the last clone is dropped.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<Inner>,
}

struct Inner {
    id: MemberId,
    identity: Identity,
    dir: Arc<tokio::sync::Mutex<RaftDir>>,
    admitted: Arc<AtomicBool>,
    address: SocketAddr,
    log_was_empty: bool,
    raft: CurrentRaft,
    disk: Arc<Disk>,
    log: LogStore,
    takeovers: tokio::sync::mpsc::Sender<takeover::TakeoverRequest>,
    peers: Arc<Peers>,
    proposer: Proposer,
    applied: watch::Receiver<AppliedState>,
    leadership: watch::Receiver<Leadership>,
    failure: watch::Receiver<Option<String>>,
    membership_lock: tokio::sync::Mutex<()>,
    timings: watch::Sender<Timings>,
    /// Aborted when dropped.
    tasks: Mutex<JoinSet<()>>,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Timings(#[from] UnsafeTimings),
    #[error(
        "the certificate names {found}, but the configuration is for member {id} of cluster '{cluster}': use that member's \
         certificate"
    )]
    Certificate { found: crate::tls::PeerName, id: MemberId, cluster: String },
    #[error(
        "cannot listen on {address} for other agents: {source}: stop the process that listens there, or choose a free \
         address in `listen.peer`"
    )]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("read the Raft log in {}: {source}", .dir.display())]
    Log { dir: PathBuf, source: std::io::Error },
    #[error("start Raft: {0}")]
    Raft(String),
}

/// A read that no majority confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this member is not the Raft leader{}", .0.map(|leader| format!(", {leader} is")).unwrap_or_default())]
    NotLeader(Option<MemberId>),
    #[error("no majority answered: {0}")]
    NoQuorum(String),
    #[error("read: {0}")]
    Stopped(String),
}

impl Consensus {
    /// Opens the Raft directory, listens for peers and starts Raft. It creates no cluster: see [`Consensus::initialise`]. A
    /// member that was the leader before this start must be elected again.
    pub async fn start(options: Options) -> Result<Self, StartError> {
        Self::start_with_dns(options, regent_net::DnsCache::new()).await
    }

    /// Like [`Self::start`], but resolves the peers' names through `dns`.
    pub async fn start_with_dns(options: Options, dns: Arc<regent_net::DnsCache>) -> Result<Self, StartError> {
        Self::start_boxed(options, dns).await
    }

    /// Returns [`Self::open`] as a boxed future. rustc compiles an `async fn` in each crate that awaits it, so without the box
    /// those crates would compile most of openraft too.
    fn start_boxed(
        options: Options,
        dns: Arc<regent_net::DnsCache>,
    ) -> openraft::base::BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open(options, dns))
    }

    async fn open(options: Options, dns: Arc<regent_net::DnsCache>) -> Result<Self, StartError> {
        let Options { id, admitted, cluster, raft_dir, peers: addresses, timings, tls, listen, handler } = options;
        timings.check()?;
        if tls.member() != Some(id) || tls.own().cluster != cluster {
            return Err(StartError::Certificate { found: tls.own().clone(), id, cluster });
        }
        let (dir, contents) = RaftDir::open(&raft_dir, id, &cluster, admitted).await?;
        let bind = TcpListener::bind(listen).await.and_then(|listener| listener.local_addr().map(|address| (listener, address)));
        let (listener, address) = bind.map_err(|source| StartError::Listen { address: listen, source })?;
        let disk = Arc::clone(dir.disk());
        let damaged = |source| StartError::Log { dir: raft_dir.clone(), source };
        let log = LogStore::new(Arc::clone(&disk), &contents).map_err(damaged)?;
        let (machine, applied) = StateMachine::new(Arc::clone(&disk), &contents).map_err(damaged)?;
        let was_empty = log.is_empty().map_err(damaged)?;
        drop(contents);

        let election_max = Duration::from_millis(timings.election_max_ms);
        let book = Arc::new(AddressBook::new(dns));
        for (member, address) in &addresses {
            book.set(*member, address);
        }
        let peers = Arc::new(Peers::new(id, tls.clone(), book, timings));
        let launcher = Launcher { cluster: cluster.clone(), peers: Arc::clone(&peers), log: log.clone(), machine };
        let raft = CurrentRaft::new(launcher.start(timings).await.map_err(StartError::Raft)?);

        let (leadership_sender, leadership) = watch::channel(Leadership::unknown());
        let (failure_sender, failure) = watch::channel(None);
        let proposer = Proposer { own_id: id, raft: raft.clone(), peers: Arc::clone(&peers), leadership: leadership.clone() };
        let identity = dir.identity().clone();
        let admitted = Arc::new(AtomicBool::new(identity.admitted));
        let (contact_sender, leader_contact) = watch::channel(tokio::time::Instant::now());
        let server = Server {
            tls,
            raft: raft.clone(),
            log: log.clone(),
            handler,
            proposer: proposer.clone(),
            budgets: Budgets::default(),
            admitted: Arc::clone(&admitted),
            lost_up_to: identity.given_up,
            applied: applied.clone(),
            leader_contact: contact_sender,
        };
        let dir = Arc::new(tokio::sync::Mutex::new(dir));
        let watcher = Watcher {
            own_id: id,
            dir: Arc::clone(&dir),
            metrics: raft.get().metrics(),
            applied: applied.clone(),
            disk_failure: disk.failure(),
            peers: Arc::clone(&peers),
            leadership: leadership_sender,
            failure: failure_sender,
        };
        let mut tasks = JoinSet::new();
        let (wanted_timings, changes) = watch::channel(timings);
        let (takeovers, requests) = tokio::sync::mpsc::channel(1);
        tasks.spawn(
            Runner { launcher, current: raft.clone(), watcher, timings: changes, takeovers: requests, leader_contact }
                .run(timings),
        );
        tasks.spawn(Arc::new(server).run(listener));
        tasks.spawn(keep_connected(Arc::clone(&peers), leadership.clone(), election_max.max(Duration::from_millis(100))));
        let inner = Inner {
            id,
            identity,
            dir,
            admitted,
            address,
            log_was_empty: was_empty,
            raft,
            disk,
            log,
            takeovers,
            peers,
            proposer,
            applied,
            leadership,
            failure,
            membership_lock: tokio::sync::Mutex::default(),
            timings: wanted_timings,
            tasks: Mutex::new(tasks),
        };
        tracing::info!(member_id = %id, cluster, %address, "Raft started");
        Ok(Self { inner: Arc::new(inner) })
    }

    #[must_use]
    pub fn id(&self) -> MemberId {
        self.inner.id
    }

    /// The timings that Raft runs with, or is restarting with.
    #[must_use]
    pub fn timings(&self) -> Timings {
        *self.inner.timings.borrow()
    }

    /// Restarts this member's Raft instance if `timings` are new. On the leader, that causes an election.
    ///
    /// # Errors
    ///
    /// The timings are invalid. Nothing has changed.
    pub fn set_timings(&self, timings: Timings) -> Result<(), UnsafeTimings> {
        timings.check()?;
        self.inner.timings.send_if_modified(|current| std::mem::replace(current, timings) != timings);
        Ok(())
    }

    /// The identity of the Raft directory, as it was at the start.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.inner.identity
    }

    /// Whether the log was empty at startup. If so, this member belongs to no cluster until one admits it.
    #[must_use]
    pub fn was_empty(&self) -> bool {
        self.inner.log_was_empty
    }

    /// Whether this member takes part in Raft: the cluster has bound its ID to its directory, or it is a bootstrap member.
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.inner.admitted.load(Ordering::Acquire)
    }

    /// Starts answering Raft messages. Call it once the cluster has bound the ID to this directory, or to bootstrap.
    ///
    /// # Errors
    ///
    /// The identity cannot be written, so Raft messages are still rejected.
    pub async fn admit(&self) -> Result<(), IdentityError> {
        self.inner.dir.lock().await.admit().await?;
        self.inner.admitted.store(true, Ordering::Release);
        Ok(())
    }

    /// Records peer addresses, but only for members whose address is not known yet.
    pub fn learn_addresses(&self, addresses: &BTreeMap<MemberId, String>) {
        for (member, address) in addresses.iter().filter(|(member, _)| **member != self.inner.id) {
            self.inner.peers.address_book().set_if_absent(*member, address);
        }
    }

    /// The IP address of a member. During a DNS outage, it is the last resolved one.
    pub async fn host_of(&self, member: MemberId) -> Option<IpAddr> {
        self.inner.peers.address_book().resolve(member).await.ok().map(|address| address.ip())
    }

    /// The local address of the peer port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.inner.address
    }

    /// Proposes a command to the current leader.
    ///
    /// # Errors
    ///
    /// `Ok(Applied::Rejected(..))` is not an error: the state machine rejected the command.
    pub async fn propose(&self, command: Command, timeout: Duration) -> Result<Applied, ProposeError> {
        self.inner.proposer.propose_via_leader(command, timeout).boxed().await
    }

    /// Proposes a command only if this agent is the leader. On return, [`Consensus::state`] shows the result.
    pub async fn propose_local(&self, command: Command, timeout: Duration) -> Result<Applied, ProposeError> {
        self.inner.proposer.propose_locally(command, timeout).boxed().await
    }

    /// Confirms leadership with a majority, in a round that starts after the call. The state then contains everything committed
    /// before the call. Needs no disk write.
    pub async fn read_index(&self, timeout: Duration) -> Result<(), ReadError> {
        let raft = &self.raft();
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout);
        let round = async {
            let linearizer: Linearizer<Types> = raft.get_read_linearizer(option).await.map_err(read_error)?;
            linearizer.await_ready(raft).await.map_err(|error| ReadError::Stopped(error.to_string()))
        };
        match tokio::time::timeout(timeout, round).await {
            Ok(result) => result.map(drop),
            Err(_) => Err(ReadError::NoQuorum(format!("timed out after {} ms", timeout.as_millis()))),
        }
    }

    /// The replicated state as this agent has applied it, with the index of its newest entry.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<AppliedState> {
        self.inner.applied.clone()
    }

    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Becomes `Some(reason)` when Raft fails permanently. The caller must then fence the database and exit. Closes without a
    /// reason on [`Consensus::shutdown`].
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.inner.failure.clone()
    }

    /// Waits until the state is at least what this agent had applied before its restart.
    ///
    /// # Errors
    ///
    /// There was no leader within `timeout`.
    pub async fn wait_for_recovery(&self, timeout: Duration) -> Result<(), String> {
        self.raft().wait_for_recovery(Some(timeout)).await.map(drop).map_err(|error| error.to_string())
    }

    /// Reports the duration of each disk write to `listener`, which must not block. Only the first listener is registered.
    pub fn on_write(&self, listener: impl Fn(Duration) + Send + Sync + 'static) {
        self.inner.disk.write_latency().set_listener(Box::new(listener));
    }

    #[must_use]
    pub fn metrics(&self) -> RaftView {
        // Cloned to release the lock, which openraft waits for.
        let metrics = self.raft().metrics().borrow_watched().clone();
        RaftView::new(&metrics, &self.inner.disk.write_latency())
    }

    /// Whether Raft messages have repeatedly been late in the last seconds, because the network or a member is slow.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        !self.inner.peers.delays.recent(tokio::time::Instant::now()).is_zero()
    }

    /// The members to which this agent has an open connection. A slow agent keeps its connections, and a dead one does not.
    #[must_use]
    pub fn connected_members(&self) -> std::collections::BTreeSet<MemberId> {
        self.inner.peers.connected()
    }

    /// Calls another agent. It waits at most `timeout`, plus a few round trips while [`Self::is_slow`].
    pub async fn call(&self, to: MemberId, request: PeerRequest, timeout: Duration) -> Result<PeerReply, CallError> {
        self.inner.peers.call(to, &request, timeout).boxed().await
    }

    /// Sends a request that is not part of the failover protocol to [`crate::PeerHandler::handle_operation`] of another agent. An
    /// older agent refuses it with 404.
    pub async fn call_operation(
        &self,
        to: MemberId,
        request: &serde_json::Value,
        timeout: Duration,
    ) -> Result<serde_json::Value, CallError> {
        Box::pin(self.inner.peers.call_operation(to, request, timeout)).await
    }

    /// Like [`Self::call_operation`], for a frequent request that is answered at once. It uses a pooled connection.
    pub async fn call_quick_operation(
        &self,
        to: MemberId,
        request: &serde_json::Value,
        timeout: Duration,
    ) -> Result<serde_json::Value, CallError> {
        Box::pin(self.inner.peers.call_quick_operation(to, request, timeout)).await
    }

    /// Requests a copy of another agent's data directory. `timeout` applies only until the stream starts.
    pub async fn fetch_clone(&self, from: MemberId, timeout: Duration) -> Result<CloneStream, CallError> {
        self.inner.peers.fetch_clone(from, timeout).await
    }

    /// Stops Raft and closes the peer port and the log, for all clones of this handle.
    pub async fn shutdown(self) {
        self.inner.stop_tasks();
        match tokio::time::timeout(SHUTDOWN_TIMEOUT, self.raft().shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "Raft did not shut down cleanly"),
            Err(_) => tracing::warn!("Raft shutdown timed out"),
        }
        let disk = Arc::clone(&self.inner.disk);
        let closed = tokio::time::timeout(SHUTDOWN_TIMEOUT, tokio::task::spawn_blocking(move || disk.close())).await;
        if !matches!(closed, Ok(Ok(()))) {
            tracing::warn!("The Raft log was not closed in time");
        }
    }

    /// The voters of the newest membership. During joint consensus, these are the voters that remain after the change.
    fn target_voters(&self) -> std::collections::BTreeSet<u64> {
        // Cloned to release the lock, which openraft waits for.
        let metrics = self.raft().metrics().borrow_watched().clone();
        metrics.membership_config.membership().get_joint_config().last().cloned().unwrap_or_default()
    }

    pub(crate) fn raft(&self) -> Raft {
        self.inner.raft.get()
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.peers
    }

    fn membership_lock(&self) -> &tokio::sync::Mutex<()> {
        &self.inner.membership_lock
    }
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").field("id", &self.inner.id).field("address", &self.inner.address).finish_non_exhaustive()
    }
}

fn read_error(error: RaftError<Types, LinearizableReadError<Types>>) -> ReadError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(to)) => ReadError::NotLeader(to.leader_id.map(MemberId)),
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(error)) => ReadError::NoQuorum(error.to_string()),
        RaftError::Fatal(error) => ReadError::Stopped(error.to_string()),
    }
}

impl Inner {
    fn stop_tasks(&self) {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
    }
}
