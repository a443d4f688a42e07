//! The peer port.
//!
//! ```text
//!   stranger ── few slots per address, 3 s ──► TLS handshake ──► member: its own slots, its own memory for requests
//!                                                          ├──► joining: may request admission
//!                                                          └──► removed: hears that it was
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
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use regent_connlimit::{Limiter, Limits, Slot, Yields};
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
use super::donation::{CLOSED_MAX, SILENCE_MAX};
use super::network::{APPEND, HEARTBEAT, PRE_VOTE, SNAPSHOT, SnapshotMessage, TRANSFER, VOTE};
use super::served::{Body, serve};
use super::{CONTROL_BODY_MAX, PeerHandler, RAFT_BODY_MAX, TIMEOUT_HEADER, socket};
use crate::consensus::propose::Proposer;
use crate::raft::{CurrentRaft, Snapshot, Types, Vote};
use crate::store::{Agreed, LogStore};
use crate::tls::{Holder, Tls};

/// Stands for callers that have no id yet.
const NEWCOMER: MemberId = MemberId(0);

/// Why somebody is not heard.
const GIVEN_UP: &str = "was declared lost: it must join as a new member";
const REMOVED: &str =
    "was removed from the cluster: its certificate is no longer accepted; to join again it needs one for a new id";
const NEW: &str = "a joining member may only request admission";
const ITSELF: &str = "is not a member: it may only ask about its own admission";

/// Connections before the end of their handshake, which takes a member milliseconds.
const STRANGERS: Limits = Limits { all: 256, each: 32, yields: Yields::Oldest };
/// Connections of members. A healthy one has a dozen.
const CALLERS: Limits = Limits { all: 512, each: 96, yields: Yields::Oldest };

const HANDSHAKE_MAX: Duration = Duration::from_secs(3);
const REQUEST_MAX: Duration = Duration::from_secs(60);

/// What the port serves.
pub(crate) struct Server {
    pub(crate) tls: Tls,
    pub(crate) raft: CurrentRaft,
    pub(crate) log: LogStore,
    pub(crate) handler: Arc<dyn PeerHandler>,
    pub(crate) proposer: Proposer,
    pub(crate) dead_after: Duration,
    pub(crate) budgets: Budgets,
    /// Whether this member may take part in Raft.
    pub(crate) admitted: Arc<AtomicBool>,
    /// Members up to this id were given up for lost.
    pub(crate) given_up: MemberId,
    /// Who belongs to the cluster.
    pub(crate) agreed: watch::Receiver<Agreed>,
    /// When this member last heard a leader that it follows.
    pub(crate) heard: watch::Sender<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Raft,
    Control,
    Donation,
}

/// One caller.
struct Caller {
    member: MemberId,
    /// The socket, for its options.
    socket: OwnedFd,
    /// What it showed.
    chain: Vec<CertificateDer<'static>>,
    /// By which of our certificates that was found good last ([`Tls::edition`]).
    believed: AtomicU64,
    /// Among the connections of its member.
    place: Slot,
}

type Reply = Result<Response<Body>, (StatusCode, String)>;

// === impl Server ===

