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
use super::{CONFIRM, PROPOSE, Standby};
use crate::event_loop::Event;

/// It is closed or opened within this. The coordinator waits a little longer.
const CHANGE: Duration = Duration::from_secs(5);
/// So long the server there is prepared for it, while people write.
const PREPARES: Duration = Duration::from_secs(3);

// === impl Standby ===

impl Standby {
    /// What an agent of its own would answer.
    pub(crate) async fn obey(&self, order: Order) -> Option<Answer> {
        match order {
            Order::Demote { epoch, .. } => self.close(epoch).await,
            // It is opened by what was agreed on, not by an order.
            Order::Promote { .. } => Some(Answer::Accepted),
            _ => Some(Answer::Refused { reason: "the source server does not support this command".to_owned() }),
        }
    }

    /// For a take-over. One that was given up for lost, and comes back, is shut in any case.
    async fn end_writes(&self, permit: &dyn Permit) -> Result<Position, EngineError> {
        match self.shared.outside.as_ref().and_then(ExternalPrimary::place) {
            Some(place) if place.closed_by_hand => self.outside()?.closed(CHANGE).await,
            _ => self.shut(permit).await,
        }
    }

    pub(super) async fn shut(&self, permit: &dyn Permit) -> Result<Position, EngineError> {
        let Some((_, site)) = self.known() else { return self.outside()?.close(permit, CHANGE).await };
        let closed = site.hand_over(&self.cluster_id(), permit).await;
        closed.map(|to| to.held).map_err(|error| refused("fence the other site", &error))
    }

    pub(super) async fn open(&self, permit: &dyn Permit) -> Result<(), EngineError> {
        let Some((_, site)) = self.known() else { return self.outside()?.open(permit, CHANGE).await };
        site.take_back(&self.cluster_id(), permit).await.map_err(|error| refused("unfence the other site", &error))
    }

    async fn close(&self, epoch: Epoch) -> Option<Answer> {
        let mut unsettled = self.changing.lock().await;
        if *unsettled == self.now(epoch) {
            return None;
        }
        let state = Arc::clone(&self.shared.consensus().state().borrow().state);
        // If this attempt failed nobody could tell what it had closed from what this cluster gave away.
        if standby::unconfirmed_hand_over(&state).is_some() {
            let reason =
                "the Raft leader of the other site has not reported a writable primary yet: try again shortly".to_owned();
            return Some(Answer::Refused { reason });
        }
        if self.known().is_some()
            && let Ok(outside) = self.outside()
            && let Err(error) = outside.prepare(PREPARES).await
        {
            tracing::debug!(%error, "The other site may take longer to stop");
        }
        let permit = EpochPermit { shared: &self.shared, epoch };
        tracing::info!(address = self.address(), "Fencing the external primary");
        self.announce(epoch, false).await;
        match self.end_writes(&permit).await {
            Ok(position) => {
                tracing::info!(%position, "Fenced the external primary");
                let (member, reason) = (MemberId::OUTSIDE, "take-over".to_owned());
                let vacate = Command::Vacate { member, epoch, reason, position: Some(position.clone()) };
                *unsettled = self.now(epoch);
                let agreed = self.shared.consensus().propose_local(vacate, PROPOSE).await;
                if !matches!(agreed, Err(ProposeError::Unknown(_))) {
                    *unsettled = None;
                }
                agreed.is_ok_and(|applied| applied.is_done()).then_some(Answer::Vacated { epoch, position: Some(position) })
            }
            Err(error) => {
                tracing::warn!(%error, "Cannot fence the external primary");
                if let Err(error) = self.open(&permit).await {
                    tracing::error!(%error, "The external primary may still be fenced");
                    return None;
                }
                self.announce(epoch, true).await;
                Some(Answer::Refused { reason: error.to_string() })
            }
        }
    }

    /// Routers hold new clients meanwhile, rather than have them turned away.
    async fn announce(&self, epoch: Epoch, writable: bool) {
        let state = Arc::clone(&self.shared.consensus().state().borrow().state);
        let announce = self.word(&state, epoch, writable);
        for peer in state.members.keys().copied().filter(|peer| *peer != self.shared.me) {
            let (shared, request) = (Arc::clone(&self.shared), PeerRequest::Announce(announce.clone()));
            tokio::spawn(async move {
                let _lost = shared.consensus().call(peer, request, CONFIRM).await;
            });
        }
        self.shared.send(Event::Announce(announce)).await;
    }
}

fn refused(doing: &'static str, error: &anyhow::Error) -> EngineError {
    EngineError::new(doing, Fault::Refused, format!("{error:#}"))
}
