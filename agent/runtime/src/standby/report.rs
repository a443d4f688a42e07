//! Reports the external primary's status to the coordinator, and repairs what keeps members from replicating.

use std::collections::BTreeSet;
use std::time::Duration;

use regent_core::lineage::LineageRelation;
use regent_core::message::{Report, Role, ServerStatus};
use regent_core::state::{Command, Phase};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{ClusterState, EngineKind, MemberId, standby};
use regent_engine::Finding;
use regent_node::external::site::Site;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::permit::EpochPermit;
use super::{PROBE_TIMEOUT, PROPOSE_TIMEOUT, SourceSetup, Standby};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before another attempt to grant the members access.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The status message if the operator has fenced the source before any member cloned it. The accounts for cloning may not exist
/// on the source yet, and cannot be created while it is fenced.
const FENCED_TOO_EARLY: &str = "it was fenced before a member had cloned it: unfence it until all members replicate";

/// Whether a member has cloned the source, as far as the leader knows. A starting server counts.
fn is_cloned(view: &ClusterView) -> bool {
    let has_data = |member: &MemberView| member.position.is_some() || member.server == ServerStatus::Starting;
    view.members.iter().any(|member| !member.id.is_source() && has_data(member))
}

/// Finds a member ID that both MariaDB sites use. A shared ID loses data: MariaDB skips replicated events that have its own
/// server ID, but still advances its position.
fn duplicate_id(state: &ClusterState, remote: &ClusterView) -> Option<MemberId> {
    let is_remote = |id: MemberId| remote.members.iter().any(|other| other.id == id && other.role != Role::Witness);
    let mut local_ids = state.databases().map(|(id, _)| id).filter(|_| remote.engine == Some(EngineKind::Mariadb));
    local_ids.find(|id| is_remote(*id))
}

impl Standby {
    /// Polls the external primary once, and unfences it or grants access if needed.
    pub(super) async fn report(&self, state: &ClusterState, setup: &mut SourceSetup) -> Report {
        let mut report =
            Report { role: Role::Primary, epoch: state.epoch, wall_ms: regent_node::clock::wall_ms(), ..Report::default() };
        if let Some((_, site)) = self.site() {
            match site.poll().await {
                Ok(view) => {
                    // After handing writes over to the other site, do not unfence that site until it has been seen accepting
                    // writes.
                    let is_handing_over = standby::unconfirmed_hand_over(state).is_some();
                    let is_fenced = standby::hand_over_epoch(&view, &super::cluster_id(state)).is_some();
                    self.ensure_unfenced(state, is_fenced && !is_handing_over).await;
                    let is_serving = Site::primary_in(&view).is_some();
                    if is_handing_over && is_serving && site.is_from_leader() {
                        super::confirm_site_roles(&self.shared, state.epoch).await;
                    }
                    if !is_serving {
                        report.server = ServerStatus::Unhealthy;
                        // The backticks keep the other site's member IDs from being replaced by this cluster's member names.
                        report.trouble = format!("the other site has no writable primary: `{}`", view.status);
                        return report;
                    }
                    if let Some(id) = duplicate_id(state, &view) {
                        report.server = ServerStatus::Unhealthy;
                        report.trouble = format!(
                            "both sites have a member {id}, so the local one misses the other's writes: bootstrap this site \
                             again with ids from 101"
                        );
                        return report;
                    }
                }
                Err(error) => {
                    report.server = if site.is_reachable().await { ServerStatus::Unhealthy } else { ServerStatus::Stopped };
                    report.trouble = error.to_string();
                    return report;
                }
            }
        }
        let polled = match self.source() {
            Ok(source) => source.source_status(PROBE_TIMEOUT).await,
            Err(error) => Err(error),
        };
        let status = match polled {
            Ok(status) => status,
            Err(error) => {
                // Drops the cached client, because the server's TLS trust anchors may have changed.
                self.disconnect();
                // Report `Stopped` only if the server is down, because a cutover may then proceed without it. If the source is
                // another site, it counts as up: its agents have just reported a writable primary.
                let is_up = self.site().is_some() || self.is_listening().await;
                report.server = if is_up { ServerStatus::Unhealthy } else { ServerStatus::Stopped };
                report.trouble = error.to_string();
                return report;
            }
        };
        if self.site().is_none() {
            self.ensure_unfenced(state, status.closed).await;
        }
        // Skip the access checks on a fenced server: it would fail them for being read-only, and was checked before.
        let fenced_manually = !status.closed && !status.writable && status.trouble.is_empty();
        let is_read_only = status.closed || fenced_manually;
        if !is_read_only && let Err(problem) = self.grant_access(state, setup).await {
            report.server = ServerStatus::Unhealthy;
            report.trouble = problem;
            return report;
        }
        report.server = if status.trouble.is_empty() { ServerStatus::Running } else { ServerStatus::Unhealthy };
        // `to_do` does not prevent replication. It says what the operator must do before a cutover.
        report.trouble = if status.trouble.is_empty() { status.to_do } else { status.trouble };
        if fenced_manually && !is_cloned(&self.shared.status().1) {
            FENCED_TOO_EARLY.clone_into(&mut report.trouble);
        }
        report.position = Some(status.position);
        (report.system_id, report.version) = (status.system_id, status.version);
        report
    }

