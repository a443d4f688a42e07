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
use crate::store::{Disk, LogStore, Machine};

/// Reads a body as one kind of message, and writes that as it would be sent.
pub type Reader = fn(&[u8]) -> serde_json::Result<Vec<u8>>;

/// One for each request, and one for each answer.
pub const MESSAGES: [Reader; 8] = [
    again::<AppendEntriesRequest<Types>>,
    again::<AppendEntriesResponse<Types>>,
    again::<VoteRequest<Types>>,
    again::<VoteResponse<Types>>,
    again::<TransferLeaderRequest<Types>>,
    again::<TransferLeaderResponse<Types>>,
    again::<SnapshotMessage>,
    again::<SnapshotResponse<Types>>,
];

/// Opens a log whose file held these entries, by index, and these records, by name.
///
/// # Errors
/// It is damaged, or a newer agent's.
pub fn open(log: BTreeMap<u64, Vec<u8>>, meta: BTreeMap<String, Vec<u8>>) -> io::Result<()> {
    // Opening writes nothing, so one will do for all.
    static DISK: LazyLock<Result<Arc<Disk>, String>> = LazyLock::new(|| {
        let database = redb::Builder::new().create_with_backend(redb::backends::InMemoryBackend::new());
        let started = Disk::start(database.map_err(|error| error.to_string())?);
        started.map(|(disk, _)| Arc::new(disk)).map_err(|error| error.to_string())
    });
    let disk = DISK.as_ref().map_err(|why| io::Error::other(why.clone()))?;
    let contents = Contents { log, meta };
    LogStore::new(Arc::clone(disk), &contents)?;
    Machine::new(Arc::clone(disk), &contents).map(drop)
}

fn again<T: Serialize + DeserializeOwned>(body: &[u8]) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&serde_json::from_slice::<T>(body)?)
}
