//! Fuzz targets for Raft messages and the stored Raft log.

use std::collections::BTreeMap;
use std::io;

use regent_consensus::decoders::{MESSAGES, open};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

/// The metadata records that are stored with the log entries.
const METADATA_KEYS: [&str; 4] = ["vote", "committed", "purged", "snapshot"];

/// One table of the log's database file.
type Rows<K> = BTreeMap<K, Vec<u8>>;

/// The part of the on-disk format that this target checks.
#[derive(Deserialize)]
struct Versioned<T> {
    #[serde(rename = "v")]
    version: u32,
    data: T,
}

#[derive(Deserialize)]
struct Entry {
    log_id: LogId,
}

#[derive(Deserialize)]
struct LogId {
    index: u64,
}

/// Re-encoding a parsed message must not change it, because a follower may become leader and send it to others.
pub(crate) fn messages(bytes: &[u8]) {
    for reencode in MESSAGES {
        let Ok(first) = reencode(bytes) else { continue };
        let second = reencode(&first).expect("parse the encoded message");
        assert_eq!(String::from_utf8_lossy(&second), String::from_utf8_lossy(&first), "re-encoding changed the message");
    }
}

pub(crate) fn messages_seeds() -> Vec<Vec<u8>> {
    let messages = [
        json!({ "vote": vote(), "prev_log_id": log_id(7), "entries": entries(8), "leader_commit": log_id(7) }),
        json!({ "vote": vote(), "prev_log_id": null, "entries": [], "leader_commit": null }),
        json!({ "PartialSuccess": log_id(9) }),
        json!({ "HigherVote": vote() }),
        json!({ "vote": vote(), "last_log_id": log_id(9), "leadership_transfer": true }),
        json!({ "vote": vote(), "vote_granted": true, "last_log_id": log_id(9) }),
        json!({ "from_leader": vote(), "to_node_id": 1, "last_log_id": log_id(9) }),
        json!({ "Err": { "LogNotFlushed": { "expected": log_id(9), "actual": null } } }),
        json!({ "vote": vote(), "meta": snapshot_meta(), "data": "{}" }),
    ];
    let seeds = messages.map(|message| message.to_string().into_bytes());
    assert!(seeds.iter().all(|seed| MESSAGES.iter().any(|reencode| reencode(seed).is_ok())), "a seed does not parse");
    assert!(MESSAGES.iter().all(|reencode| seeds.iter().any(|seed| reencode(seed).is_ok())), "a message type has no seed");
    seeds.into()
}

/// Each input line is either an index and a log entry, or a metadata key and its record. A log that opens must have this agent's
/// format version and no gaps. Any other log must be reported as corrupt.
pub(crate) fn log(bytes: &[u8]) {
    let (entries, records) = parse_rows(bytes);
    if let Err(error) = open(entries.clone(), records.clone()) {
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        return;
    }
    for record in METADATA_KEYS.into_iter().filter_map(|name| records.get(name)) {
        decode::<IgnoredAny>(record);
    }
    let mut previous = records.get("purged").map(|record| decode::<LogId>(record).index);
    for (index, entry) in entries {
        assert_eq!(decode::<Entry>(&entry).log_id.index, index, "an entry is stored under the wrong index");
        assert!(previous.is_none_or(|previous| previous.checked_add(1) == Some(index)), "{index} follows {previous:?}");
        previous = Some(index);
    }
}

/// A new log, and a log whose first entries were purged after a snapshot.
pub(crate) fn log_seeds() -> Vec<Vec<u8>> {
    let line = |key: &str, data: Value| format!("{key} {}\n", json!({ "v": 1, "data": data }));
    let entries_from =
        |first: u64| -> String { (first..).zip(entries(first)).map(|(index, entry)| line(&index.to_string(), entry)).collect() };
    let snapshot = json!({ "meta": snapshot_meta(), "data": "{}" });
    let seeds = [
        [line("vote", vote()), entries_from(0)].concat().into_bytes(),
        [
            line("vote", vote()),
            line("committed", log_id(9)),
            line("purged", log_id(7)),
            line("snapshot", snapshot),
            entries_from(8),
        ]
        .concat()
        .into_bytes(),
    ];
    for seed in &seeds {
        let (entries, records) = parse_rows(seed);
        open(entries, records).expect("open an intact Raft log");
    }
    seeds.into()
}

fn parse_rows(bytes: &[u8]) -> (Rows<u64>, Rows<String>) {
    let (mut entries, mut records) = (BTreeMap::new(), BTreeMap::new());
    for line in bytes.split(|byte| *byte == b'\n') {
        let Some(space) = line.iter().position(|byte| *byte == b' ') else { continue };
        let (key, value) = (String::from_utf8_lossy(&line[..space]).into_owned(), line[space + 1..].to_vec());
        match key.parse::<u64>() {
            Ok(index) => entries.insert(index, value),
            Err(_) => records.insert(key, value),
        };
    }
    (entries, records)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> T {
    let stored: Versioned<T> = serde_json::from_slice(bytes).expect("decode a record of an accepted Raft log");
    assert_eq!(stored.version, 1, "an unknown format version was accepted");
    stored.data
}

fn vote() -> Value {
    json!({ "leader_id": { "term": 3, "voted_for": 2 }, "committed": true })
}

fn log_id(index: u64) -> Value {
    json!({ "leader_id": 3, "index": index })
}

fn membership() -> Value {
    json!({ "configs": [[1, 2], [1, 2, 3]], "nodes": { "1": { "addr": "a:1" }, "2": { "addr": "b:1" }, "3": { "addr": "c:1" } } })
}

fn snapshot_meta() -> Value {
    json!({ "last_log_id": log_id(7), "last_membership": { "log_id": log_id(4), "membership": membership() }, "snapshot_id": "" })
}

/// One log entry of each payload kind. The `state` target fuzzes the state machine commands that `Normal` entries carry.
fn entries(first: u64) -> Vec<Value> {
    let payloads = [json!("Blank"), json!({ "Normal": { "pause": { "paused": true } } }), json!({ "Membership": membership() })];
    (first..).zip(payloads).map(|(index, payload)| json!({ "log_id": log_id(index), "payload": payload })).collect()
}