impl Server {
    /// Accepts connections, until dropped. Ends all of them then.
    pub(crate) async fn run(self: Arc<Self>, listener: TcpListener) {
        let (strangers, callers) = (Limiter::new(STRANGERS), Limiter::new(CALLERS));
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((stream, from)) => {
                    // Taken here, so that at no time there are more connections than places.
                    let Some(place) = strangers.enter(from.ip()) else { continue };
                    let (server, callers) = (Arc::clone(&self), Arc::clone(&callers));
                    connections.spawn(async move {
                        if let Err(reason) = server.connection(stream, place, &callers).await {
                            tracing::debug!(%from, reason, "Peer connection ended");
                        }
                    });
                }
                Err(error) => {
                    // Out of file descriptors, most likely: they come back when connections end.
                    tracing::warn!(%error, "Cannot accept a peer connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }

    async fn connection(self: Arc<Self>, stream: TcpStream, place: Slot, callers: &Arc<Limiter>) -> Result<(), String> {
        socket::tune(&stream, self.dead_after).map_err(|error| error.to_string())?;
        let socket = stream.as_fd().try_clone_to_owned().map_err(|error| error.to_string())?;
        let (edition, config) = self.tls.server_edition();
        // In boxes: the task keeps no room for a handshake or a request while it waits for the next.
        let handshake = tokio::time::timeout(HANDSHAKE_MAX, Box::pin(TlsAcceptor::from(config).accept(stream)));
        let stream = tokio::select! {
            stream = handshake => Box::new(stream.map_err(|_| "handshake timed out".to_owned())?.map_err(|error| format!("TLS: {error}"))?),
            () = place.sent_away() => return Err("too many unfinished handshakes from this address".to_owned()),
        };
        let chain = stream.get_ref().1.peer_certificates();
        let name = self.tls.peer_name(chain)?;
        let member = match name.holder {
            Holder::Member(member) => member,
            Holder::Newcomer => NEWCOMER,
            Holder::Client => return Err(format!("{name} is not a member")),
        };
        let chain = chain.map(<[_]>::to_vec).unwrap_or_default();
        let own = callers.enter(number(self.account(member))).ok_or_else(|| format!("{name} has too many active connections"))?;
        drop(place);
        let caller = Caller { member, socket, chain, believed: AtomicU64::new(edition), place: own };
        tokio::select! {
            served = serve(stream, |request| self.answer(&caller, request)) => served.map_err(|error| error.to_string()),
            () = caller.place.sent_away() => Err(format!("{name} has too many connections")),
        }
    }

    /// On whose account a caller's connections and requests go: all who are no members share one.
    fn account(&self, caller: MemberId) -> MemberId {
        let state = &self.agreed.borrow().state;
        if state.created.is_none() || state.members.contains_key(&caller) { caller } else { NEWCOMER }
    }

    async fn answer(&self, caller: &Caller, request: Request<Incoming>) -> Response<Body> {
        let limit = timeout_of(&request);
        caller.place.stay();
        let answered = tokio::time::timeout(limit, self.route(caller, request, limit)).await;
        caller.place.rest();
        let (status, words) = match answered {
            Ok(Ok(response)) => return response,
            Ok(Err(refusal)) => refusal,
            Err(_) => (StatusCode::GATEWAY_TIMEOUT, "the caller's deadline has passed".to_owned()),
        };
        let mut response = Response::new(body(Bytes::from(words)));
        *response.status_mut() = status;
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn route(&self, caller: &Caller, request: Request<Incoming>, limit: Duration) -> Reply {
        let from = caller.member;
        self.check_certificate(caller)?;
        let path = request.uri().path().to_owned();
        let kind = match path.as_str() {
            "/control" => Kind::Control,
            "/donation" => Kind::Donation,
            _ => Kind::Raft,
        };
        if kind != Kind::Control
            && let Some(why) = self.shut_out(from)
        {
            return Err((StatusCode::FORBIDDEN, why));
        }
        if kind == Kind::Raft && !self.admitted.load(Ordering::Acquire) {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "not admitted to the cluster yet".to_owned()));
        }
        let max = if kind == Kind::Raft { RAFT_BODY_MAX } else { CONTROL_BODY_MAX };
        let size = request.body().size_hint().upper().and_then(|size| usize::try_from(size).ok()).unwrap_or(max);
        let _room = self.budgets.room(self.account(from), size).await;
        match (request.method(), path.as_str()) {
            (&Method::POST, "/control") => json(&self.control(from, read(request, CONTROL_BODY_MAX).await?, limit).await),
            (&Method::GET, "/donation") => {
                let slot = self.budgets.donation(self.account(from));
                let slot =
                    slot.ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, format!("a copy for {from} is already in progress")))?;
                self.donation(caller, slot).await
            }
            (&Method::POST, APPEND) => {
                let heartbeat = request.uri().query() == Some(HEARTBEAT);
                let rpc: AppendEntriesRequest<Types> = read(request, RAFT_BODY_MAX).await?;
                check_sender(from, &rpc.vote)?;
                if heartbeat && rpc.entries.is_empty() {
                    return self.heartbeat(rpc, limit / 2).await;
                }
                let came = Instant::now();
                let answer = self.raft.get().append_entries(rpc).await;
                if answer.as_ref().is_ok_and(follows) {
                    self.heard.send_replace(came);
                }
                answer_raft(answer)
            }
            (&Method::POST, VOTE) => {
                let rpc: VoteRequest<Types> = read(request, RAFT_BODY_MAX).await?;
                check_sender(from, &rpc.vote)?;
                answer_raft(self.raft.get().vote(rpc).await)
            }
            (&Method::POST, PRE_VOTE) => {
                let rpc: VoteRequest<Types> = read(request, RAFT_BODY_MAX).await?;
                check_sender(from, &rpc.vote)?;
                answer_raft(self.raft.get().pre_vote(rpc).await)
            }
            (&Method::POST, TRANSFER) => {
                let rpc: TransferLeaderRequest<Types> = read(request, RAFT_BODY_MAX).await?;
                check_sender(from, rpc.from_leader())?;
                json(&self.raft.get().handle_transfer_leader(rpc).await.map_err(stopped)?)
            }
            (&Method::POST, SNAPSHOT) => {
                let message: SnapshotMessage = read(request, RAFT_BODY_MAX).await?;
                check_sender(from, &message.vote)?;
                let snapshot = Snapshot { meta: message.meta, snapshot: message.data.into_bytes() };
                json(&self.raft.get().install_full_snapshot(message.vote, snapshot).await.map_err(stopped)?)
            }
            _ => Err((StatusCode::NOT_FOUND, format!("no {path} here"))),
        }
    }

