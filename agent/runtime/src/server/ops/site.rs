//! Replication from another site, whose servers and data may have changed. A lineage identifies the cluster that data come from,
//! and which restore of it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::lineage::{Lineage, LineageRelation};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::{EngineKind, MemberId};
use regent_engine::{EngineError, ExternalServer, Fault, Upstream};
use regent_node::external::ExternalPrimary;
use regent_supervisor::protocol::{Job, Rpc, RpcReply};
use tokio::time::{Instant, sleep};

use super::{Executor, PEER_TIMEOUT, TIMEOUT};

const FOLLOW_OP: &str = "follow";
/// The error for a member that may hold writes that the other site lacks. This happens if its site was declared lost or accepted
/// writes on its own, and was fenced when the sites reconnected.
pub(crate) const UNREPLICATED_WRITES: &str = "it may hold acknowledged writes that the other site never received: nothing was changed. To \
     discard them: `regentctl reclone MEMBER`. To keep them: stop the other site permanently, then `regentctl cutover --lost \
     --to MEMBER`";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time for a replica of the other site to reach its primary's position.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// If the other site's primary lacks some of this member's transactions for this long, that site has lost them. Until then, their
/// commits may just be waiting for replicas.
const MISSING_TRANSACTIONS_GRACE: Duration = Duration::from_secs(20);

impl Executor {
    /// The other site, while this cluster is its standby.
    pub(super) fn site(&self) -> Option<&ExternalPrimary> {
        self.shared.external.as_ref().filter(|source| source.is_site() && self.state.borrow().is_standby())
    }

    /// The other site's current data lineage.
    fn site_lineage(&self, site: &ExternalPrimary) -> Option<Lineage> {
        site.remote_lineage(&self.state.borrow())
    }

    /// How this member's data relate to the other site's.
    fn lineage_relation(&self, site: &ExternalPrimary) -> LineageRelation {
        site.lineage_relation(&self.state.borrow())
    }

    /// Fails if the local data cannot be a prefix of the other site's: they predate a restore there (`Past`), belong to another
    /// cluster (`Strange`), or have the same lineage (`Near`) but include transactions that a failover there lost. It runs before
    /// positions are compared.
    pub(super) async fn check_lineage(&self, site: &ExternalPrimary) -> Result<(), EngineError> {
        let relation = self.lineage_relation(site);
        if relation == LineageRelation::Near && self.site_has_local_history(site).await? {
            return Ok(());
        }
        let diverged = match relation {
            LineageRelation::Near => {
                let reason = "its data have diverged from a later primary of the other site";
                EngineError::new(FOLLOW_OP, Fault::Diverged, reason)
            }
            LineageRelation::Past => {
                let reason = "the other site was restored to another point in time: recloning from it";
                EngineError::new(FOLLOW_OP, Fault::Diverged, reason)
            }
            LineageRelation::Strange => foreign_site_error(FOLLOW_OP),
        };
        // Stop the receiver, which may have reconnected to that site automatically.
        if let Err(error) = self.engine.freeze_receiver(self.shared.host(), None, TIMEOUT).await {
            tracing::warn!(%error, "The server may still be replicating from the other site");
        }
        Err(diverged)
    }

    /// Waits until a new upstream at the other site has all transactions received from the previous one. Otherwise the histories
    /// would appear diverged.
    pub(super) async fn await_new_upstream(&self, site: &ExternalPrimary, upstream: &Upstream) -> Result<(), EngineError> {
        // PostgreSQL needs no wait here: its receiver itself waits for a source that is behind.
        if site.is_followed() || self.engine.kind() == EngineKind::Postgres {
            return Ok(());
        }
        let local = self.engine.freeze_receiver(self.shared.host(), None, TIMEOUT).await?.position;
        let address = format!("{}:{}", upstream.host, upstream.port);
        let Some(source) = self.engine.external_server(&site.trusted_endpoint_at(&*self.engine, &address)?) else {
            return Ok(());
        };
        let deadline = Instant::now() + TIMEOUT;
        while !source.source_status(TIMEOUT).await?.position.contains(&local) {
            if Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            let is_lost = !self.external_primary()?.source_status(TIMEOUT).await?.position.contains(&local);
            return Err(if site.track_behind(is_lost) > MISSING_TRANSACTIONS_GRACE {
                EngineError::new(
                    FOLLOW_OP,
                    Fault::Diverged,
                    format!("the other site has lost a part of {local}, which this member holds"),
                )
            } else {
                let detail = format!("{address} lacks transactions received from the previous upstream server: retrying shortly");
                EngineError::new(FOLLOW_OP, Fault::Refused, detail)
            });
        }
        site.track_behind(false);
        Ok(())
    }

    /// Whether the other site still has all local transactions. This is checked only on a MariaDB member that missed more than
    /// one change of primary there, and is true otherwise. The check uses that site's promotion history: current positions cannot
    /// tell, because MariaDB reuses the sequence numbers of lost transactions. Call it before replicating from the newest
    /// primary.
    async fn site_has_local_history(&self, site: &ExternalPrimary) -> Result<bool, EngineError> {
        let Some((local, remote)) = site.lineage().zip(self.site_lineage(site)) else { return Ok(true) };
        let (before, newest) = (local.known.1, remote.known.1);
        if self.engine.kind() != EngineKind::Mariadb
            || site.is_continuous()
            || local.served != remote.served
            || newest <= before.next()
        {
            return Ok(true);
        }
        let position = self.engine.status(TIMEOUT).await?.position;
        let promotions = site.branch_points().await;
        let no_reply = || EngineError::new(FOLLOW_OP, Fault::Refused, "no agent of the other site reports its promotion history");
        Ok(promotions.ok_or_else(no_reply)?.survived_failovers(before, &position))
    }

