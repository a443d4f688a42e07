//! An agent's links to all its peers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use tokio::sync::Notify;

use super::clone_stream::CloneStream;
use super::connection::HttpReply;
use super::link::Link;
use super::{AddressBook, CallError, Class};
use crate::tls::Tls;

pub(crate) struct Peers {
    pub(crate) own_id: MemberId,
    tls: Tls,
    book: Arc<AddressBook>,
    dead_after: Duration,
    links: Mutex<BTreeMap<(MemberId, Class), Arc<Link>>>,
    /// Notified when a connection closes or a member's address changes.
    pub(super) changed: Arc<Notify>,
}

impl Peers {
    pub(crate) fn new(own_id: MemberId, tls: Tls, book: Arc<AddressBook>, dead_after: Duration) -> Self {
        Self { own_id, tls, book, dead_after, links: Mutex::default(), changed: Arc::default() }
    }

    pub(crate) fn book(&self) -> &AddressBook {
        &self.book
    }

    /// Replaces the address of a member; connections to the old one are dropped.
    pub(crate) fn set_address(&self, member: MemberId, address: &str) {
        if self.book.set(member, address) {
            for class in Class::ALL {
                self.link(member, class).clear();
            }
            self.changed.notify_one();
        }
    }

    pub(crate) fn link(&self, to: MemberId, class: Class) -> Arc<Link> {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let create = || {
            Arc::new(Link::new(to, class, self.tls.clone(), Arc::clone(&self.book), self.dead_after, Arc::clone(&self.changed)))
        };
        Arc::clone(links.entry((to, class)).or_insert_with(create))
    }

    /// Calls another agent.
    pub(crate) async fn call(&self, to: MemberId, request: &PeerRequest, timeout: Duration) -> Result<PeerReply, CallError> {
        let refused = |reason: String| CallError::Refused { to, reason };
        if to == self.own_id {
            return Err(refused("a member cannot call itself".to_owned()));
        }
        let body = serde_json::to_vec(request).map_err(|error| refused(format!("encode the request: {error}")))?;
        let HttpReply { status, body } = self.link(to, Class::Control).exchange("/control", Bytes::from(body), timeout).await?;
        if status != StatusCode::OK {
            return Err(refused(format!("{status}: {}", text(&body))));
        }
        match serde_json::from_slice(&body) {
            Ok(PeerReply::NotLeader(leader)) => Err(CallError::NotLeader(leader)),
            Ok(reply) => Ok(reply),
            Err(error) => Err(CallError::Broken { to, reason: format!("decode the reply: {error}") }),
        }
    }

    /// Asks another agent for a copy of its data directory.
    pub(crate) async fn fetch_clone(&self, from: MemberId, timeout: Duration) -> Result<CloneStream, CallError> {
        let response = self.link(from, Class::Control).open("/donation", timeout).await?;
        if response.status() == StatusCode::OK {
            return Ok(CloneStream::new(response.into_body()));
        }
        let status = response.status();
        let body = tokio::time::timeout(timeout, Limited::new(response.into_body(), 1 << 16).collect()).await;
        let message = match body {
            Ok(Ok(body)) => text(&body.to_bytes()),
            _ => String::new(),
        };
        Err(CallError::Refused { to: from, reason: format!("{status}: {message}") })
    }
}

fn text(body: &Bytes) -> String {
    String::from_utf8_lossy(body).chars().take(300).collect()
}
