//! Reports the external primary's status to the coordinator, and repairs what keeps members from replicating.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use regent_core::line::Kin;
use regent_core::message::{Report, Role, ServerStatus};
use regent_core::state::{Command, Phase};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{ClusterState, EngineKind, MemberId, standby};
use regent_engine::Finding;
use regent_node::external::site::Site;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::permit::EpochPermit;
use super::{LOOK, PROPOSE, SourceSetup, Standby};

/// Where anything listens, a connection is there within this.
const LISTENS: Duration = Duration::from_secs(1);
/// What kept the members out is asked for again after this.
const EXAMINE_AGAIN: Duration = Duration::from_secs(5);

/// The accounts by which members copy may never have been made there, and cannot be while it is closed.
const TOO_EARLY: &str = "it was fenced before a member had cloned it: unfence it until all members replicate";

/// Whether a member has a copy, as far as the leader has heard. One whose server starts has.
fn is_followed(view: &ClusterView) -> bool {
    let has_data = |member: &MemberView| member.position.is_some() || member.server == ServerStatus::Starting;
    view.members.iter().any(|member| !member.id.is_outside() && has_data(member))
}

/// A number that members of both sites have. MariaDB's receiver drops what bears its own, and its position passes over that.
fn shared_id(state: &ClusterState, there: &ClusterView) -> Option<MemberId> {
    let is_there = |id: MemberId| there.members.iter().any(|other| other.id == id && other.role != Role::Witness);
    let mut ours = state.databases().map(|(id, _)| id).filter(|_| there.engine == Some(EngineKind::Mariadb));
    ours.find(|id| is_there(*id))
}

// === impl Standby ===

impl Standby {
    /// One look, and what follows from it.
    pub(super) async fn report(&self, state: &ClusterState, turn: &mut SourceSetup) -> Report {
        let mut report =
            Report { role: Role::Primary, epoch: state.epoch, wall_ms: regent_node::clock::wall_ms(), ..Report::default() };
        if let Some((_, site)) = self.known() {
            match site.look().await {
                Ok(view) => {
                    // What it has given this cluster may still be wanted.
                    let given = standby::unconfirmed_hand_over(state).is_some();
                    let closed = standby::stopped_for(&view, &self.cluster_id()).is_some();
                    self.keep_open(state, closed && !given).await;
                    let serves = Site::serving(&view).is_some();
                    if given && serves && site.is_sure() {
                        self.settle(state.epoch).await;
                    }
                    if !serves {
                        report.server = ServerStatus::Unhealthy;
                        report.trouble = format!("the other site has no writable primary: {}", view.status);
                        return report;
                    }
                    if let Some(id) = shared_id(state, &view) {
                        report.server = ServerStatus::Unhealthy;
                        report.trouble = format!(
                            "both sites have a member {id}, so the local one misses the other's writes: bootstrap this site \
                             again with ids from 101"
                        );
                        return report;
                    }
                }
                Err(error) => {
                    report.server = if site.listens().await { ServerStatus::Unhealthy } else { ServerStatus::Stopped };
                    report.trouble = error.to_string();
                    return report;
                }
            }
        }
        let looked = match self.outside() {
            Ok(outside) => outside.look(LOOK).await,
            Err(error) => Err(error),
        };
        let look = match looked {
            Ok(look) => look,
            Err(error) => {
                // It may be verified by something else by now.
                self.forget();
                // Only what is gone may be given up for lost. The agents of another site have just said that it serves.
                let is_there = self.known().is_some() || self.listens().await;
                report.server = if is_there { ServerStatus::Unhealthy } else { ServerStatus::Stopped };
                report.trouble = error.to_string();
                return report;
            }
        };
        if self.known().is_none() {
            self.keep_open(state, look.closed).await;
        }
        // While it is closed, by whomever, it would be refused for that, and it was examined before.
        let by_people = !look.closed && !look.writable && look.trouble.is_empty();
        let is_shut = look.closed || by_people;
        if !is_shut && let Err(trouble) = self.let_members_in(state, turn).await {
            report.server = ServerStatus::Unhealthy;
            report.trouble = trouble;
            return report;
        }
        report.server = if look.trouble.is_empty() { ServerStatus::Running } else { ServerStatus::Unhealthy };
        // It can be followed, and people have to close it before a take-over.
        report.trouble = if look.trouble.is_empty() { look.to_do } else { look.trouble };
        if by_people && !is_followed(&self.shared.snapshot.read().unwrap_or_else(PoisonError::into_inner).1) {
            TOO_EARLY.clone_into(&mut report.trouble);
        }
        report.position = Some(look.position);
        (report.system_id, report.version) = (look.system_id, look.version);
        report
    }

