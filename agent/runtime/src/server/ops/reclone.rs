//! Repairs unusable data by a rewind to the primary's history or by a reclone.

use std::time::Duration;

use regent_core::MemberId;
use regent_engine::{Donor, EngineError, Fault};
use regent_supervisor::protocol::{Ask, Done, Job};

use super::{Operator, SHORT, SWAP_IN};
use crate::security::replication_tls;
use crate::server::clone_stream::fetch;

/// Longest checkpoint before a rewind.
const PREPARE_REWIND: Duration = Duration::from_secs(120);

// === impl Operator ===

impl Operator {
    /// A copy beside the old directory, swapped in when it is complete. The old one is kept until the copy follows.
    ///
    /// From the primary, never from a replica. A copy must hold all that this member wrote when it was primary: servers of the MySQL
    /// family drop events of their own from a stream, so what such a copy lacks it never gets. And appliers that run in parallel
    /// leave MariaDB's copy with prepared transactions that no binlog decides (MDEV-36025).
    pub(super) async fn reclone(&self, primary: MemberId, rewind: bool) -> Result<(), EngineError> {
        let host = self.shared.host();
        if let Some(cluster) = self.proven_cluster()
            && let Err(error) = host.ask(Ask::Claim { cluster, proven: false }, SHORT).await
            && error.fault == Fault::Foreign
        {
            return Err(error);
        }
        if rewind && self.is_of_the_past() {
            let why = "the other site was restored to another point in time: a full reclone is required";
            return Err(EngineError::new("rewind", Fault::Diverged, why));
        }
        self.see_supervisor(primary)?;
        let line = self.line_of(primary).await?;
        let (donor_host, port) = if rewind { self.address_to_rewind_by(primary)? } else { self.address_of(primary)? };
        let outside = match primary.is_outside() && !rewind {
            true => Some(self.donor_outside((donor_host.as_str(), port)).await?),
            false => None,
        };

        if rewind && let Err(error) = self.engine.prepare_stop(PREPARE_REWIND).await {
            // Only a server that stopped in time, and so cleanly, can be rewound.
            tracing::debug!(%error, "Cannot prepare the server for a clean shutdown; stopping it anyway");
        }
        self.stop().await?;
        replication_tls::meet(&self.shared, &*self.engine, primary).await?;
        let mut donor = Donor {
            member: primary,
            host: donor_host,
            port,
            bytes: None,
            keeps_log: !self.state.borrow().stands_by(),
            stream: None,
        };
        if rewind {
            tracing::info!(donor = %donor.member, "Rewinding the data to the primary's history");
            self.wal_recovery()?.rewind(host, &donor).await?;
            if primary.is_outside() {
                self.claim_copy().await?;
            }
            self.shared.rejoined_by("rewind");
            return Ok(());
        }
        let copied = match &outside {
            Some(outside) => outside.copy(host, &self.databases()).await?,
            None => false,
        };
        if !copied {
            let pump = fetch(&self.shared, self.engine.as_ref(), primary).await?;
            donor.stream = pump.as_ref().map(|pump| pump.fifo.clone());
            tracing::info!(donor = %donor.member, "Recloning the database");
            let copied = self.engine.reclone(host, &donor).await;
            drop(pump);
            copied?;
        }
        // While nobody knows whose they are, positions tell.
        self.keep_line(None).await;
        match host.ask(Ask::Run(Job::SwapIn), SWAP_IN).await? {
            Done::Ok => {}
            other => return Err(EngineError::new("swap the copy in", Fault::Tool, format!("unexpected reply {other:?}"))),
        }
        if let Some(outside) = outside {
            outside.inherit(host).await?;
            self.claim_copy().await?;
        }
        self.keep_line(line).await;
        self.shared.recloned();
        tracing::info!("The copy is in place");
        Ok(())
    }

    /// Another cluster's mark came with its data.
    async fn claim_copy(&self) -> Result<(), EngineError> {
        let Some(cluster) = self.proven_cluster() else { return Ok(()) };
        self.shared.host().ask(Ask::Claim { cluster, proven: true }, SHORT).await.map(drop)
    }
}
