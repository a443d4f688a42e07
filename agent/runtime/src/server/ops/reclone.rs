//! Repairs unusable data by a rewind to the primary's history or by a reclone.

use std::time::Duration;

use regent_core::MemberId;
use regent_engine::{Donor, EngineError, Fault};
use regent_supervisor::protocol::{Job, Rpc, RpcReply};

use super::{Executor, SWAP_TIMEOUT, TIMEOUT};
use crate::security::replication_tls;
use crate::server::clone_stream::fetch;

/// The timeout for the checkpoint before a rewind.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(120);

impl Executor {
    /// Clones next to the old directory, and swaps the copy in when it is complete. The old one is kept until the copy replicates.
    ///
    /// The donor is always the primary. The copy must contain everything that this member wrote as primary, because MySQL and
    /// MariaDB skip replicated events with their own server ID. Also, parallel appliers leave a MariaDB copy with prepared
    /// transactions that no binlog resolves (MDEV-36025).
    pub(super) async fn reclone(&self, primary: MemberId, rewind: bool) -> Result<(), EngineError> {
        let host = self.shared.host();
        if let Some(cluster) = self.established_cluster_id()
            && let Err(error) = host.call_supervisor(Rpc::Claim { cluster, proven: false }, TIMEOUT).await
            && error.fault == Fault::Foreign
        {
            return Err(error);
        }
        if rewind && self.has_different_lineage() {
            let reason = "the other site was restored to another point in time: a full reclone is required";
            return Err(EngineError::new("rewind", Fault::Diverged, reason));
        }
        self.check_supervisor(primary)?;
        let lineage = self.donor_lineage(primary).await?;
        let (donor_host, port) = if rewind { self.rewind_source(primary)? } else { self.address_of(primary)? };
        let external = match primary.is_source() && !rewind {
            true => Some(self.external_donor((donor_host.as_str(), port)).await?),
            false => None,
        };

        if rewind && let Err(error) = self.engine.prepare_stop(CHECKPOINT_TIMEOUT).await {
            // A rewind needs a clean shutdown. The checkpoint only helps the server to stop within its timeout, so continue
            // without it.
            tracing::debug!(%error, "Cannot prepare the server for a clean shutdown; stopping it anyway");
        }
        self.stop().await?;
        replication_tls::refresh_peer(&self.shared, &*self.engine, primary).await;
        replication_tls::ensure_trust(&self.shared, &*self.engine, primary).await?;
        let mut donor = Donor {
            member: primary,
            host: donor_host,
            port,
            bytes: None,
            keeps_log: !self.state.borrow().is_standby(),
            stream: None,
        };
        if rewind {
            tracing::info!(donor = %self.shared.name_of(primary), "Rewinding the data to the primary's history");
            self.wal_recovery()?.rewind(host, &donor).await?;
            if primary.is_source() {
                self.replace_cluster_marker().await?;
            }
            self.shared.record_rejoin("rewind");
            return Ok(());
        }
        let (before, is_of_other_lineage) = (self.shared.status(), self.has_different_lineage());
        tracing::info!(donor = %self.shared.name_of(primary), why = before.0.why_not, "Recloning the database");
        let copied = match &external {
            Some(external) => external.copy(host, &self.database_members()).await?,
            None => false,
        };
        if !copied {
            let fifo_writer = fetch(&self.shared, self.engine.as_ref(), primary).await?;
            donor.stream = fifo_writer.as_ref().map(|fifo_writer| fifo_writer.fifo.clone());
            let copied = self.engine.reclone(host, &donor).await;
            drop(fifo_writer);
            copied?;
        }
        // Clear the lineage (which cluster and restore the data come from) during the swap. While no lineage is saved, only
        // positions decide whether the data have diverged.
        self.save_lineage(None).await?;
        match host.call_supervisor(Rpc::Run(Job::SwapIn), SWAP_TIMEOUT).await? {
            RpcReply::Ok => {}
            other => {
                return Err(EngineError::new(
                    "replace the data directory with the clone",
                    Fault::Tool,
                    format!("unexpected reply {other:?}"),
                ));
            }
        }
        if let Some(external) = external {
            external.import_settings(host).await?;
            self.replace_cluster_marker().await?;
        }
        self.save_lineage(lineage).await?;
        crate::server::unapplied::record_clone(&self.shared, before.1.epoch).await;
        self.shared.record_reclone();
        let is_planned = self.shared.incidents.take_reclone_request() || self.data_predate_restore || is_of_other_lineage;
        // The first clone of a new member has no cause.
        if !is_planned && before.0.problems().has(regent_core::Reason::RecloneNeeded) {
            self.shared.record_incident(crate::server::incidents::Incident::Reclone, &before.0.why_not);
        }
        tracing::info!("Replaced the data directory with the clone");
        if !primary.is_source() {
            crate::data::archive_flush::request(&self.shared, primary).await;
        }
        Ok(())
    }

    /// Replaces the other cluster's ID marker, which was copied with its data.
    async fn replace_cluster_marker(&self) -> Result<(), EngineError> {
        let Some(cluster) = self.established_cluster_id() else { return Ok(()) };
        self.shared.host().call_supervisor(Rpc::Claim { cluster, proven: true }, TIMEOUT).await.map(drop)
    }
}
