//! Starts replication from a primary, after verifying that its history contains this member's.

use std::sync::Arc;
use std::time::Duration;

use regent_core::member::OpOutcome;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::{MemberId, Position};
use regent_engine::{EngineError, Fault, Upstream};
use regent_node::external::ExternalPrimary;
use regent_supervisor::protocol::{Job, Rpc};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Executor, PEER_TIMEOUT, as_refusal, host_for_replication};
use crate::security::replication_tls;
use crate::server::errant::INSPECT_TIMEOUT;

/// The timeout for removing the data directory that a reclone has replaced.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a replica may appear ahead of its primary before it counts as diverged. The primary's reported position can be one
/// status interval old.
const DIVERGENCE_GRACE: Duration = Duration::from_secs(3);
/// The normal timeout for starting replication. It is long because a busy machine needs seconds for that, and the probes may not
/// have detected the overload yet.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for starting replication while the server is overloaded or its disk is stalled.
const SLOW_START_TIMEOUT: Duration = Duration::from_secs(600);

impl Executor {
    pub(super) async fn follow(
        &self,
        primary: MemberId,
        (acknowledges, unsynced): (bool, bool),
        reported: Option<Position>,
        local: Option<Position>,
        superseded: CancellationToken,
    ) -> Result<OpOutcome, EngineError> {
        let site = self.site().filter(|_| primary.is_source());
        let site_state = site.map(ExternalPrimary::upstream);
        if let Some(site) = site {
            self.check_lineage(site).await.map_err(as_refusal)?;
        }
        let (host, port) = self.address_of(primary)?;
        // If this member may hold writes that the other site lacks, ask that site for its position. Following it lifts their
        // protection, and just after a handover the reported position can still be that of this site's former primary.
        let must_verify = site.is_some_and(|site| !site.may_replace(&self.state.borrow()));
        let reported = reported.filter(|_| !must_verify);
        let compared = async {
            match reported {
                None if !must_verify => self.repair_running_replica(&superseded).await.map(|()| None),
                reported => self.verify_primary_position(primary, reported, local, &superseded).await.map(Some),
            }
        };
        let trusted = async {
            superseded.run_until_cancelled(replication_tls::refresh_peer(&self.shared, &*self.engine, primary)).await;
            replication_tls::ensure_trust(&self.shared, &*self.engine, primary).await
        };
        let (primary_position, (host, by_ip), trusted) =
            tokio::join!(compared, host_for_replication(&self.shared, primary, host), trusted);
        let primary_position = primary_position?;
        trusted.map_err(as_refusal)?;
        let state = self.state.borrow().clone();
        let upstream = Upstream {
            member: primary,
            host,
            port,
            acknowledges,
            // Received transactions need no fsync with an external primary, which does not wait for this replica. A cutover first
            // applies everything durably.
            unsynced: unsynced || primary.is_source(),
            members: state.databases().map(|(id, _)| id).collect(),
            required_acks: state.wanted_acks(),
            primary_position,
            heartbeat_ms: state.settings.replication_heartbeat_ms(),
            superseded,
        };
        self.engine.replication_tls().set_ip_fallback(by_ip.then_some(primary));
        if let Some(site) = site {
            self.await_new_upstream(site, &upstream).await?;
        }
        if let Err(error) = self.start_replication(&upstream).await {
            return Err(self.recheck_divergence(error, &upstream.superseded).await);
        }
        if let Some((site, site_state)) = site.zip(site_state) {
            if let Some(lineage) = site_state.lineage() {
                self.save_lineage(Some(lineage.in_cluster(&state))).await?;
            }
            site.set_followed(site_state, &state).await;
        }
        self.shared.record_rejoin_without_repair();
        self.mark_data_dir();
        self.remove_old_data();
        Ok(OpOutcome::Done)
    }

    /// Starts replication, with a longer timeout if the server is slow. If the timeout expires, the agent kills the server, and a
    /// restart would not make it faster.
    async fn start_replication(&self, upstream: &Upstream) -> Result<(), EngineError> {
        let deadline = if self.shared.saturation.is_server_slow() { SLOW_START_TIMEOUT } else { START_TIMEOUT };
        let follow = async {
            self.engine.prepare_follow(self.shared.host()).await?;
            self.engine.follow(upstream, deadline).await
        };
        until_superseded(follow, &upstream.superseded, self.timeout()).await
    }

    /// Frees the space of the directory that a reclone replaced, now that the new copy replicates.
    fn remove_old_data(&self) {
        if self.shared.take_old_data_flag() {
            let shared = Arc::clone(&self.shared);
            crate::task::spawn(async move {
                if let Err(error) = shared.host().call_supervisor(Rpc::Run(Job::RemoveOld), REMOVE_TIMEOUT).await {
                    tracing::warn!(%error, "The replaced data directory was not removed");
                }
            });
        }
    }

