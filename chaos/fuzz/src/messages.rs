//! Fuzz targets for messages: any message that parses must survive a round trip.

use regent_core::message::{Answer, Order, PeerReply, PeerRequest, Renew, Report};
use regent_core::{Ballot, Epoch, MemberId};
use regent_supervisor::protocol::{Event, Job, Request, Rpc, RpcReply, Start};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let Ok(message) = serde_json::from_slice::<T>(bytes) else { return };
    let encoded = serde_json::to_vec(&message).expect("encode the parsed message");
    assert!(serde_json::from_slice::<T>(&encoded).is_ok(), "the encoded message does not parse");
}

fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    serde_json::to_vec(message).expect("encode the message")
}

/// Messages between the agent and the supervisor.
pub(crate) fn supervisor(bytes: &[u8]) {
    round_trip::<Request>(bytes);
    round_trip::<Event>(bytes);
}

pub(crate) fn supervisor_seeds() -> Vec<Vec<u8>> {
    let start = Start { args: vec!["-c".to_owned(), "port=1".to_owned()], ..Start::default() };
    let commands = [
        Rpc::Start(start),
        Rpc::Arm { nonce: 1, epoch: 2, boot_ns: 3, raw_ns: 4, kill_budget_ms: 5, expiry: Default::default() },
        Rpc::PassTimelines { next: 7, archive: true, withdraw: vec!["00000003.history".to_owned()] },
        Rpc::Run(Job::FindScripts { folder: None }),
    ];
    let requests = commands.into_iter().map(|what| encode(&Request { id: 7, what }));
    requests.chain([encode(&Event::Reply { id: 1, result: Ok(RpcReply::Stopped(None)) })]).collect()
}

/// Messages between agents.
pub(crate) fn peers(bytes: &[u8]) {
    round_trip::<PeerRequest>(bytes);
    round_trip::<PeerReply>(bytes);
    round_trip::<Answer>(bytes);
}

pub(crate) fn peers_seeds() -> Vec<Vec<u8>> {
    let position = "0-1-7".parse().map(regent_core::Position::Mariadb).ok();
    let report = Report { position: position.clone(), ..Report::default() };
    let renew = Renew { from: MemberId(1), incarnation: 2, request: 3, nonce: None, lease_for: Some(Epoch(4)), report };
    let order = Order::Freeze { ballot: Ballot { term: 1, attempt: 2 }, epoch: Epoch(3), reach: position, forced: false };
    vec![encode(&PeerRequest::Renew(Box::new(renew))), encode(&PeerRequest::Order(order)), encode(&Answer::Accepted)]
}
