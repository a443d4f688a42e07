//! Raft's messages over the links.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::VoteOf;
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use regent_core::MemberId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::connection::Answer;
use super::{Class, Peers};
use crate::raft::{Snapshot, SnapshotMeta, Types, Vote};

pub(crate) const APPEND: &str = "/raft/append";
/// The query by which a leader says that an answer to [`APPEND`] only counts as a sign of life.
pub(crate) const HEARTBEAT: &str = "heartbeat";
pub(crate) const VOTE: &str = "/raft/vote";
pub(crate) const PRE_VOTE: &str = "/raft/pre-vote";
pub(crate) const TRANSFER: &str = "/raft/transfer";
pub(crate) const SNAPSHOT: &str = "/raft/snapshot";

/// Makes a [`Network`] for each target.
pub(crate) struct Factory {
    pub(crate) peers: Arc<Peers>,
    /// Deadline of a message with entries: the receiver writes them to its disk first, which may take longer than the
    /// heartbeat interval that openraft would allow; a longer wait costs nothing, heartbeats have their own connections.
    pub(crate) append_timeout: Duration,
}

/// Raft's way to one target.
pub(crate) struct Network {
    peers: Arc<Peers>,
    to: MemberId,
    appends: Class,
    append_timeout: Duration,
}

/// A snapshot under way.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMessage {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// JSON text.
    pub(crate) data: String,
}

// === impl Factory ===

impl Factory {
    fn network(&self, target: u64, node: &openraft::BasicNode, appends: Class) -> Network {
        let to = MemberId(target);
        self.peers.book().learn(to, &node.addr);
        Network { peers: Arc::clone(&self.peers), to, appends, append_timeout: self.append_timeout }
    }
}

impl RaftNetworkFactory<Types> for Factory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &openraft::BasicNode) -> Network {
        self.network(target, node, Class::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &openraft::BasicNode) -> Network {
        self.network(target, node, Class::Pulse)
    }
}

// === impl Network ===

impl Network {
    /// All failures are `Unreachable`: openraft then backs off instead of trying again at once.
    async fn send<Q: Serialize, A: DeserializeOwned>(
        &self,
        class: Class,
        path: &str,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, Unreachable<Types>> {
        let body = serde_json::to_vec(request).map_err(|error| Unreachable::new(&error))?;
        let answer = self.peers.link(self.to, class).exchange(path, Bytes::from(body), timeout).await;
        let Answer { status, body } = answer.map_err(|error| Unreachable::new(&error))?;
        if !status.is_success() {
            let why = format!("{} answered {status}: {}", self.to, String::from_utf8_lossy(&body));
            return Err(Unreachable::from_string(why));
        }
        serde_json::from_slice(&body).map_err(|error| Unreachable::new(&error))
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        if self.appends == Class::Pulse {
            return Ok(self.send(Class::Pulse, &format!("{APPEND}?{HEARTBEAT}"), &rpc, option.soft_ttl()).await?);
        }
        Ok(self.send(Class::Append, APPEND, &rpc, self.append_timeout).await?)
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.send(Class::Control, VOTE, &rpc, option.soft_ttl()).await?)
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.send(Class::Control, PRE_VOTE, &rpc, option.soft_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let data = String::from_utf8(snapshot.snapshot).map_err(|error| Unreachable::new(&error))?;
        let message = SnapshotMessage { vote, meta: snapshot.meta, data };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            answer = self.send(Class::Append, SNAPSHOT, &message, option.soft_ttl()) => Ok(answer?),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Ok(self.send(Class::Pulse, TRANSFER, &request, option.soft_ttl()).await?)
    }
}
