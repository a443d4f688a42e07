//! Keeps a site from promoting a member while the other site has the writes. Otherwise a site that returns after `cutover --lost`
//! would acknowledge writes until the other site notices it.

use std::sync::Arc;

use super::Coordinator;
use crate::Reason;
use crate::standby::{OtherSite, Verdict, serving_primary};
use crate::state::{ClusterState, Command, PromotionDecision};

/// What the leader's agent knows of the other site.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum SiteCheck {
    /// No other site is configured, or it does not answer. A broken link must not stop a failover.
    #[default]
    Absent,
    /// The agent has just started, and an answer may be under way.
    Pending,
    /// The last answer, and the Unix time in ms of the agent's start.
    Answered(Arc<OtherSite>, u64),
}

/// Why a member of this site must not start to accept writes.
pub(super) enum Obstacle {
    Unknown,
    Superseded,
    /// The site that was declared lost accepts writes. The leader's agent fences it once a member is selected here.
    Unfenced {
        address: String,
    },
    SplitBrain {
        address: String,
    },
    /// The other site has not declared this one lost, and so will not fence it.
    ServedMeanwhile {
        address: String,
        cluster_id: String,
    },
}

impl Coordinator {
    pub fn observe_other_site(&mut self, check: SiteCheck) {
        self.other_site = check;
    }

    /// Why the other site rules out `promotion`. A pending request goes ahead, because no handover is accepted until it has
    /// ended. Its member is then selected, but gets no order to accept writes.
    pub(super) fn obstacle_to(&self, promotion: &PromotionDecision) -> Option<Obstacle> {
        if matches!(self.other_site, SiteCheck::Absent) || self.state.has_pending_request() {
            return None;
        }
        let mut promoted = ClusterState::clone(&self.state);
        promoted.apply(Command::Appoint(promotion.clone()));
        self.obstacle_in(&promoted).filter(|obstacle| !matches!(obstacle, Obstacle::Unfenced { .. }))
    }

    /// Why the selected primary of `state` must not start to accept writes.
    pub(super) fn obstacle_in(&self, state: &ClusterState) -> Option<Obstacle> {
        let (site, started_ms) = match &self.other_site {
            _ if state.is_standby() => return None,
            SiteCheck::Absent => return None,
            SiteCheck::Pending => return Some(Obstacle::Unknown),
            SiteCheck::Answered(site, started_ms) => (site, *started_ms),
        };
        if site.has_replaced(state) {
            return Some(Obstacle::Superseded);
        }
        let address = serving_primary(&site.view).filter(|primary| primary.writable)?.database_address.clone();
        match site.verdict(state, started_ms, self.wall_ms) {
            Verdict::Fence => Some(Obstacle::Unfenced { address }),
            Verdict::SplitBrain if state.is_source_lost() => Some(Obstacle::SplitBrain { address }),
            Verdict::StepDown => Some(Obstacle::ServedMeanwhile { address, cluster_id: site.view.cluster_id.clone() }),
            _ => None,
        }
    }

    pub(super) fn yield_to_other_site(&mut self, obstacle: Obstacle) {
        self.status = match obstacle {
            Obstacle::Unknown => "asking the other site whether it takes the writes".to_owned(),
            Obstacle::Superseded => Reason::SiteSuperseded.tag(
                "the other site has replaced this one, so no member is promoted: wait until it has fenced this site, or stop its \
                 services",
            ),
            Obstacle::Unfenced { address } => Reason::SiteSplitBrain.tag(format!(
                "{address} of the lost site accepts writes, so no member is promoted until it is fenced: if this lasts, stop that site"
            )),
            Obstacle::SplitBrain { address } => Reason::SiteSplitBrain.tag(format!(
                "{address} of the lost site accepts writes, so no member is promoted: restart all services of the site to give up"
            )),
            Obstacle::ServedMeanwhile { address, cluster_id } => {
                self.request_handover(cluster_id);
                Reason::SiteSteppedDown.tag(format!("{address} of the other site was primary while this site was down"))
            }
        };
    }

    fn request_handover(&mut self, heir: String) {
        let epoch = self.state.epoch;
        if !self.state.has_pending_request() && self.handover_requested_in.replace(epoch) != Some(epoch) {
            self.log("the other site had a primary while this one was down: handing over to it".to_owned());
            self.propose_with_retry(Command::RequestHandOver { epoch, heir });
        }
    }
}
