//! The replicated state in memory, and its snapshots on disk.
//!
//! After a restart openraft installs the last snapshot and applies the log up to the commit index that was saved.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, OptionalSend};
use regent_core::ClusterState;
use regent_core::state::Applied;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use super::codec::{decode, encode};
use super::disk::{Change, Contents, Disk};
use crate::raft::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, Types};

const SNAPSHOT: &str = "snapshot";

/// The state after the newest entry that this agent applied.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    /// Index of that entry; 0 before the first.
    pub index: u64,
    /// Raft term of that entry.
    pub term: u64,
    pub state: Arc<ClusterState>,
}

/// Applies committed Raft entries to the cluster state. Clones share the stored snapshot and the channel that publishes the
/// state, so only one clone may be in use at a time.
#[derive(Clone)]
pub(crate) struct StateMachine {
    disk: Arc<Disk>,
    applied: Option<LogId>,
    membership: StoredMembership,
    state: Arc<ClusterState>,
    published: watch::Sender<AppliedState>,
    snapshot: Arc<Mutex<Option<StoredSnapshot>>>,
}

/// Builds a snapshot of the state at one log position.
pub(crate) struct Builder {
    disk: Arc<Disk>,
    meta: SnapshotMeta,
    state: Arc<ClusterState>,
    snapshot: Arc<Mutex<Option<StoredSnapshot>>>,
}

#[derive(Clone, Serialize, Deserialize)]
struct StoredSnapshot {
    meta: SnapshotMeta,
    /// The state, as JSON text.
    data: String,
}

impl StateMachine {
    /// Loads the stored snapshot. Also returns the channel that publishes each new state.
    pub(crate) fn new(disk: Arc<Disk>, contents: &Contents) -> io::Result<(Self, watch::Receiver<AppliedState>)> {
        let stored = contents.meta.get(SNAPSHOT).map(|bytes| decode(SNAPSHOT, bytes)).transpose()?;
        let (published, receiver) = watch::channel(AppliedState::default());
        let machine = Self {
            disk,
            applied: None,
            membership: StoredMembership::default(),
            state: Arc::default(),
            published,
            snapshot: Arc::new(Mutex::new(stored)),
        };
        Ok((machine, receiver))
    }

    fn apply_entry(&mut self, entry: Entry) -> Applied {
        self.applied = Some(entry.log_id());
        match entry.payload {
            EntryPayload::Blank => Applied::Unchanged,
            EntryPayload::Normal(command) => {
                let text = command.to_string();
                let applied = Arc::make_mut(&mut self.state).apply(command);
                tracing::debug!(command = text, %applied, index = entry.log_id.index, "Applied");
                applied
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(self.applied, membership);
                Applied::Unchanged
            }
        }
    }

    fn publish(&self) {
        let (index, term) = self.applied.map_or((0, 0), |id| (id.index, id.leader_id.term));
        // Never publish an older state, which a restarted Raft instance produces while it replays its log.
        if index >= self.published.borrow().index {
            self.published.send_replace(AppliedState { index, term, state: self.usable_state() });
        }
    }

    /// The state with timings that let the cluster elect a leader, and so accept their correction. The stored state keeps what
    /// was committed, because it must be the same in every release.
    fn usable_state(&self) -> Arc<ClusterState> {
        let Some(settings) = self.state.settings.within_limits() else { return Arc::clone(&self.state) };
        if self.published.borrow().state.settings != settings {
            let stored = self.state.settings.check_new().err();
            tracing::warn!(stored, "Ignoring a stored timing. Set it again with `regentctl config set`");
        }
        Arc::new(ClusterState { settings, ..ClusterState::clone(&self.state) })
    }

    pub(crate) fn has_clones(&self) -> bool {
        self.published.sender_count() > 1
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let applied = self.apply_entry(entry);
            // Publishes before replying, so that the proposer sees the new state.
            self.publish();
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Builder {
            disk: Arc::clone(&self.disk),
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
            state: Arc::clone(&self.state),
            snapshot: Arc::clone(&self.snapshot),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, snapshot: Vec<u8>) -> io::Result<()> {
        let data = String::from_utf8(snapshot).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let state = serde_json::from_str(&data)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("decode a snapshot: {error}")))?;
        let stored = StoredSnapshot { meta: meta.clone(), data };
        save_snapshot(&self.disk, &self.snapshot, stored).await?;
        self.state = Arc::new(state);
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Vec<u8>>>> {
        let stored = self.snapshot.lock().await.clone();
        Ok(stored.map(|stored| Snapshot { meta: stored.meta, snapshot: stored.data.into_bytes() }))
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Vec<u8>>> {
        let data = serde_json::to_string(&*self.state).map_err(io::Error::other)?;
        let snapshot = Snapshot { meta: self.meta.clone(), snapshot: data.clone().into_bytes() };
        save_snapshot(&self.disk, &self.snapshot, StoredSnapshot { meta: self.meta.clone(), data }).await?;
        Ok(snapshot)
    }
}

/// Saves a snapshot, unless a newer one was saved meanwhile.
async fn save_snapshot(disk: &Disk, slot: &Mutex<Option<StoredSnapshot>>, stored: StoredSnapshot) -> io::Result<()> {
    let bytes = encode(&stored)?;
    let mut slot = slot.lock().await;
    if slot.as_ref().is_some_and(|other| other.meta.last_log_id > stored.meta.last_log_id) {
        return Ok(());
    }
    // Queued under the lock, so that snapshots reach the disk in order and the log is purged only after them.
    let written = disk.enqueue(Change::meta_record(SNAPSHOT, bytes)).await?;
    *slot = Some(stored);
    drop(slot);
    written.await
}