    /// Whether the port accepts connections, even if the server is unhealthy.
    async fn is_listening(&self) -> bool {
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(self.address())).await;
        connected.is_ok_and(|connected| connected.is_ok())
    }

    /// Checks the source, and creates the members' accounts there only if all checks pass.
    async fn grant_access(&self, state: &ClusterState, setup: &mut SourceSetup) -> Result<(), String> {
        let members: BTreeSet<MemberId> = state.databases().map(|(id, _)| id).collect();
        let lineage = self.site().and_then(|(external, _)| external.remote_lineage(state));
        if setup
            .lineage
            .as_ref()
            .zip(lineage.as_ref())
            .is_some_and(|(old, lineage)| old.relation_to(lineage) != LineageRelation::Near)
        {
            setup.granted_members.clear();
        }
        if lineage.is_some() {
            setup.lineage = lineage;
        }
        if setup.granted_members == members {
            return Ok(());
        }
        if let Some((at, reason)) = setup.last_failure.as_ref().filter(|(at, _)| at.elapsed() < RETRY_DELAY) {
            tracing::trace!(?at, "Cannot query the source server; retrying shortly");
            return Err(reason.clone());
        }
        let ids: Vec<MemberId> = members.iter().copied().collect();
        let granted = async {
            let source = self.source().map_err(|error| error.to_string())?;
            let preflight = source.run_preflight(&ids).await.map_err(|error| error.to_string())?;
            let refusals: Vec<String> =
                preflight.findings.iter().filter(|finding| finding.refuses).map(Finding::to_string).collect();
            // A failed check only causes a warning once this site has the other site's data. Objects that users have created
            // there since may prevent a new clone, but must not stop replication.
            let has_data = self.site().is_some_and(|(external, _)| external.lineage().is_some());
            if has_data && !refusals.is_empty() {
                tracing::warn!(refusals = refusals.join(". "), "No member would be able to clone from the other site");
            } else if !refusals.is_empty() {
                return Err(refusals.join(". "));
            }
            source.create_member_accounts(&ids).await.map_err(|error| error.to_string())
        };
        match granted.await {
            Ok(()) => {
                tracing::info!(address = self.address(), "Granted the members access to the external primary");
                (setup.granted_members, setup.last_failure) = (members, None);
                Ok(())
            }
            Err(reason) => {
                tracing::warn!(address = self.address(), reason, "The source server does not accept connections from members");
                setup.last_failure = Some((Instant::now(), reason.clone()));
                Err(reason)
            }
        }
    }

    /// Removes the fence left by a cutover that was aborted, or whose leader died before committing it.
    async fn ensure_unfenced(&self, state: &ClusterState, is_fenced: bool) {
        let Some(primary) = state.primary.as_ref().filter(|primary| !matches!(primary.phase, Phase::Vacated { .. })) else {
            return;
        };
        let Ok(in_doubt) = self.fence_lock.try_lock() else { return };
        // Keep the fence while the proposal to end this epoch may still commit. The coordinator rolls back in a new epoch.
        if *in_doubt == self.with_raft_term(primary.epoch) {
            return;
        }
        // Recheck the state, because a cutover may have progressed since the poll.
        if !self.shared.consensus().state().borrow().state.is_primary_in(MemberId::SOURCE, primary.epoch) {
            return;
        }
        if is_fenced {
            let permit = EpochPermit { shared: &self.shared, primary: MemberId::SOURCE, epoch: primary.epoch };
            if let Err(error) = self.unfence(&permit).await {
                tracing::error!(%error, "The external primary is fenced but should accept writes");
                return;
            }
            tracing::warn!(address = self.address(), "The external primary accepts writes again");
        }
        if primary.phase == Phase::Appointed {
            let serving = Command::Serving { member: MemberId::SOURCE, epoch: primary.epoch, phases_ms: Default::default() };
            let _checked_next_poll = self.shared.consensus().propose_local(serving, PROPOSE_TIMEOUT).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_counts_as_cloned_once_a_member_has_data() {
        let member = |id: u64, position: Option<&str>, server| MemberView {
            id: MemberId(id),
            position: position.map(str::to_owned),
            server,
            ..MemberView::default()
        };
        let source = member(MemberId::SOURCE.0, Some("0-1-7"), ServerStatus::Running);
        let view = |second| ClusterView {
            members: vec![source.clone(), member(1, None, ServerStatus::Recloning), second],
            ..ClusterView::default()
        };
        assert!(!is_cloned(&view(member(2, None, ServerStatus::Stopped))));
        assert!(is_cloned(&view(member(2, Some("0-1-7"), ServerStatus::Running))));
        assert!(is_cloned(&view(member(2, None, ServerStatus::Starting))), "a restarting member still has data");
    }
}