    /// Returns the primary's position, verified to contain the local one. The `known` position is usually enough. Otherwise the
    /// primary is polled *after* the local position was read. Its replies can be stale, so polling lasts up to
    /// [`DIVERGENCE_GRACE`].
    async fn verify_primary_position(
        &self,
        primary: MemberId,
        known: Option<Position>,
        local: Option<Position>,
        superseded: &CancellationToken,
    ) -> Result<Position, EngineError> {
        let local = match local {
            Some(local) => local,
            None => self.engine.status(self.timeout()).await.map_err(as_refusal)?.position,
        };
        if let Some(known) = known.filter(|known| known.contains(&local)) {
            return Ok(known);
        }
        let local = match self.remove_errant(INSPECT_TIMEOUT, superseded).await {
            Ok(true) => self.engine.status(self.timeout()).await.map_err(as_refusal)?.position,
            Err(error) if error.fault != Fault::Diverged => return Err(error),
            _ => local,
        };
        let result = tokio::select! {
            result = self.poll_primary(primary, local, superseded) => result,
            () = superseded.cancelled() => Err(EngineError::new("follow", Fault::Refused, "a newer command is pending".to_owned())),
        };
        match result {
            Err(error) => Err(self.recheck_divergence(error, superseded).await),
            result => result,
        }
    }

    /// Polls the external primary until it contains `local`, which must be read first. A replica can receive a transaction just
    /// before its primary's position includes it.
    async fn poll_source(&self, local: &Position) -> Result<Position, EngineError> {
        let source = self.external_primary()?;
        let deadline = Instant::now() + self.shared.deadline(DIVERGENCE_GRACE);
        loop {
            let remote = source.source_status(self.timeout()).await.map_err(as_refusal)?.position;
            if remote.contains(local) {
                return Ok(remote);
            }
            if Instant::now() > deadline {
                let detail = format!("holds {local}, the source server holds {remote}");
                return Err(EngineError::new("follow", Fault::Diverged, detail));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn poll_primary(
        &self,
        primary: MemberId,
        local: Position,
        superseded: &CancellationToken,
    ) -> Result<Position, EngineError> {
        if primary.is_source() {
            return self.poll_source(&local).await;
        }
        let deadline = Instant::now() + self.shared.deadline(DIVERGENCE_GRACE);
        let (mut newest, mut may_be_harmless) = (None, true);
        loop {
            if let Ok(PeerReply::Member(view)) =
                self.shared.consensus().call(primary, PeerRequest::MemberStatus, PEER_TIMEOUT).await
                && let Some(remote) = view.held
                && view.writable
            {
                if remote.contains(&local) {
                    return Ok(remote);
                }
                if may_be_harmless {
                    match self.with_harmless_errant(&remote, superseded).await {
                        Ok(tolerated) if tolerated.contains(&local) => return Ok(tolerated),
                        Ok(_) => {}
                        Err(error) if error.fault == Fault::Diverged => may_be_harmless = false,
                        Err(error) => return Err(error),
                    }
                }
                // Stop polling at a timeline fork, which a stale report cannot explain.
                let forked = matches!((&remote, &local), (Position::Postgres(remote), Position::Postgres(local)) if remote.has_diverged_from(local));
                newest = Some(remote);
                if forked {
                    break;
                }
            }
            if Instant::now() > deadline {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        match newest {
            Some(remote) => {
                Err(EngineError::new("follow", Fault::Diverged, format!("holds {local}, the primary holds {remote}")))
            }
            None => Err(EngineError::new("follow", Fault::Refused, format!("{primary} has not reported its position yet"))),
        }
    }
}

/// Abandons `work` once `grace` has passed and a newer command is pending, because that command may be part of a failover.
async fn until_superseded(
    work: impl Future<Output = Result<(), EngineError>>,
    superseded: &CancellationToken,
    grace: Duration,
) -> Result<(), EngineError> {
    tokio::select! {
        biased;
        result = work => result,
        _ = async { tokio::join!(sleep(grace), superseded.cancelled()) } => {
            Err(EngineError::new("follow", Fault::Timeout, "interrupted by the next operation before replication had started"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn slow_start() -> Result<(), EngineError> {
        sleep(Duration::from_millis(20)).await;
        Ok(())
    }

    #[tokio::test]
    async fn slow_replication_start_is_abandoned_only_if_superseded_after_the_grace_period() {
        let superseded = CancellationToken::new();
        assert!(until_superseded(slow_start(), &superseded, Duration::ZERO).await.is_ok());
        superseded.cancel();
        assert!(until_superseded(slow_start(), &superseded, START_TIMEOUT).await.is_ok());
        let abandoned = until_superseded(std::future::pending(), &superseded, Duration::ZERO).await;
        assert_eq!(abandoned.map_err(|error| error.fault), Err(Fault::Timeout));
    }
}
