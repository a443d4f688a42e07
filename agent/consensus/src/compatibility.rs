//! Tests that the wire and storage formats match those of commit dd0d4de. Agents of that version run beside current ones during
//! an upgrade, and read the same Raft log.
//!
//! If openraft changes a type, replace it with a local one that produces the bytes below. A new command field must be omitted at
//! its default, or be ignored by older agents. Settings and tags must have no field that older agents do not know.

use std::sync::Arc;

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftStateMachine as _};
use regent_core::ClusterState;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::peer::network::SnapshotMessage;
use crate::raft::{Entry, Types};
use crate::store::disk::Contents;
use crate::store::{Disk, LogStore, StateMachine};

/// An older agent's Raft storage after a switchover and 500 more commands. `meta` has its metadata records, and `log` its first
/// unpurged entries. `entries` has the log entries of a cluster's first minutes.
const OLD_LOG_JSON: &str = include_str!("compatibility/log.json");

fn assert_round_trip<T: Serialize + DeserializeOwned>(texts: &[&str]) {
    for text in texts {
        let value: T = serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
        assert_eq!(serde_json::to_string(&value).unwrap(), *text);
    }
}

/// Whether an older agent decodes `new` to the same value as `old`. `new` must have every field of `old`. It may add fields,
/// except within `settings` and `tags`, where older agents reject unknown fields. `strict` is true within those two.
fn is_backward_compatible(old: &Value, new: &Value, strict: bool) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let has_all = old.iter().all(|(name, value)| {
                let strict = strict || name == "settings" || name == "tags";
                new.get(name).is_some_and(|other| is_backward_compatible(value, other, strict))
            });
            has_all && (!strict || old.len() == new.len())
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| is_backward_compatible(old, new, strict))
        }
        _ => old == new,
    }
}

fn old_log_contents() -> Contents {
    let text: Value = serde_json::from_str(OLD_LOG_JSON).unwrap();
    let rows = |name: &str| text[name].as_object().unwrap().clone().into_iter();
    let bytes = |value: Value| value.as_str().unwrap().as_bytes().to_vec();
    Contents {
        log: rows("log").map(|(index, value)| (index.parse().unwrap(), bytes(value))).collect(),
        meta: rows("meta").map(|(name, value)| (name, bytes(value))).collect(),
    }
}

#[test]
fn raft_message_encoding_matches_older_agents() {
    assert_round_trip::<AppendEntriesRequest<Types>>(&[
        r#"{"vote":{"leader_id":{"term":3,"voted_for":2},"committed":true},"prev_log_id":{"leader_id":2,"index":7},"entries":[{"log_id":{"leader_id":3,"index":8},"payload":"Blank"},{"log_id":{"leader_id":3,"index":9},"payload":{"Normal":{"pause":{"paused":true}}}},{"log_id":{"leader_id":3,"index":10},"payload":{"Membership":{"configs":[[1,2],[1,2,3]],"nodes":{"1":{"addr":"a:1"},"2":{"addr":"b:1"},"3":{"addr":"c:1"}}}}}],"leader_commit":{"leader_id":2,"index":7}}"#,
        r#"{"vote":{"leader_id":{"term":3,"voted_for":2},"committed":true},"prev_log_id":null,"entries":[],"leader_commit":null}"#,
    ]);
    assert_round_trip::<AppendEntriesResponse<Types>>(&[
        r#""Success""#,
        r#"{"PartialSuccess":{"leader_id":3,"index":9}}"#,
        r#""Conflict""#,
        r#"{"HigherVote":{"leader_id":{"term":4,"voted_for":1},"committed":false}}"#,
    ]);
    assert_round_trip::<VoteRequest<Types>>(&[
        r#"{"vote":{"leader_id":{"term":4,"voted_for":1},"committed":false},"last_log_id":{"leader_id":3,"index":9},"leadership_transfer":true}"#,
        r#"{"vote":{"leader_id":{"term":1,"voted_for":1},"committed":false},"last_log_id":null,"leadership_transfer":false}"#,
    ]);
    assert_round_trip::<VoteResponse<Types>>(&[
        r#"{"vote":{"leader_id":{"term":4,"voted_for":1},"committed":false},"vote_granted":true,"last_log_id":{"leader_id":3,"index":9}}"#,
    ]);
    assert_round_trip::<TransferLeaderRequest<Types>>(&[
        r#"{"from_leader":{"leader_id":{"term":3,"voted_for":2},"committed":true},"to_node_id":1,"last_log_id":{"leader_id":3,"index":9}}"#,
    ]);
    assert_round_trip::<TransferLeaderResponse<Types>>(&[
        r#"{"Ok":null}"#,
        r#"{"Err":{"VoteChanged":{"expected":{"leader_id":{"term":3,"voted_for":2},"committed":true},"actual":{"leader_id":{"term":4,"voted_for":1},"committed":false}}}}"#,
        r#"{"Err":{"LogNotFlushed":{"expected":{"leader_id":3,"index":9},"actual":null}}}"#,
    ]);
    assert_round_trip::<SnapshotMessage>(&[
        r#"{"vote":{"leader_id":{"term":3,"voted_for":2},"committed":true},"meta":{"last_log_id":{"leader_id":3,"index":9},"last_membership":{"log_id":{"leader_id":1,"index":4},"membership":{"configs":[[1,2]],"nodes":{"1":{"addr":"a:1"},"2":{"addr":"b:1"}}}},"snapshot_id":""},"data":"{}"}"#,
    ]);
    assert_round_trip::<SnapshotResponse<Types>>(&[r#"{"vote":{"leader_id":{"term":3,"voted_for":2},"committed":true}}"#]);
}

#[tokio::test]
async fn raft_log_is_compatible_with_older_agents_in_both_directions() {
    let contents = old_log_contents();
    let database = redb::Builder::new().create_with_backend(redb::backends::InMemoryBackend::new()).unwrap();
    let disk = Arc::new(Disk::start(database).unwrap().0);
    let mut log = LogStore::new(Arc::clone(&disk), &contents).unwrap();
    let (mut machine, _) = StateMachine::new(Arc::clone(&disk), &contents).unwrap();
    assert!(log.read_vote().await.unwrap().is_some() && log.read_committed().await.unwrap().is_some());
    assert!(log.get_log_state().await.unwrap().last_purged_log_id.is_some());

    let text: Value = serde_json::from_str(OLD_LOG_JSON).unwrap();
    for bytes in text["entries"].as_array().unwrap() {
        let old: Value = serde_json::from_str(bytes.as_str().unwrap()).unwrap();
        let entry: Entry = serde_json::from_value(old["data"].clone()).unwrap();
        let new = serde_json::to_value(&entry).unwrap();
        assert!(is_backward_compatible(&old["data"], &new, false), "an entry was {}\nand is       {new}", old["data"]);
    }
    let snapshot = machine.get_current_snapshot().await.unwrap().unwrap();
    let old: Value = serde_json::from_slice(&snapshot.snapshot).unwrap();
    let state: ClusterState = serde_json::from_value(old.clone()).unwrap();
    let new = serde_json::to_value(&state).unwrap();
    assert!(is_backward_compatible(&old, &new, false), "the state was {old}\nand is        {new}");
    disk.close();
}
