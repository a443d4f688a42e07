//! Sends Raft messages over the peer links.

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
use tokio::time::Instant;

use super::connection::HttpReply;
use super::{Peers, TrafficClass};
use crate::raft::{Snapshot, SnapshotMeta, Types, Vote};

pub(crate) const APPEND: &str = "/raft/append";
/// An [`APPEND`] request whose reply only proves that the follower is alive.
pub(crate) const HEARTBEAT: &str = "/raft/append?heartbeat";
pub(crate) const VOTE: &str = "/raft/vote";
pub(crate) const PRE_VOTE: &str = "/raft/pre-vote";
pub(crate) const TRANSFER: &str = "/raft/transfer";
pub(crate) const SNAPSHOT: &str = "/raft/snapshot";

/// Creates a [`Network`] for each target.
pub(crate) struct NetworkFactory {
    pub(crate) peers: Arc<Peers>,
}

/// The Raft client for one target.
pub(crate) struct Network {
    peers: Arc<Peers>,
    to: MemberId,
    class: TrafficClass,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMessage {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// The cluster state, as JSON text.
    pub(crate) data: String,
}

impl NetworkFactory {
    fn network(&self, target: u64, node: &openraft::BasicNode, class: TrafficClass) -> Network {
        let to = MemberId(target);
        self.peers.address_book().set_if_absent(to, &node.addr);
        Network { peers: Arc::clone(&self.peers), to, class }
    }
}

impl RaftNetworkFactory<Types> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &openraft::BasicNode) -> Network {
        self.network(target, node, TrafficClass::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &openraft::BasicNode) -> Network {
        self.network(target, node, TrafficClass::Heartbeat)
    }
}

impl Network {
    /// Just under openraft's own limit, so that the reason for a failure is kept.
    fn timeout(&self) -> Duration {
        self.peers.delays.timings().patience().mul_f64(0.95)
    }

    /// Sends one Raft request and decodes the reply. It reports every failure as `Unreachable`, so that openraft backs off
    /// instead of retrying at once.
    async fn send<Q: Serialize, A: DeserializeOwned>(
        &self,
        class: TrafficClass,
        path: &'static str,
        request: &Q,
    ) -> Result<A, Unreachable<Types>> {
        let body = serde_json::to_vec(request).map_err(|error| Unreachable::new(&error))?;
        let sent = Instant::now();
        let reply = self.peers.link(self.to, class).exchange(path, Bytes::from(body), self.timeout()).await;
        let HttpReply { status, body } = reply.map_err(|error| Unreachable::new(&error))?;
        self.peers.delays.record_round_trip(sent.elapsed(), Instant::now());
        if !status.is_success() {
            let reason = format!("{} answered {status}: {}", self.to, String::from_utf8_lossy(&body));
            return Err(Unreachable::from_string(reason));
        }
        serde_json::from_slice(&body).map_err(|error| Unreachable::new(&error))
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        if self.class == TrafficClass::Heartbeat {
            return Ok(self.send(TrafficClass::Heartbeat, HEARTBEAT, &rpc).await?);
        }
        Ok(self.send(TrafficClass::Append, APPEND, &rpc).await?)
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.send(TrafficClass::Control, VOTE, &rpc).await?)
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.send(TrafficClass::Control, PRE_VOTE, &rpc).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let data = String::from_utf8(snapshot.snapshot).map_err(|error| Unreachable::new(&error))?;
        let message = SnapshotMessage { vote, meta: snapshot.meta, data };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            reply = self.send(TrafficClass::Append, SNAPSHOT, &message) => Ok(reply?),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Ok(self.send(TrafficClass::Heartbeat, TRANSFER, &request).await?)
    }
}
