//! An agent's links to all its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::clone_stream::CloneStream;
use super::connection::HttpReply;
use super::link::Link;
use super::{AddressBook, CallError, Delays, TrafficClass};
use crate::Timings;
use crate::tls::Tls;

pub(crate) struct Peers {
    pub(crate) own_id: MemberId,
    tls: Tls,
    address_book: Arc<AddressBook>,
    pub(crate) delays: Delays,
    links: Mutex<BTreeMap<(MemberId, TrafficClass), Arc<Link>>>,
    /// Notified when a connection closes or a member's address changes.
    pub(super) changed: Arc<Notify>,
}

impl Peers {
    pub(crate) fn new(own_id: MemberId, tls: Tls, address_book: Arc<AddressBook>, timings: Timings) -> Self {
        Self { own_id, tls, address_book, delays: Delays::new(timings), links: Mutex::default(), changed: Arc::default() }
    }

    pub(crate) fn address_book(&self) -> &AddressBook {
        &self.address_book
    }

    /// Replaces the address of a member; connections to the old one are dropped.
    pub(crate) fn set_address(&self, member: MemberId, address: &str) {
        if self.address_book.set(member, address) {
            for class in TrafficClass::ALL {
                self.link(member, class).clear();
            }
            self.changed.notify_one();
        }
    }

    pub(crate) fn link(&self, to: MemberId, class: TrafficClass) -> Arc<Link> {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(links.entry((to, class)).or_insert_with(|| self.new_link(to, class, Arc::clone(&self.changed))))
    }

    fn new_link(&self, to: MemberId, class: TrafficClass, on_close: Arc<Notify>) -> Arc<Link> {
        Arc::new(Link::new(to, class, self.tls.clone(), Arc::clone(&self.address_book), self.dead_peer_timeout(), on_close))
    }

    /// How long a peer's kernel may acknowledge nothing. It does that even for a slow agent, and after an outage a new connection
    /// gets through sooner than TCP's next retransmission.
    pub(crate) fn dead_peer_timeout(&self) -> Duration {
        (self.delays.timings().patience() / 2).max(Duration::from_secs(1))
    }

    pub(crate) fn connected(&self) -> BTreeSet<MemberId> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.iter().filter(|(_, link)| link.is_connected()).map(|((member, _), _)| *member).collect()
    }

    /// Calls another agent.
    pub(crate) async fn call(&self, to: MemberId, request: &PeerRequest, timeout: Duration) -> Result<PeerReply, CallError> {
        let refused = |reason: String| CallError::Refused { to, reason };
        if to == self.own_id {
            return Err(refused("a member cannot call itself".to_owned()));
        }
        let body = serde_json::to_vec(request).map_err(|error| refused(format!("encode the request: {error}")))?;
        let timeout = self.delays.call_timeout(timeout, Instant::now());
        let HttpReply { status, body } =
            self.link(to, TrafficClass::Control).exchange("/control", Bytes::from(body), timeout).await?;
        match status {
            StatusCode::OK => {}
            // The callee gave up waiting for its handler, which may still act.
            StatusCode::GATEWAY_TIMEOUT => return Err(CallError::Timeout { to, after: timeout }),
            _ => return Err(refused(format!("{status}: {}", truncated_text(&body)))),
        }
        match serde_json::from_slice(&body) {
            Ok(PeerReply::NotLeader(leader)) => Err(CallError::NotLeader(leader)),
            Ok(reply) => Ok(reply),
            Err(error) => Err(CallError::Broken { to, reason: format!("decode the reply: {error}") }),
        }
    }

    /// Uses a connection of its own, because an operation may take many seconds and must not occupy one that lease renewals need.
    pub(crate) async fn call_operation(&self, to: MemberId, request: &Value, timeout: Duration) -> Result<Value, CallError> {
        self.exchange_operation(&self.new_link(to, TrafficClass::Control, Arc::default()), to, request, timeout).await
    }

    pub(crate) async fn call_quick_operation(
        &self,
        to: MemberId,
        request: &Value,
        timeout: Duration,
    ) -> Result<Value, CallError> {
        self.exchange_operation(&self.link(to, TrafficClass::Control), to, request, timeout).await
    }

    async fn exchange_operation(
        &self,
        link: &Arc<Link>,
        to: MemberId,
        request: &Value,
        timeout: Duration,
    ) -> Result<Value, CallError> {
        let timeout = self.delays.call_timeout(timeout, Instant::now());
        let HttpReply { status, body } = link.exchange("/operation", Bytes::from(request.to_string()), timeout).await?;
        if status != StatusCode::OK {
            return Err(CallError::Refused { to, reason: format!("{status}: {}", truncated_text(&body)) });
        }
        serde_json::from_slice(&body).map_err(|error| CallError::Broken { to, reason: format!("decode the reply: {error}") })
    }

    /// Asks another agent for a copy of its data directory.
    pub(crate) async fn fetch_clone(&self, from: MemberId, timeout: Duration) -> Result<CloneStream, CallError> {
        let response = self.link(from, TrafficClass::Control).open_stream("/donation", timeout).await?;
        if response.status() == StatusCode::OK {
            return Ok(CloneStream::new(response.into_body()));
        }
        let status = response.status();
        let body = tokio::time::timeout(timeout, Limited::new(response.into_body(), 1 << 16).collect()).await;
        let message = match body {
            Ok(Ok(body)) => truncated_text(&body.to_bytes()),
            _ => String::new(),
        };
        Err(CallError::Refused { to: from, reason: format!("{status}: {message}") })
    }
}

fn truncated_text(body: &Bytes) -> String {
    String::from_utf8_lossy(body).chars().take(300).collect()
}
