//! Serves the peer port, on which other agents send Raft messages, calls and clone requests.
//!
//! ```text
//!   new peer ── few slots per address, 3 s ──► TLS handshake ──► member: its own slots, its own memory for requests
//!                                                          ├──► joining: may request admission
//!                                                          └──► removed: learns of its removal
//! ```
//!
//! A connection is trusted only after a TLS handshake with a member certificate of this cluster, and only while its CA is
//! trusted. The certificate of a removed member grants nothing.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use regent_connlimit::{Eviction, Limiter, Limits, Slot};
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use rustls::pki_types::CertificateDer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::budget::Budgets;
use super::clone_stream::{CHUNK_TIMEOUT, RECEIVER_TIMEOUT};
use super::inbound::{Body, serve};
use super::network::{APPEND, HEARTBEAT, PRE_VOTE, SNAPSHOT, SnapshotMessage, TRANSFER, VOTE};
use super::{CONTROL_BODY_MAX, Delays, PeerHandler, RAFT_BODY_MAX, TIMEOUT_HEADER, socket};
use crate::consensus::propose::Proposer;
use crate::consensus::timers::answer_candidate;
use crate::raft::{CurrentRaft, Snapshot, Types, Vote};
use crate::store::{AppliedState, LogStore};
use crate::tls::{Holder, Tls};

/// The placeholder for callers that have no ID yet.
const NO_ID: MemberId = MemberId(0);

/// Rejection messages.
const DECLARED_LOST: &str = "was declared lost: it must join as a new member";
const REMOVED: &str =
    "was removed from the cluster: its certificate is no longer accepted; to join again it needs one for a new id";
const LEADS_ALONE: &str = "this member has the only vote, and accepts no other leader";
const JOIN_ONLY: &str = "a joining member may only request admission";
const OWN_JOIN_ONLY: &str = "is not a member: it may only ask about its own admission";

/// Limits for connections that are still in the TLS handshake. A real member completes it in milliseconds.
const HANDSHAKE_LIMITS: Limits = Limits { all: 256, each: 32, yields: Eviction::Oldest };
/// Limits for authenticated connections. A healthy member has about a dozen.
const MEMBER_LIMITS: Limits = Limits { all: 512, each: 96, yields: Eviction::Oldest };

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT_DISK_WAIT: Duration = Duration::from_millis(75);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Server {
    pub(crate) tls: Tls,
    pub(crate) raft: CurrentRaft,
    pub(crate) log: LogStore,
    pub(crate) handler: Arc<dyn PeerHandler>,
    pub(crate) proposer: Proposer,
    pub(crate) budgets: Budgets,
    /// Whether this member may take part in Raft.
    pub(crate) admitted: Arc<AtomicBool>,
    /// Members up to this ID were declared lost in a recovery from quorum loss.
    pub(crate) lost_up_to: MemberId,
    /// The applied cluster state, which has the current member list.
    pub(crate) applied: watch::Receiver<AppliedState>,
    /// When the last message from the accepted leader arrived.
    pub(crate) leader_contact: watch::Sender<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Raft,
    Control,
    CloneData,
    Operation,
}

struct Caller {
    member: MemberId,
    /// A duplicate of the socket, used to change its options.
    socket: OwnedFd,
    chain: Vec<CertificateDer<'static>>,
    /// The [`Tls::revision`] under which `chain` was last verified.
    verified_revision: AtomicU64,
    /// Counts against its member's connection limit.
    slot: Slot,
}

type Reply = Result<Response<Body>, (StatusCode, String)>;