    /// The external server to clone from. At another site this is the replica that members replicate from, because a clone of the
    /// primary would be ahead of that replica. The donor must have everything that this member ever wrote, because MySQL and
    /// MariaDB skip events with their own server ID.
    pub(super) async fn external_donor(&self, (host, port): (&str, u16)) -> Result<Box<dyn ExternalServer>, EngineError> {
        let primary = self.external_primary()?;
        let Some(site) = self.site().filter(|_| self.engine.kind() != EngineKind::Postgres) else { return Ok(primary) };
        let target = primary.source_status(TIMEOUT).await?.position;
        let endpoint = site.trusted_endpoint_at(&*self.engine, &format!("{host}:{port}"))?;
        let Some(donor) = self.engine.external_server(&endpoint) else { return Ok(primary) };
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while !donor.source_status(TIMEOUT).await?.position.contains(&target) {
            if Instant::now() > deadline {
                let reason = format!("{host}:{port} of the other site lags behind its primary: retrying shortly");
                return Err(EngineError::new("copy", Fault::Refused, reason));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(donor)
    }

    /// Refuses to clone PostgreSQL from another site with an older supervisor, which keeps the other cluster's ID marker. If the
    /// agent were killed before replacing the marker, every start and reclone would be refused.
    pub(super) fn check_supervisor(&self, donor: MemberId) -> Result<(), EngineError> {
        let copies_marker = donor.is_source() && self.site().is_some() && self.engine.kind() == EngineKind::Postgres;
        if !copies_marker || self.shared.clears_cluster_marker.load(Ordering::Relaxed) {
            return Ok(());
        }
        let reason = "the supervisor of this member is older than its agent, and cannot clone from another site: restart it first (on \
             Kubernetes: delete the pod)";
        Err(EngineError::new("copy", Fault::Refused, reason))
    }

    /// The lineage that a clone of `donor` will have. `None` if it is unknown, or this cluster follows no other site.
    ///
    /// # Errors
    /// The donor is a member with obsolete data, or the site is an unrelated cluster whose data must not replace a member's.
    pub(super) async fn donor_lineage(&self, donor: MemberId) -> Result<Option<Lineage>, EngineError> {
        let Some(site) = self.site() else { return Ok(None) };
        if self.lineage_relation(site) == LineageRelation::Strange {
            return Err(foreign_site_error("copy"));
        }
        let may_replace = site.may_replace(&self.state.borrow());
        if !may_replace && !self.is_data_dir_empty().await {
            return Err(EngineError::new("copy", Fault::Foreign, UNREPLICATED_WRITES));
        }
        let remote = self.site_lineage(site);
        if donor.is_source() {
            return Ok(remote);
        }
        let reply = self.shared.consensus().call(donor, PeerRequest::MemberStatus, PEER_TIMEOUT).await;
        let lineage = if let Ok(PeerReply::Member(view)) = reply { view.line.map(|line| *line) } else { None };
        match lineage.as_ref().zip(remote).is_none_or(|(lineage, remote)| lineage.relation_to(&remote) == LineageRelation::Near) {
            true => Ok(lineage),
            false => {
                Err(EngineError::new("copy", Fault::Refused, format!("{donor} must itself be recloned from the other site")))
            }
        }
    }

    /// Whether the data directory is empty. It is not inspected while a server runs.
    async fn is_data_dir_empty(&self) -> bool {
        let found = self.shared.host().call_supervisor(Rpc::Run(Job::Inspect), TIMEOUT).await;
        matches!(found, Ok(RpcReply::Inspected { empty: true, .. }))
    }

    /// Turns a divergence from the other site into a refusal if the reclone would discard writes that users may rely on.
    pub(super) fn protect_unreplicated_writes(&self, primary: MemberId, error: EngineError) -> EngineError {
        let diverged = error.fault == Fault::Diverged && primary.is_source();
        match self.site().is_some_and(|site| diverged && !site.may_replace(&self.state.borrow())) {
            true => EngineError::new(FOLLOW_OP, Fault::Foreign, format!("{UNREPLICATED_WRITES} ({})", error.detail)),
            false => error,
        }
    }

    pub(super) async fn save_lineage(&self, lineage: Option<Lineage>) -> Result<(), EngineError> {
        let Some(site) = self.site() else { return Ok(()) };
        site.save_lineage(lineage.clone()).await;
        let failed = || EngineError::new("record the origin of the data", Fault::Tool, "cannot write to the agent's directory");
        (site.lineage() == lineage).then_some(()).ok_or_else(failed)
    }

    /// Whether the local data predate a restore of the other site, or belong to another cluster. A rewind cannot fix that.
    pub(super) fn has_different_lineage(&self) -> bool {
        self.site().is_some_and(|site| self.lineage_relation(site) != LineageRelation::Near)
    }
}

/// The error for an unrelated cluster at the site's address. The local data are kept, because they may be the last copy.
fn foreign_site_error(op: &'static str) -> EngineError {
    let reason = "another cluster answers at the address of the source site: nothing was changed. Correct `source.site`, or run \
         `regentctl reclone MEMBER` to use that cluster's data";
    EngineError::new(op, Fault::Foreign, reason)
}
