//! Exposes the decoders of Raft messages and log entries for tests with malformed input.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock};

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::peer::network::SnapshotMessage;
use crate::raft::Types;
use crate::store::disk::Contents;
use crate::store::{Disk, LogStore, StateMachine};

/// Decodes a body as one message type, and encodes it again.
pub type Reader = fn(&[u8]) -> serde_json::Result<Vec<u8>>;

/// One decoder for each Raft request and response type.
pub const MESSAGES: [Reader; 8] = [
    round_trip::<AppendEntriesRequest<Types>>,
    round_trip::<AppendEntriesResponse<Types>>,
    round_trip::<VoteRequest<Types>>,
    round_trip::<VoteResponse<Types>>,
    round_trip::<TransferLeaderRequest<Types>>,
    round_trip::<TransferLeaderResponse<Types>>,
    round_trip::<SnapshotMessage>,
    round_trip::<SnapshotResponse<Types>>,
];

/// Opens a log from raw entries (by index) and metadata records (by name).
///
/// # Errors
/// The log is damaged, or was written by a newer agent.
pub fn open(log: BTreeMap<u64, Vec<u8>>, meta: BTreeMap<String, Vec<u8>>) -> io::Result<()> {
    // Opening writes nothing, so all calls share one disk.
    static DISK: LazyLock<Result<Arc<Disk>, String>> = LazyLock::new(|| {
        let database = redb::Builder::new().create_with_backend(redb::backends::InMemoryBackend::new());
        let started = Disk::start(database.map_err(|error| error.to_string())?);
        started.map(|(disk, _)| Arc::new(disk)).map_err(|error| error.to_string())
    });
    let disk = DISK.as_ref().map_err(|reason| io::Error::other(reason.clone()))?;
    let contents = Contents { log, meta };
    LogStore::new(Arc::clone(disk), &contents)?;
    StateMachine::new(Arc::clone(disk), &contents).map(drop)
}

fn round_trip<T: Serialize + DeserializeOwned>(body: &[u8]) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&serde_json::from_slice::<T>(body)?)
}
