//! Keeps the former external primary fenced after the cutover, and warns if it is not.

use regent_core::standby::Verdict;
use regent_core::state::Command;
use regent_core::view::ClusterView;
use regent_core::{ClusterState, Reason};
use regent_node::clock::wall_ms;
use regent_node::external::site::Site;

use super::permit::PrimaryPermit;
use super::{LOOK, PROPOSE, Standby};

// === impl Standby ===

impl Standby {
    /// Whether clients can write there.
    async fn is_open(&self) -> bool {
        match self.outside() {
            Ok(outside) => outside.look(LOOK).await.is_ok_and(|look| look.writable),
            Err(_) => false,
        }
    }

    /// Carries out the [`Verdict`] on the other site. Returns the warning to show.
    async fn watch_site(&self, state: &ClusterState, site: &Site) -> Option<String> {
        site.look().await.ok()?;
        let other = site.observed(self.known().and_then(|(known, _)| known.line()));
        let address = Site::serving(&other.view).unwrap_or_default();
        match other.verdict(state, self.began_ms, wall_ms()) {
            Verdict::Idle => None,
            Verdict::Settle => {
                self.settle(state.epoch).await;
                None
            }
            Verdict::Superseded => Some(Reason::SiteSuperseded.tag(format!(
                "the other site was promoted after this one, and {address} takes the writes: let it fence this site, or stop this site"
            ))),
            Verdict::Foreign => Some(Reason::SiteForeign.tag(format!(
                "another cluster serves at {address}, in place of the other site: correct `move_in.site`"
            ))),
            Verdict::StepDown => Some(Reason::SiteSteppedDown.tag(self.step_aside(state, &other.view, &address).await)),
            Verdict::Fence if self.fence_site(state, &address).await => None,
            Verdict::Fence | Verdict::SplitBrain => Some(Reason::SiteSplitBrain.tag(format!(
                "split brain: this cluster and {address} both accept writes: choose the site to keep, and stop the other"
            ))),
        }
    }

    async fn fence_site(&self, state: &ClusterState, address: &str) -> bool {
        if let Err(error) = self.shut(&PrimaryPermit(&self.shared, state.epoch)).await {
            tracing::error!(%error, "The other site is reachable again and could not be fenced");
            return false;
        }
        tracing::warn!(address, "Fenced the other site, which was declared lost and is reachable again");
        self.settle(state.epoch).await;
        true
    }

    /// Nothing is given up by this: the members keep what they hold until a person says which site is to count.
    async fn step_aside(&self, state: &ClusterState, view: &ClusterView, address: &str) -> String {
        let heir = view.cluster_id.clone();
        let asked = self.shared.consensus().propose(Command::RequestHandOver { epoch: state.epoch, heir }, PROPOSE).await;
        let outcome = asked.map_or_else(|error| error.to_string(), |applied| applied.to_string());
        tracing::warn!(address, outcome, "The other site had a primary while this one was down; stopping writes on this site");
        format!(
            "{address} of the other site was primary while this site was down: this site stops accepting writes and keeps its \
             data"
        )
    }

    /// Clients that still go there would write what nobody sees.
    pub(super) async fn watch_closed(&self, state: &ClusterState) {
        if let Some((known, site)) = self.known() {
            return known.warn(self.watch_site(state, site).await);
        }
        // Somebody has made a member of that machine.
        let address = self.address();
        if state.members.values().any(|info| info.database_address == address) {
            return;
        }
        // Stopped, or gone: as it should be.
        let mut open = self.is_open().await;
        if open && state.gave_up_outside() {
            match self.shut(&PrimaryPermit(&self.shared, state.epoch)).await {
                Ok(_) => {
                    tracing::warn!(address, "Fenced the source server, which was declared lost and is reachable again");
                    open = false;
                }
                Err(error) => tracing::error!(%error, "The former source server is back and is not fenced"),
            }
        } else if !open
            && let Ok(outside) = self.outside()
            && let Err(error) = outside.keep_out(LOOK).await
        {
            tracing::trace!(%error, "The former source server is unreachable");
        }
        let words = || {
            format!(
                "the former source server {address} accepts writes again, which this cluster never receives: stop it \
                 permanently, and remove `move_in` from the configuration"
            )
        };
        if let Some(known) = &self.shared.outside {
            known.warn(open.then(words));
        }
    }
}