    /// Whether anything is there, be it well or not.
    async fn listens(&self) -> bool {
        let connected = timeout(LISTENS, TcpStream::connect(self.address())).await;
        connected.is_ok_and(|connected| connected.is_ok())
    }

    /// Nothing is made there before everything was asked.
    async fn let_members_in(&self, state: &ClusterState, turn: &mut SourceSetup) -> Result<(), String> {
        let members: BTreeSet<MemberId> = state.databases().map(|(id, _)| id).collect();
        let now = self.known().and_then(|(known, _)| known.line_there(state));
        if turn.into.as_ref().zip(now.as_ref()).is_some_and(|(into, now)| into.kin(now) != Kin::Near) {
            turn.admitted.clear();
        }
        if now.is_some() {
            turn.into = now;
        }
        if turn.admitted == members {
            return Ok(());
        }
        if let Some((at, why)) = turn.refused.as_ref().filter(|(at, _)| at.elapsed() < EXAMINE_AGAIN) {
            tracing::trace!(?at, "Cannot query the source server; retrying shortly");
            return Err(why.clone());
        }
        let list: Vec<MemberId> = members.iter().copied().collect();
        let admitted = async {
            let outside = self.outside().map_err(|error| error.to_string())?;
            let examined = outside.examine(&list).await.map_err(|error| error.to_string())?;
            let refusals: Vec<String> =
                examined.findings.iter().filter(|finding| finding.refuses).map(Finding::to_string).collect();
            // Members that have its data already follow another site whatever people have made there since.
            let follows = self.known().is_some_and(|(known, _)| known.line().is_some());
            if follows && !refusals.is_empty() {
                tracing::warn!(refusals = refusals.join(". "), "No member would be able to clone from the other site");
            } else if !refusals.is_empty() {
                return Err(refusals.join(". "));
            }
            outside.admit(&list).await.map_err(|error| error.to_string())
        };
        match admitted.await {
            Ok(()) => {
                tracing::info!(address = self.address(), "Granted the members access to the external primary");
                (turn.admitted, turn.refused) = (members, None);
                Ok(())
            }
            Err(why) => {
                tracing::warn!(address = self.address(), why, "The source server does not accept connections from members");
                turn.refused = Some((Instant::now(), why.clone()));
                Err(why)
            }
        }
    }

    /// A take-over that was given up, or whose leader died before it was agreed on, left it closed.
    async fn keep_open(&self, state: &ClusterState, closed: bool) {
        let Some(primary) = state.primary.as_ref().filter(|primary| !matches!(primary.phase, Phase::Vacated { .. })) else {
            return;
        };
        let Ok(unsettled) = self.changing.try_lock() else { return };
        // Its end may be agreed on yet. The coordinator gives back in a new epoch.
        if *unsettled == self.now(primary.epoch) {
            return;
        }
        // A take-over may have gone on since the look.
        if !self.shared.consensus().state().borrow().state.names(MemberId::OUTSIDE, primary.epoch) {
            return;
        }
        if closed {
            let permit = EpochPermit { shared: &self.shared, epoch: primary.epoch };
            if let Err(error) = self.open(&permit).await {
                tracing::error!(%error, "The external primary is fenced but should accept writes");
                return;
            }
            tracing::warn!(address = self.address(), "The external primary accepts writes again");
        }
        if primary.phase == Phase::Appointed {
            let serving = Command::Serving { member: MemberId::OUTSIDE, epoch: primary.epoch, phases_ms: Default::default() };
            let _seen_in_the_state = self.shared.consensus().propose_local(serving, PROPOSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_outside_is_followed_once_a_member_has_a_copy() {
        let member = |id: u64, position: Option<&str>, server| MemberView {
            id: MemberId(id),
            position: position.map(str::to_owned),
            server,
            ..MemberView::default()
        };
        let outside = member(MemberId::OUTSIDE.0, Some("0-1-7"), ServerStatus::Running);
        let view = |copied| ClusterView {
            members: vec![outside.clone(), member(1, None, ServerStatus::Recloning), copied],
            ..ClusterView::default()
        };
        assert!(!is_followed(&view(member(2, None, ServerStatus::Stopped))));
        assert!(is_followed(&view(member(2, Some("0-1-7"), ServerStatus::Running))));
        assert!(is_followed(&view(member(2, None, ServerStatus::Starting))), "its server restarts");
    }
}
