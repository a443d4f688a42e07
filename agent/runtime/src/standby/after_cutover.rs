//! Keeps the former source server fenced after the cutover, and warns if it is not. For another site, see [`super::site_check`].

use regent_core::ClusterState;

use super::permit::PrimaryPermit;
use super::{PROBE_TIMEOUT, Standby};

impl Standby {
    async fn is_source_writable(&self) -> bool {
        match self.source() {
            Ok(source) => source.source_status(PROBE_TIMEOUT).await.is_ok_and(|status| status.writable),
            Err(_) => false,
        }
    }

    /// Warns if the former source accepts writes, because they would never reach this cluster.
    pub(super) async fn check_fenced(&self, state: &ClusterState) {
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
