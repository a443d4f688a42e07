//! Tests the cluster's serving status. "Serving" means that a write would succeed.

use regent_core::message::{Role, ServerStatus};
use regent_core::serving::{Serving, WriteBlocker};
use regent_core::state::{Phase, SyncMode};
use regent_core::view::{ClusterView, MemberView, SyncView};

use super::support::{A, B, C, clock_at, promoted_primary};

/// Applies `change` to a healthy cluster, and returns the reason code for not serving. Empty if it still serves.
fn outage_reason(change: impl FnOnce(&mut ClusterView)) -> String {
    let member = |id, role| MemberView { id, role, server: ServerStatus::Running, writable: id == A, ..MemberView::default() };
    let mut view = ClusterView {
        primary: Some(A),
        phase: Some(Phase::Serving),
        leader: Some(B),
        sync: SyncView { required_acks: 1, members: vec![B, C], ..SyncView::default() },
        members: vec![member(A, Role::Primary), member(B, Role::Replica), member(C, Role::Replica)],
        ..ClusterView::default()
    };
    change(&mut view);
    let serving = Serving::of(&view);
    assert_eq!((serving.reason.is_empty(), serving.remedy.is_empty()), (serving.ok, serving.ok));
    serving.reason
}

#[test]
fn raft_election_or_loss_of_a_redundant_replica_is_not_an_outage() {
    assert_eq!(outage_reason(|view| view.leader = None), "");
    assert_eq!(outage_reason(|view| view.members[1].server = ServerStatus::Stopped), "");
    assert_eq!(outage_reason(|view| (view.sync.mode, view.sync.attached) = (SyncMode::Degraded, Some(0))), "");
}

#[test]
fn cluster_is_not_serving_if_the_primary_reports_that_it_cannot_write() {
    for (obstacle, expected) in [
        (WriteBlocker::NoLease, "LeaseExpired"),
        (WriteBlocker::CommitsWait, "CommitsWaiting"),
        (WriteBlocker::WriteProbe, "ProbeFailing"),
        (WriteBlocker::Demoting, "NoPrimary"),
        (WriteBlocker::ReadOnly, "NoPrimary"),
        (WriteBlocker::Other, "NoPrimary"),
    ] {
        assert_eq!(outage_reason(|view| view.members[0].write_obstacle = Some(obstacle)), expected);
        assert_eq!(outage_reason(|view| (view.leader, view.members[0].write_obstacle) = (None, Some(obstacle))), "QuorumLost");
    }
    assert_eq!(promoted_primary().member.report(clock_at(600_000)).write_obstacle, Some(WriteBlocker::NoLease));
}

#[test]
fn serving_status_is_derived_from_the_views_of_older_agents() {
    let with_message = |message: &str| outage_reason(|view| message.clone_into(&mut view.members[0].why_not));
    assert_eq!(with_message("silent for 9000 ms"), "MemberUnreachable");
    assert_eq!(with_message("write probe: timeout"), "ProbeFailing");
    assert_eq!(with_message("write probe: no space [DiskFull]"), "DiskFull");
    assert_eq!(with_message("the archive fails [WalArchiveFailing]"), "");
    assert_eq!(outage_reason(|view| (view.leader, view.members[0].writable) = (None, false)), "QuorumLost");
    assert_eq!(outage_reason(|view| view.sync.attached = Some(0)), "CommitsWaiting");
    assert_eq!(
        outage_reason(|view| view.members[1..].iter_mut().for_each(|one| one.server = ServerStatus::Stopped)),
        "CommitsWaiting"
    );
    assert_eq!(outage_reason(|view| *view = ClusterView::default()), "NoPrimary");
}