    /// openraft answers once all that it has accepted is on disk, so that a disk that stalls here could cost the leader its
    /// majority. After `patience` the vote alone is enough: the answer claims no entry, and says that no other leader was
    /// voted for until it was given.
    async fn heartbeat(&self, rpc: AppendEntriesRequest<Types>, patience: Duration) -> Reply {
        let (vote, came) = (rpc.vote, Instant::now());
        let answer = match tokio::time::timeout(patience, self.raft.get().append_entries(rpc)).await {
            Ok(answer) => answer,
            Err(_) if self.log.voted(&vote) => Ok(AppendEntriesResponse::Success),
            Err(_) => return Err((StatusCode::SERVICE_UNAVAILABLE, "the vote is not on disk yet".to_owned())),
        };
        if answer.as_ref().is_ok_and(follows) {
            self.heard.send_replace(came);
        }
        answer_raft(answer)
    }

    /// A connection may outlive the trust in its certificate: then it ends with the next request.
    fn check_certificate(&self, caller: &Caller) -> Result<(), (StatusCode, String)> {
        let edition = self.tls.edition();
        if caller.believed.load(Ordering::Relaxed) == edition {
            return Ok(());
        }
        self.tls.check_peer(&caller.chain).map_err(|why| (StatusCode::UNAUTHORIZED, why))?;
        caller.believed.store(edition, Ordering::Relaxed);
        Ok(())
    }

    /// Why this caller takes no part in anything; `None` for members, and for those whom this one may not have heard of yet.
    fn shut_out(&self, caller: MemberId) -> Option<String> {
        match caller {
            NEWCOMER => Some(NEW.to_owned()),
            lost if lost <= self.given_up => Some(format!("{lost} {GIVEN_UP}")),
            gone if self.agreed.borrow().state.is_spent(gone) => Some(format!("{gone} {REMOVED}")),
            _ => None,
        }
    }

    /// Members hand on what newcomers ask them. Whoever is none, or none any more, asks for its own id alone: with another one, or none, it
    /// would be taken in as somebody new, in the place of a member that is away.
    fn may_ask_for(&self, caller: MemberId, id: Option<MemberId>) -> bool {
        let state = &self.agreed.borrow().state;
        let belongs = caller > self.given_up && state.members.contains_key(&caller);
        caller == NEWCOMER || id == Some(caller) || belongs || state.created.is_none()
    }

