//! Keeps the former external primary fenced after the cutover, and warns if it is not.

use regent_core::standby::Verdict;
use regent_core::state::Command;
use regent_core::view::ClusterView;
use regent_core::{ClusterState, Reason};
use regent_node::clock::wall_ms;
use regent_node::external::site::Site;

use super::permit::PrimaryPermit;
use super::{PROBE_TIMEOUT, PROPOSE_TIMEOUT, Standby};

impl Standby {
    async fn is_source_writable(&self) -> bool {
        match self.source() {
            Ok(source) => source.source_status(PROBE_TIMEOUT).await.is_ok_and(|status| status.writable),
            Err(_) => false,
        }
    }

    /// Polls the other site, and resolves any conflict over which site accepts writes. Returns the warning to show.
    async fn check_other_site(&self, state: &ClusterState, site: &Site) -> Option<String> {
        if let Err(error) = site.poll().await {
            let is_back = state.is_source_lost() && site.is_reachable().await;
            return is_back.then(|| {
                Reason::SiteSplitBrain.tag(format!(
                    "split brain: the lost site is back, cannot be fenced and may accept writes: stop that site ({error:#})"
                ))
            });
        }
        let other = site.observed(self.site().and_then(|(external, _)| external.lineage()));
        let address = Site::primary_in(&other.view).unwrap_or_default();
        match other.verdict(state, self.started_ms, wall_ms()) {
            Verdict::Idle => None,
            Verdict::Settle => {
                self.confirm_site_roles(state.epoch).await;
                None
            }
            Verdict::Superseded => Some(Reason::SiteSuperseded.tag(format!(
                "split brain: {address} of the other site was promoted after this one: let it fence this site, or stop this site"
            ))),
            Verdict::Foreign => Some(
                Reason::SiteForeign
                    .tag(format!("another cluster answers at {address}, in place of the other site: correct `source.site`")),
            ),
            Verdict::StepDown => Some(Reason::SiteSteppedDown.tag(self.step_down(state, &other.view, &address).await)),
            Verdict::Fence if self.fence_site(state, &address).await => None,
            Verdict::Fence => Some(Reason::SiteSplitBrain.tag(format!(
                "split brain: {address} of the lost site is back, cannot be fenced yet and may accept writes: stop that site"
            ))),
            Verdict::SplitBrain => Some(Reason::SiteSplitBrain.tag(format!(
                "split brain: this cluster and {address} both accept writes: choose the site to keep, and stop the other"
            ))),
        }
    }

    async fn fence_site(&self, state: &ClusterState, address: &str) -> bool {
        if let Err(error) = self.fence(&PrimaryPermit(&self.shared, state.epoch)).await {
            tracing::error!(%error, "The other site is reachable again and could not be fenced");
            return false;
        }
        tracing::warn!(address, "Fenced the other site, which was declared lost and is reachable again");
        self.confirm_site_roles(state.epoch).await;
        true
    }

    /// Stops writes on this site. No data are discarded until an operator chooses the site to keep.
    async fn step_down(&self, state: &ClusterState, view: &ClusterView, address: &str) -> String {
        let successor = view.cluster_id.clone();
        let result = self
            .shared
            .consensus()
            .propose(Command::RequestHandOver { epoch: state.epoch, heir: successor }, PROPOSE_TIMEOUT)
            .await;
        let outcome = result.map_or_else(|error| error.to_string(), |applied| applied.to_string());
        tracing::warn!(address, outcome, "The other site had a primary while this one was down; stopping writes on this site");
        format!(
            "{address} of the other site was primary while this site was down: this site stops accepting writes and keeps its \
             data"
        )
    }

    /// Warns if the former source accepts writes, because they would never reach this cluster.
    pub(super) async fn check_fenced(&self, state: &ClusterState) {
        if let Some((external, site)) = self.site() {
            return external.warn(self.check_other_site(state, site).await);
        }
        // Skip the check if the former source has since become a member.
        let address = self.address();
        if state.members.values().any(|info| info.database_address == address) {
            return;
        }
        // A stopped or unreachable source counts as fenced.
        let mut writable = self.is_source_writable().await;
        if writable && state.is_source_lost() {
            match self.fence(&PrimaryPermit(&self.shared, state.epoch)).await {
                Ok(_) => {
                    tracing::warn!(address, "Fenced the source server, which was declared lost and is reachable again");
                    writable = false;
                }
                Err(error) => tracing::error!(%error, "The former source server is back and is not fenced"),
            }
        } else if !writable
            && let Ok(source) = self.source()
            && let Err(error) = source.enforce_write_block(PROBE_TIMEOUT).await
        {
            tracing::trace!(%error, "The former source server is unreachable");
        }
        let warning = || {
            format!(
                "the former source server {address} accepts writes again, which this cluster never receives: stop it \
                 permanently, and remove `source` from the configuration"
            )
        };
        if let Some(external) = &self.shared.external {
            external.warn(writable.then(warning));
        }
    }
}
