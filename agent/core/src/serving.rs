//! Decides whether a write would succeed now, for `regentctl`, the API, the metrics, the console and the controller.
//!
//! The committed promotion phase and the member's role are not enough, because neither changes when the quorum or the lease is
//! lost.

use serde::{Deserialize, Serialize};

use crate::message::ServerStatus;
use crate::state::{Phase, SyncMode};
use crate::view::{ClusterView, MemberView};
use crate::{MemberId, Reason, Reasons};

/// Whether a write would succeed. If so, the string fields are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Serving {
    /// Whether a write would succeed.
    pub ok: bool,
    /// The code of a [`Reason`]. It is text, because a newer agent may know more codes.
    pub reason: String,
    /// Why a write would fail.
    pub message: String,
    /// The operator's next step.
    pub remedy: String,
}

/// Why a primary cannot take a write, according to its own agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WriteBlocker {
    /// It has no unexpired lease of the newest epoch.
    NoLease,
    /// A planned demotion is running.
    Demoting,
    /// The server says that it is read-only.
    ReadOnly,
    /// Too few replicas acknowledge.
    CommitsWait,
    /// The last test write failed.
    WriteProbe,
    /// A cause that only a newer agent knows.
    #[serde(other)]
    Other,
}

/// These explain an outage better than the state of the former primary.
const PROMOTION_BLOCKERS: [Reason; 4] =
    [Reason::FencingFailed, Reason::TakeoverUnsafe, Reason::SiteSuperseded, Reason::SiteSplitBrain];

/// A standby never promotes a member by itself.
const SOURCE_REMEDY: &str = "Check the source server or the other site, and the link to it. If it is lost for good, run \
    `regentctl cutover --lost`. If only the link is down, that causes a split brain.";

type CheckResult = Result<(), (Reason, String)>;

impl Serving {
    /// Evaluates one agent's view, which may come from an older release.
    #[must_use]
    pub fn of(view: &ClusterView) -> Self {
        let (reason, message) = match check_cluster(view) {
            // Writes succeed even without a Raft leader, because a lease outlasts an election.
            Ok(()) => return Self { ok: true, ..Self::default() },
            Err(_) if let Some(reason) = view.problems().find(&PROMOTION_BLOCKERS) => (reason, view.status.clone()),
            Err(_) if view.leader.is_none() && view.primary.is_some() => {
                (Reason::QuorumLost, "quorum is lost: no majority of the agents is connected".to_owned())
            }
            Err(cause) => cause,
        };
        let is_source_down = view.leader.is_some() && view.primary.is_some_and(MemberId::is_source) && !view.stopped;
        let remedy = if is_source_down { SOURCE_REMEDY } else { reason.explanation().1 };
        Self { ok: false, reason: reason.code().to_owned(), message, remedy: remedy.to_owned() }
    }

    /// The reason, if there is one and this release knows it.
    #[must_use]
    pub fn cause(&self) -> Option<Reason> {
        Reason::from_code(&self.reason)
    }
}

/// The coordinator's status while it has nothing to do.
pub(crate) fn serves(primary: MemberId) -> String {
    format!("{primary} serves")
}

/// Corrects the coordinator's status, which says that the primary serves even while its commits block.
pub fn correct_status(view: &mut ClusterView) {
    let Some(rest) = view.primary.and_then(|primary| view.status.strip_prefix(&serves(primary))) else { return };
    let serving = Serving::of(view);
    if !serving.ok && serving.message != view.status {
        view.status = serving.message + rest.find("; ").map_or("", |next| &rest[next..]);
    }
}

fn check_cluster(view: &ClusterView) -> CheckResult {
    if view.stopped {
        return Err((Reason::ClusterStopped, "the cluster is stopped".to_owned()));
    }
    let selected = view.primary.filter(|_| view.phase == Some(Phase::Serving));
    let Some(primary) = view.members.iter().find(|member| Some(member.id) == selected) else {
        return Err((Reason::NoPrimary, view.status.clone()));
    };
    if !outlives_its_agent(primary) {
        check_primary(primary, primary.problems())?;
    }
    if primary.write_obstacle == Some(WriteBlocker::CommitsWait) || lacks_replicas(view) {
        return Err((Reason::CommitsWaiting, format!("commits on {} wait for replicas", primary.name)));
    }
    Ok(())
}

/// Whether only the primary's agent is silent. Its server takes writes until the lease ends, and only the replicas can show that.
fn outlives_its_agent(primary: &MemberView) -> bool {
    crate::health::has_replicated_writes(primary) && primary.lease_ms > Some(0) && primary.write_obstacle.is_none()
}

