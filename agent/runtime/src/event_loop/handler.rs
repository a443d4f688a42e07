//! Converts RPCs from other agents into events.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use regent_consensus::PeerHandler;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::view::ClusterView;
use regent_engine::traits::DatabaseEngine;
use tokio::sync::{mpsc, oneshot};

use super::Event;
use crate::membership::members;
use crate::security::{database_ca, passwords};
use crate::server::{clone_stream, errant, preflight, reachability};
use crate::shared::Shared;

pub(crate) struct Handler {
    pub(crate) shared: Arc<Shared>,
    pub(crate) engine: Option<Arc<dyn DatabaseEngine>>,
    /// Lets only one peer's request for the cluster status into the event loop's queue at a time. The status is large, and all
    /// members request it at once. With this lock, a coordinator command waits behind at most one such request.
    pub(crate) status_lock: tokio::sync::Mutex<()>,
}

impl Handler {
    /// Sends an event to the loop and waits for the reply. The transport enforces the timeout.
    async fn call<T>(&self, event: impl FnOnce(oneshot::Sender<T>) -> Event) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.shared.send(event(sender)).await;
        receiver.await.ok()
    }

    async fn cluster_status(&self, event: fn(oneshot::Sender<ClusterView>) -> Event) -> PeerReply {
        let _guard = self.status_lock.lock().await;
        match self.call(event).await {
            Some(view) => PeerReply::Cluster(Box::new(view)),
            None => PeerReply::Failed("the agent is shutting down".to_owned()),
        }
    }

    fn leader(&self) -> Option<MemberId> {
        self.shared.consensus().leadership().borrow().leader
    }
}

#[async_trait]
impl PeerHandler for Handler {
    async fn handle(&self, from: MemberId, request: PeerRequest) -> PeerReply {
        let forged = |claimed: MemberId| PeerReply::Failed(format!("{from} sent a message as {claimed}"));
        let reply = match request {
            PeerRequest::Renew(renew) if renew.from != from => forged(renew.from),
            PeerRequest::Notice(notice) if notice.from != from => forged(notice.from),
            PeerRequest::Announce(announce) if announce.primary != from => forged(announce.primary),
            PeerRequest::Renew(renew) => match self.call(|reply| Event::Renew(renew, reply)).await {
                Some(reply) => PeerReply::Renew(reply),
                None => PeerReply::NotLeader(self.leader()),
            },
            PeerRequest::Order(order) => match self.call(|reply| Event::Order(order, reply)).await {
                Some(answer) => PeerReply::Answer(answer),
                None => PeerReply::Failed("the command was superseded by a newer one".to_owned()),
            },
            PeerRequest::Notice(notice) => match self.call(|reply| Event::Notice(notice, reply)).await {
                Some(true) => PeerReply::Done,
                _ => PeerReply::NotLeader(self.leader()),
            },
            PeerRequest::Announce(announce) => {
                self.shared.send(Event::Announce(announce)).await;
                PeerReply::Done
            }
            PeerRequest::SwitchoverObstacle(to) => match self.call(|reply| Event::CheckSwitchover(to, reply)).await {
                Some(obstacle) => PeerReply::Obstacle(obstacle),
                None => PeerReply::NotLeader(self.leader()),
            },
            PeerRequest::Preflight(check) => {
                PeerReply::Preflight(preflight::check_local(&self.shared, self.engine.as_deref(), check).await)
            }
            PeerRequest::ProbeServer(member) => PeerReply::Obstacle(reachability::probe(&self.shared, member).await),
            PeerRequest::CoverErrant(gtids) => errant::commit_empty_transactions(self.engine.as_deref(), &gtids).await,
            PeerRequest::Retire { member, force, dry_run } => {
                members::mark_for_removal(&self.shared, member, force, dry_run).await
            }
            PeerRequest::Reinit => {
                self.shared.request_reclone().await;
                PeerReply::Done
            }
            PeerRequest::Join(join) => PeerReply::Join(members::handle_join(&self.shared, from, *join).await),
            PeerRequest::MemberStatus => match self.call(Event::GetMember).await {
                Some(view) => PeerReply::Member(Box::new(view)),
                None => PeerReply::Failed("the agent is shutting down".to_owned()),
            },
            PeerRequest::ClusterStatus => self.cluster_status(Event::GetCluster).await,
            PeerRequest::PresentStatus => self.cluster_status(Event::GetClusterBrief).await,
            PeerRequest::Verify(query) => PeerReply::Verify(Box::new(self.shared.verify.handle(&self.shared, *query).await)),
            PeerRequest::Passwords { nonce, proof } => {
                passwords::handle_request(&self.shared, self.engine.as_ref(), nonce, &proof).await
            }
            PeerRequest::DatabaseCa => database_ca::handle_request(&self.shared, from).await,
            PeerRequest::Propose(_) => PeerReply::Failed("proposals are handled by the Raft layer".to_owned()),
        };
        let is_removed = || self.shared.consensus().state().borrow().state.is_removed(from);
        // A removed member gets only the status fields that the API shows to anonymous callers. Other replies need no filtering.
        // The only other request that the peer port answers for a removed member is a join, which is refused.
        if matches!(reply, PeerReply::Member(_) | PeerReply::Cluster(_)) && is_removed() {
            regent_api::without_details(reply)
        } else {
            reply
        }
    }

    async fn handle_operation(&self, from: MemberId, request: serde_json::Value) -> Option<serde_json::Value> {
        Some(crate::operations::peer::handle(&self.shared, from, request).await)
    }

    async fn serve_clone(&self, from: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String> {
        let Some(engine) = &self.engine else { return Err("a witness has no data".to_owned()) };
        clone_stream::serve_clone(Arc::clone(&self.shared), Arc::clone(engine), from).await
    }
}
