//! Fences the external primary for a cutover, and unfences it for a rollback.

use std::sync::Arc;
use std::time::Duration;

use regent_consensus::ProposeError;
use regent_core::message::{Answer, Order, PeerRequest};
use regent_core::state::Command;
use regent_core::{Epoch, MemberId, Position, standby};
use regent_engine::{EngineError, Fault, Permit};
use regent_node::external::ExternalPrimary;

use super::permit::EpochPermit;
use super::{ANNOUNCE_TIMEOUT, PROPOSE_TIMEOUT, Standby, cluster_id};
use crate::event_loop::Event;

/// The timeout for fencing or unfencing. The coordinator on the Raft leader waits a little longer.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for preparing the other site's primary for a quick shutdown, while clients still write.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);

impl Standby {
    /// Replies to the coordinator on behalf of the external primary, which has no agent in this cluster.
    pub(crate) async fn handle_order(&self, order: Order) -> Option<Answer> {
        match order {
            Order::Demote { epoch, .. } => self.demote(epoch).await,
            // Nothing to do: unfencing is triggered by the committed cluster state, not by this command.
            Order::Promote { .. } => Some(Answer::Accepted),
            _ => Some(Answer::Refused { reason: "the source server does not support this command".to_owned() }),
        }
    }

    /// Fences the source for a cutover, unless the operator does that (`closed_by_hand`). That setting does not apply to a source
    /// that was declared lost and comes back, which is always fenced.
    async fn stop_writes(&self, permit: &dyn Permit) -> Result<Position, EngineError> {
        match self.shared.external.as_ref().and_then(ExternalPrimary::endpoint) {
            Some(source) if source.closed_by_hand => self.source()?.closed(self.shared.deadline(FENCE_TIMEOUT)).await,
            _ => self.fence(permit).await,
        }
    }

    pub(super) async fn fence(&self, permit: &dyn Permit) -> Result<Position, EngineError> {
        let Some((_, site)) = self.site() else {
            return self.source()?.block_source_writes(permit, self.shared.deadline(FENCE_TIMEOUT)).await;
        };
        let handed_over = site.demote(&cluster_id(&self.shared.state()), permit).await;
        handed_over.map(|to| to.held).map_err(|error| refusal_error("fence the other site", &error))
    }

    pub(super) async fn unfence(&self, permit: &dyn Permit) -> Result<(), EngineError> {
        let Some((_, site)) = self.site() else {
            return self.source()?.unblock_source_writes(permit, self.shared.deadline(FENCE_TIMEOUT)).await;
        };
        site.undo_demote(&cluster_id(&self.shared.state()), permit)
            .await
            .map_err(|error| refusal_error("unfence the other site", &error))
    }

    async fn demote(&self, epoch: Epoch) -> Option<Answer> {
        let mut in_doubt = self.fence_lock.lock().await;
        if *in_doubt == self.with_raft_term(epoch) {
            return None;
        }
        let state = self.shared.state();
        // Refuse if this cluster has handed its writes over to the other site, but has not seen that site accept writes yet. That
        // site may still have its earlier fence. If this attempt failed, the agent could not tell which of the two fences it
        // sees.
        if standby::unconfirmed_hand_over(&state).is_some() {
            let reason =
                "the Raft leader of the other site has not reported a writable primary yet: try again shortly".to_owned();
            return Some(Answer::Refused { reason });
        }
        if self.site().is_some()
            && let Ok(source) = self.source()
            && let Err(error) = source.prepare(PREPARE_TIMEOUT).await
        {
            tracing::debug!(%error, "The other site may take longer to stop");
        }
        let permit = EpochPermit { shared: &self.shared, primary: MemberId::SOURCE, epoch };
        tracing::info!(address = self.address(), "Fencing the external primary");
        self.announce(epoch, false).await;
        match self.stop_writes(&permit).await {
            Ok(position) => {
                tracing::info!(%position, "Fenced the external primary");
                let (member, reason) = (MemberId::SOURCE, "cutover".to_owned());
                let vacate = Command::Vacate { member, epoch, reason, position: Some(position.clone()) };
                *in_doubt = self.with_raft_term(epoch);
                let proposed = self.shared.consensus().propose_local(vacate, self.shared.deadline(PROPOSE_TIMEOUT)).await;
                if !matches!(proposed, Err(ProposeError::Unknown(_))) {
                    *in_doubt = None;
                }
                proposed.is_ok_and(|applied| applied.is_done()).then_some(Answer::Vacated { epoch, position: Some(position) })
            }
            Err(error) => {
                tracing::warn!(%error, "Cannot fence the external primary");
                if let Err(error) = self.unfence(&permit).await {
                    tracing::error!(%error, "The external primary may still be fenced");
                    return None;
                }
                self.announce(epoch, true).await;
                Some(Answer::Refused { reason: error.to_string() })
            }
        }
    }

    /// Tells all routers whether the external primary is writable, so that they queue new clients while it is fenced.
    async fn announce(&self, epoch: Epoch, writable: bool) {
        let state = self.shared.state();
        let announce = self.announcement(&state, epoch, writable);
        for peer in state.members.keys().copied().filter(|peer| *peer != self.shared.me) {
            let (shared, request) = (Arc::clone(&self.shared), PeerRequest::Announce(announce.clone()));
            crate::task::spawn(async move {
                let _ignored = shared.consensus().call(peer, request, ANNOUNCE_TIMEOUT).await;
            });
        }
        self.shared.send(Event::Announce(announce)).await;
    }
}

fn refusal_error(operation: &'static str, error: &anyhow::Error) -> EngineError {
    EngineError::new(operation, Fault::Refused, format!("{error:#}"))
}