impl Server {
    /// Accepts connections. Dropping the future closes all of them.
    pub(crate) async fn run(self: Arc<Self>, listener: TcpListener) {
        let (handshakes, callers) = (Limiter::new(HANDSHAKE_LIMITS), Limiter::new(MEMBER_LIMITS));
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((stream, from)) => {
                    // Acquired before the spawn, so that there are never more connections than slots.
                    let Some(slot) = handshakes.acquire(from.ip()) else { continue };
                    let (server, callers) = (Arc::clone(&self), Arc::clone(&callers));
                    connections.spawn(async move {
                        if let Err(reason) = server.serve_connection(stream, slot, &callers).await {
                            tracing::debug!(%from, reason, "Peer connection ended");
                        }
                    });
                }
                Err(error) => {
                    // Probably out of file descriptors, so wait for some connections to close.
                    tracing::warn!(%error, "Cannot accept a peer connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream, slot: Slot, callers: &Arc<Limiter>) -> Result<(), String> {
        socket::configure(&stream, self.proposer.peers.dead_peer_timeout()).map_err(|error| error.to_string())?;
        let socket = stream.as_fd().try_clone_to_owned().map_err(|error| error.to_string())?;
        let (revision, config) = self.tls.server_config_with_revision();
        // Boxed, so that an idle task holds no memory for a handshake or a request.
        let handshake = tokio::time::timeout(
            self.delays().timings().patience().max(HANDSHAKE_TIMEOUT),
            Box::pin(TlsAcceptor::from(config).accept(stream)),
        );
        let stream = tokio::select! {
            stream = handshake => Box::new(stream.map_err(|_| "handshake timed out".to_owned())?.map_err(|error| format!("TLS: {error}"))?),
            () = slot.evicted() => return Err("too many unfinished handshakes from this address".to_owned()),
        };
        let chain = stream.get_ref().1.peer_certificates();
        let name = self.tls.peer_name(chain)?;
        let member = match name.holder {
            Holder::Member(member) => member,
            Holder::Newcomer => NO_ID,
            Holder::Client => return Err(format!("{name} is not a member")),
        };
        let chain = chain.map(<[_]>::to_vec).unwrap_or_default();
        let member_slot = callers
            .acquire(limiter_key(self.quota_id(member)))
            .ok_or_else(|| format!("{name} has too many active connections"))?;
        drop(slot);
        let caller = Caller { member, socket, chain, verified_revision: AtomicU64::new(revision), slot: member_slot };
        tokio::select! {
            served = serve(stream, |request| self.handle(&caller, request)) => served.map_err(|error| error.to_string()),
            () = caller.slot.evicted() => Err(format!("{name} has too many connections")),
        }
    }

    /// The ID that a caller's connections and requests are counted under. All non-members share one.
    fn quota_id(&self, caller: MemberId) -> MemberId {
        let state = &self.applied.borrow().state;
        if state.created.is_none() || state.members.contains_key(&caller) { caller } else { NO_ID }
    }

    async fn handle(&self, caller: &Caller, request: Request<Incoming>) -> Response<Body> {
        let timeout = timeout_of(&request);
        caller.slot.set_active();
        let result = tokio::time::timeout(timeout, self.route(caller, request, timeout)).await;
        caller.slot.set_idle();
        let (status, message) = match result {
            Ok(Ok(response)) => return response,
            Ok(Err(refusal)) => refusal,
            Err(_) => (StatusCode::GATEWAY_TIMEOUT, "the caller's deadline has passed".to_owned()),
        };
        let mut response = Response::new(body(Bytes::from(message)));
        *response.status_mut() = status;
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn route(&self, caller: &Caller, request: Request<Incoming>, timeout: Duration) -> Reply {
        let from = caller.member;
        self.check_certificate(caller)?;
        let path = request.uri().path().to_owned();
        let kind = match path.as_str() {
            "/control" => RequestKind::Control,
            "/donation" => RequestKind::CloneData,
            "/operation" => RequestKind::Operation,
            _ => RequestKind::Raft,
        };
        if kind != RequestKind::Control
            && let Some(reason) = self.rejection_reason(from)
        {
            return Err((StatusCode::FORBIDDEN, reason));
        }
        if kind == RequestKind::Raft && !self.admitted.load(Ordering::Acquire) {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "not admitted to the cluster yet".to_owned()));
        }
        if kind == RequestKind::Raft && self.leads_alone() {
            return Err((StatusCode::CONFLICT, LEADS_ALONE.to_owned()));
        }
        let max = if kind == RequestKind::Raft { RAFT_BODY_MAX } else { CONTROL_BODY_MAX };
        let size = request.body().size_hint().upper().and_then(|size| usize::try_from(size).ok()).unwrap_or(max);
        let _permit = self.budgets.reserve(self.quota_id(from), size).await;
        match (request.method(), path.as_str()) {
            (&Method::POST, "/control") => {
                json(&self.handle_control(from, read_json(request, CONTROL_BODY_MAX).await?, timeout).await)
            }
            (&Method::POST, "/operation") => {
                match self.handler.handle_operation(from, read_json(request, CONTROL_BODY_MAX).await?).await {
                    Some(reply) => json(&reply),
                    None => Err((StatusCode::NOT_FOUND, format!("no {path} here"))),
                }
            }
            (&Method::GET, "/donation") => {
                let slot = self.budgets.clone_permit(self.quota_id(from));
                let slot =
                    slot.ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, format!("a copy for {from} is already in progress")))?;
                self.serve_clone(caller, slot).await
            }
            (&Method::POST, APPEND) => {
                let heartbeat = request.uri().path_and_query().is_some_and(|target| target == HEARTBEAT);
                let rpc: AppendEntriesRequest<Types> = read_json(request, RAFT_BODY_MAX).await?;
                check_sender(from, &rpc.vote)?;
                if heartbeat && rpc.entries.is_empty() {
                    return self.heartbeat(rpc, HEARTBEAT_DISK_WAIT.min(timeout / 2)).await;
                }
                let arrived = Instant::now();
                let reply = self.raft.get().append_entries(rpc).await;
                if reply.as_ref().is_ok_and(accepts_leader) {
                    self.record_leader_contact(arrived);
                }
                raft_reply(reply)
            }
            (&Method::POST, VOTE | PRE_VOTE) => {
                let rpc: VoteRequest<Types> = read_json(request, RAFT_BODY_MAX).await?;
                check_sender(from, &rpc.vote)?;
                let leader_contact = *self.leader_contact.borrow();
                raft_reply(answer_candidate(&self.raft.get(), (self.delays(), leader_contact), rpc, path == PRE_VOTE).await)
            }
            (&Method::POST, TRANSFER) => {
                let rpc: TransferLeaderRequest<Types> = read_json(request, RAFT_BODY_MAX).await?;
                check_sender(from, rpc.from_leader())?;
                json(&self.raft.get().handle_transfer_leader(rpc).await.map_err(raft_stopped_error)?)
            }
            (&Method::POST, SNAPSHOT) => {
                let message: SnapshotMessage = read_json(request, RAFT_BODY_MAX).await?;
                check_sender(from, &message.vote)?;
                let snapshot = Snapshot { meta: message.meta, snapshot: message.data.into_bytes() };
                json(&self.raft.get().install_full_snapshot(message.vote, snapshot).await.map_err(raft_stopped_error)?)
            }
            _ => Err((StatusCode::NOT_FOUND, format!("no {path} here"))),
        }
    }

    /// Answers a heartbeat even while the disk stalls. openraft replies only once all accepted entries are on disk, which could
    /// cost the leader its majority. If openraft has not replied within `timeout`, this function reports success itself, provided
    /// that the vote on disk is the sender's. That is safe: the reply acknowledges no entry, and only confirms that this member
    /// has voted for no other leader.
    async fn heartbeat(&self, rpc: AppendEntriesRequest<Types>, timeout: Duration) -> Reply {
        let (vote, arrived) = (rpc.vote, Instant::now());
        let reply = match tokio::time::timeout(timeout, self.raft.get().append_entries(rpc)).await {
            Ok(reply) => reply,
            Err(_) if self.log.has_vote(&vote) => Ok(AppendEntriesResponse::Success),
            Err(_) => return Err((StatusCode::SERVICE_UNAVAILABLE, "the vote is not on disk yet".to_owned())),
        };
        if reply.as_ref().is_ok_and(accepts_leader) {
            self.record_leader_contact(arrived);
        }
        raft_reply(reply)
    }

    fn delays(&self) -> &Delays {
        &self.proposer.peers.delays
    }

    fn record_leader_contact(&self, arrived: Instant) {
        let before = self.leader_contact.send_replace(arrived);
        self.delays().record_gap(arrived.saturating_duration_since(before), arrived);
    }

    /// Whether this member is the only voter, and has voted for itself. No other member can then be elected, unless it has made
    /// itself the only voter too. Raft would let one of the two overwrite the other's log, and reclone its data.
    fn leads_alone(&self) -> bool {
        let (me, server) = (self.proposer.own_id.0, self.raft.get().server_metrics());
        let server = server.borrow_watched();
        server.vote.leader_id.voted_for == me && server.membership_config.voter_ids().eq([me])
    }

    /// Verifies the caller's certificate again if this agent has reloaded its TLS files since the last check. If the certificate
    /// is no longer trusted, the resulting 401 response closes the connection.
    fn check_certificate(&self, caller: &Caller) -> Result<(), (StatusCode, String)> {
        let revision = self.tls.revision();
        if caller.verified_revision.load(Ordering::Relaxed) == revision {
            return Ok(());
        }
        self.tls.check_peer(&caller.chain).map_err(|reason| (StatusCode::UNAUTHORIZED, reason))?;
        caller.verified_revision.store(revision, Ordering::Relaxed);
        Ok(())
    }

    /// Why this caller is rejected. `None` for members, and for IDs that this member may not know yet.
    fn rejection_reason(&self, caller: MemberId) -> Option<String> {
        match caller {
            NO_ID => Some(JOIN_ONLY.to_owned()),
            lost if lost <= self.lost_up_to => Some(format!("{lost} {DECLARED_LOST}")),
            removed if self.applied.borrow().state.is_removed(removed) => Some(format!("{removed} {REMOVED}")),
            _ => None,
        }
    }

    /// Whether `caller` may send a join request for `id`. Members may forward any. A non-member or former member may ask only for
    /// its own ID: otherwise it could be admitted as a new member, replacing one that is offline.
    fn may_join_as(&self, caller: MemberId, id: Option<MemberId>) -> bool {
        let state = &self.applied.borrow().state;
        let is_member = caller > self.lost_up_to && state.members.contains_key(&caller);
        caller == NO_ID || id == Some(caller) || is_member || state.created.is_none()
    }

    async fn handle_control(&self, from: MemberId, request: PeerRequest, timeout: Duration) -> PeerReply {
        let is_exempt = match &request {
            PeerRequest::Join(join) if !self.may_join_as(from, join.id) => {
                let reason = self.rejection_reason(from);
                return PeerReply::Failed(reason.unwrap_or_else(|| format!("{from} {OWN_JOIN_ONLY}")));
            }
            PeerRequest::Join(_) => true,
            // A removed member may still read the status, because the API shows it to any caller.
            PeerRequest::MemberStatus | PeerRequest::ClusterStatus | PeerRequest::PresentStatus => {
                from != NO_ID && from > self.lost_up_to
            }
            _ => false,
        };
        // Refuse all other requests from a rejected caller, which belongs to another cluster or to none.
        if !is_exempt && let Some(reason) = self.rejection_reason(from) {
            return PeerReply::Failed(reason);
        }
        match request {
            PeerRequest::Order(_) if self.leads_alone() => PeerReply::Failed(LEADS_ALONE.to_owned()),
            // Times out slightly before the caller does, so that the caller gets the "outcome unknown" reply.
            PeerRequest::Propose(command) => self.proposer.handle_forwarded(command, timeout.mul_f64(0.9)).await,
            request => self.handler.handle(from, request).await,
        }
    }

    async fn serve_clone(&self, caller: &Caller, slot: OwnedSemaphorePermit) -> Reply {
        // Extend the TCP timeout: a recipient with a stalled disk closes its TCP window, which must not end the clone early.
        let extended = socket::set_user_timeout(&caller.socket, RECEIVER_TIMEOUT);
        extended.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        // Start the clone in a separate task, so that it is not cancelled with this request if the recipient disconnects.
        let (handler, to) = (Arc::clone(&self.handler), caller.member);
        let started = tokio::spawn(async move { (handler.serve_clone(to).await, slot) }).await;
        let (chunks, slot) = started.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        let chunks = chunks.map_err(|reason| (StatusCode::CONFLICT, reason))?;
        let frames = stream::unfold(Some((chunks, slot)), |state| async {
            let (mut chunks, slot) = state?;
            match next_chunk(&mut chunks).await {
                Ok(Some(chunk)) => Some((Ok(Frame::data(chunk)), Some((chunks, slot)))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        });
        Ok(Response::new(BodyExt::boxed_unsync(StreamBody::new(frames.boxed()))))
    }
}

/// Maps each member ID to its own IPv6 network, because the limiter counts by address.
fn limiter_key(member: MemberId) -> IpAddr {
    Ipv6Addr::from_bits(u128::from(member.0) << 64 | 1).into()
}

async fn next_chunk(chunks: &mut mpsc::Receiver<io::Result<Bytes>>) -> io::Result<Option<Bytes>> {
    match tokio::time::timeout(CHUNK_TIMEOUT, chunks.recv()).await {
        Ok(chunk) => chunk.transpose(),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the donor does not respond")),
    }
}

fn timeout_of(request: &Request<Incoming>) -> Duration {
    let header = request.headers().get(TIMEOUT_HEADER).and_then(|value| value.to_str().ok());
    let requested = header.and_then(|text| text.parse().ok()).map_or(REQUEST_TIMEOUT, Duration::from_millis);
    requested.min(REQUEST_TIMEOUT)
}

/// Rejects a Raft message unless its sender is the leader or candidate named in the message's vote.
fn check_sender(from: MemberId, vote: &Vote) -> Result<(), (StatusCode, String)> {
    if vote.leader_id.voted_for == from.0 {
        return Ok(());
    }
    Err((StatusCode::FORBIDDEN, format!("{from} sent a message as m{}", vote.leader_id.voted_for)))
}

async fn read_json<T: DeserializeOwned>(request: Request<Incoming>, max: usize) -> Result<T, (StatusCode, String)> {
    let bad = |reason: String| (StatusCode::BAD_REQUEST, reason);
    let body = Limited::new(request.into_body(), max).collect().await.map_err(|error| bad(format!("read the body: {error}")))?;
    serde_json::from_slice(&body.to_bytes()).map_err(|error| bad(format!("decode the body: {error}")))
}

/// Whether this reply accepts the sender as the leader.
fn accepts_leader(reply: &AppendEntriesResponse<Types>) -> bool {
    !matches!(reply, AppendEntriesResponse::HigherVote(_))
}

fn raft_reply<T: Serialize>(result: Result<T, RaftError<Types>>) -> Reply {
    match result {
        Ok(reply) => json(&reply),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

fn raft_stopped_error(error: Fatal<Types>) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn json<T: Serialize>(value: &T) -> Reply {
    let bytes = serde_json::to_vec(value).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(Response::new(body(Bytes::from(bytes))))
}

fn body(bytes: Bytes) -> Body {
    BodyExt::boxed_unsync(Full::new(bytes).map_err(|never| match never {}))
}