fn check_primary(primary: &MemberView, problems: Reasons) -> CheckResult {
    let fail = |reason, problem: &str| Err((reason, format!("the primary {} {problem}", primary.name)));
    if primary.id.is_source() && primary.server == ServerStatus::Stopped {
        return fail(Reason::NoPrimary, "is unreachable, but may still accept writes");
    }
    let never_reported = primary.server == ServerStatus::Unknown && primary.age_ms.is_none();
    if never_reported || problems.has(Reason::MemberUnreachable) {
        return fail(Reason::MemberUnreachable, "does not report its status");
    }
    match primary.write_obstacle {
        Some(WriteBlocker::NoLease) => fail(Reason::LeaseExpired, "has no valid lease"),
        Some(WriteBlocker::Demoting) => fail(Reason::NoPrimary, "is stepping down"),
        _ if let Some(reason) = failing_probe(primary, problems) => {
            fail(reason, format!("fails a health probe: {}", primary.why_not).trim_end_matches([':', ' ']))
        }
        None | Some(WriteBlocker::CommitsWait) if primary.writable && primary.server == ServerStatus::Running => Ok(()),
        _ => fail(Reason::NoPrimary, "is not writable"),
    }
}

fn failing_probe(primary: &MemberView, problems: Reasons) -> Option<Reason> {
    let write_fails = primary.write_obstacle == Some(WriteBlocker::WriteProbe)
        || crate::compat::reports_failed_write(&primary.why_not)
        || problems.has(Reason::ServerLocked);
    let causes = [Reason::DiskFull, Reason::DiskFailed, Reason::ServerLocked, Reason::XidWraparound];
    let cause = problems.find(&causes).unwrap_or(Reason::ProbeFailing);
    (write_fails || primary.server == ServerStatus::Unhealthy).then_some(cause)
}

/// Whether too few replicas can acknowledge commits. Only the primary's agent reports how many are connected. In other agents'
/// views, assume that every replica not known to be down is streaming.
fn lacks_replicas(view: &ClusterView) -> bool {
    let is_down = |member: &&MemberView| {
        matches!(member.server, ServerStatus::Stopped | ServerStatus::Recloning) && view.sync.members.contains(&member.id)
    };
    let at_most = view.sync.members.len().saturating_sub(view.members.iter().filter(is_down).count()) as u64;
    view.sync.mode == SyncMode::Sync && view.sync.attached.unwrap_or(at_most) < u64::from(view.sync.required_acks)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn primary_without_its_agent_serves_while_it_has_a_lease_and_replicas_receive_writes() {
        let serves = |lease_ms, last_write_ms| {
            let why_not = Reason::MemberUnreachable.tag("no report");
            let probes = crate::health::replicated_probe(Some(Duration::from_millis(last_write_ms))).into_iter().collect();
            let primary = MemberView { id: MemberId(1), why_not, lease_ms: Some(lease_ms), probes, ..MemberView::default() };
            let heartbeat = crate::message::Receiver { connected: true, silent_ms: 100, receives: false };
            let replica = MemberView {
                age_ms: Some(0),
                probes: [crate::health::receiver_probe(Some(heartbeat))].into(),
                ..MemberView::default()
            };
            let (members, phase) = (vec![primary, replica], Some(Phase::Serving));
            Serving::of(&ClusterView { primary: Some(MemberId(1)), phase, members, ..ClusterView::default() }).ok
        };
        assert_eq!([serves(5000, 100), serves(0, 100), serves(5000, 4000)], [true, false, false]);
    }

    #[test]
    fn unreachable_source_is_not_said_to_refuse_writes() {
        let source =
            MemberView { id: MemberId::SOURCE, name: "a1".to_owned(), server: ServerStatus::Stopped, ..MemberView::default() };
        let (primary, leader, phase) = (Some(MemberId::SOURCE), Some(MemberId(1)), Some(Phase::Serving));
        let serving = Serving::of(&ClusterView { primary, leader, phase, members: vec![source], ..ClusterView::default() });
        assert_eq!(serving.message, "the primary a1 is unreachable, but may still accept writes");
    }

    #[test]
    fn unwritable_primary_is_not_said_to_serve() {
        let mut view = ClusterView {
            primary: Some(MemberId(1)),
            leader: Some(MemberId(1)),
            phase: Some(Phase::Serving),
            members: vec![MemberView { id: MemberId(1), name: "db1".to_owned(), age_ms: Some(0), ..MemberView::default() }],
            status: "m1 serves; m2 is joining".to_owned(),
            ..ClusterView::default()
        };
        correct_status(&mut view);
        assert_eq!(view.status, "the primary db1 is not writable; m2 is joining");
    }
}
