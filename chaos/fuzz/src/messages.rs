//! Messages: what is understood can be written and read again.

use regent_core::message::{Answer, Order, PeerReply, PeerRequest, Renew, Report};
use regent_core::{Ballot, Epoch, MemberId};
use regent_supervisor::protocol::{Ask, Done, Event, Job, Request, Start};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn again<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let Ok(message) = serde_json::from_slice::<T>(bytes) else { return };
    let written = serde_json::to_vec(&message).expect("what was read can be written");
    assert!(serde_json::from_slice::<T>(&written).is_ok(), "what was written can be read");
}

fn written<T: Serialize>(message: &T) -> Vec<u8> {
    serde_json::to_vec(message).expect("a message")
}

/// Between agent and supervisor.
pub(crate) fn supervisor(bytes: &[u8]) {
    again::<Request>(bytes);
    again::<Event>(bytes);
}

pub(crate) fn supervisor_seeds() -> Vec<Vec<u8>> {
    let start = Start { args: vec!["-c".to_owned(), "port=1".to_owned()], ..Start::default() };
    let asks = [
        Ask::Start(start),
        Ask::Arm { nonce: 1, epoch: 2, boot_ns: 3, raw_ns: 4, kill_budget_ms: 5, expiry: Default::default() },
        Ask::PassTimelines { next: 7, archive: true, withdraw: vec!["00000003.history".to_owned()] },
        Ask::Run(Job::FindScripts { folder: None }),
    ];
    let requests = asks.into_iter().map(|what| written(&Request { id: 7, what }));
    requests.chain([written(&Event::Reply { id: 1, result: Ok(Done::Stopped(None)) })]).collect()
}

/// Between agents.
pub(crate) fn peers(bytes: &[u8]) {
    again::<PeerRequest>(bytes);
    again::<PeerReply>(bytes);
    again::<Answer>(bytes);
}

pub(crate) fn peers_seeds() -> Vec<Vec<u8>> {
    let position = "0-1-7".parse().map(regent_core::Position::Mariadb).ok();
    let report = Report { position: position.clone(), ..Report::default() };
    let renew = Renew { from: MemberId(1), incarnation: 2, request: 3, nonce: None, lease_for: Some(Epoch(4)), report };
    let order = Order::Freeze { ballot: Ballot { term: 1, attempt: 2 }, epoch: Epoch(3), reach: position, forced: false };
    vec![written(&PeerRequest::Renew(Box::new(renew))), written(&PeerRequest::Order(order)), written(&Answer::Accepted)]
}