    async fn control(&self, from: MemberId, request: PeerRequest, limit: Duration) -> PeerReply {
        let asks = match &request {
            PeerRequest::Join(join) if !self.may_ask_for(from, join.id) => {
                let why = self.shut_out(from);
                return PeerReply::Failed(why.unwrap_or_else(|| format!("{from} {ITSELF}")));
            }
            PeerRequest::Join(_) => true,
            // What everybody may read by the API.
            PeerRequest::MemberStatus | PeerRequest::ClusterStatus | PeerRequest::PresentStatus => {
                from != NEWCOMER && from > self.given_up
            }
            _ => false,
        };
        // The orders of others would be those of another cluster, or of nobody.
        if !asks && let Some(why) = self.shut_out(from) {
            return PeerReply::Failed(why);
        }
        match request {
            // A little earlier than the caller's deadline, so that "unknown" reaches it as an answer.
            PeerRequest::Propose(command) => self.proposer.answer(command, limit.mul_f64(0.9)).await,
            request => self.handler.handle(from, request).await,
        }
    }

    async fn donation(&self, caller: &Caller, slot: OwnedSemaphorePermit) -> Reply {
        // A receiver whose disk stalls closes its window; that is no reason to give it up soon.
        let patient = socket::give_up_after(&caller.socket, CLOSED_MAX);
        patient.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        // A task of its own: this request is dropped when the receiver hangs up.
        let (handler, to) = (Arc::clone(&self.handler), caller.member);
        let begun = tokio::spawn(async move { (handler.donate(to).await, slot) }).await;
        let (chunks, slot) = begun.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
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

/// A member's number in the shape of an address, each in a network of its own: what counts places goes by them.
fn number(member: MemberId) -> IpAddr {
    Ipv6Addr::from_bits(u128::from(member.0) << 64 | 1).into()
}

async fn next_chunk(chunks: &mut mpsc::Receiver<io::Result<Bytes>>) -> io::Result<Option<Bytes>> {
    match tokio::time::timeout(SILENCE_MAX, chunks.recv()).await {
        Ok(chunk) => chunk.transpose(),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the donor does not respond")),
    }
}

fn timeout_of(request: &Request<Incoming>) -> Duration {
    let header = request.headers().get(TIMEOUT_HEADER).and_then(|value| value.to_str().ok());
    let asked = header.and_then(|text| text.parse().ok()).map_or(REQUEST_MAX, Duration::from_millis);
    asked.min(REQUEST_MAX)
}

/// Only the member that a vote names may send it.
fn check_sender(from: MemberId, vote: &Vote) -> Result<(), (StatusCode, String)> {
    if vote.leader_id.voted_for == from.0 {
        return Ok(());
    }
    Err((StatusCode::FORBIDDEN, format!("{from} sent a message as m{}", vote.leader_id.voted_for)))
}

async fn read<T: DeserializeOwned>(request: Request<Incoming>, max: usize) -> Result<T, (StatusCode, String)> {
    let bad = |why: String| (StatusCode::BAD_REQUEST, why);
    let body = Limited::new(request.into_body(), max).collect().await.map_err(|error| bad(format!("read the body: {error}")))?;
    serde_json::from_slice(&body.to_bytes()).map_err(|error| bad(format!("decode the body: {error}")))
}

/// Whether this member follows whoever it gave this answer.
fn follows(answer: &AppendEntriesResponse<Types>) -> bool {
    !matches!(answer, AppendEntriesResponse::HigherVote(_))
}

fn answer_raft<T: Serialize>(result: Result<T, RaftError<Types>>) -> Reply {
    match result {
        Ok(answer) => json(&answer),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

fn stopped(error: Fatal<Types>) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn json<T: Serialize>(value: &T) -> Reply {
    let bytes = serde_json::to_vec(value).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(Response::new(body(Bytes::from(bytes))))
}

fn body(bytes: Bytes) -> Body {
    BodyExt::boxed_unsync(Full::new(bytes).map_err(|never| match never {}))
}
