//! The definition of a healthy cluster.

use regent_core::message::{Role, ServerStatus};
use regent_core::settings::Durability;
use regent_core::state::{Phase, SyncMode};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, MemberId};

use super::Cluster;

/// Returns why the cluster is unhealthy. It is healthy when a primary serves, all other servers replicate from it, and the sync
/// set (the synchronous replicas) is complete.
#[must_use]
pub fn health_problem(view: &ClusterView, cluster: &Cluster) -> Option<String> {
    let expected: Vec<(MemberId, bool)> = cluster.database_members().map(|member| (member.id, member.tags.nosync)).collect();
    view_problem(view, cluster.engine(), cluster.durability(), &expected)
}

/// Like [`health_problem`], for a cluster that is not local. `databases` has each member's ID and `nosync` tag.
#[must_use]
pub(crate) fn view_problem(
    view: &ClusterView,
    engine: EngineKind,
    durability: Durability,
    databases: &[(MemberId, bool)],
) -> Option<String> {
    let Some(primary) = view.primary else { return Some("no primary was selected".into()) };
    if view.phase != Some(Phase::Serving) {
        return Some(format!("{primary} does not serve yet: {:?}", view.phase));
    }
    for (id, _) in databases {
        let Some(member) = view.members.iter().find(|member| member.id == *id) else {
            return Some(format!("{id} is no member"));
        };
        if let Some(reason) = member_problem(member, view, *id == primary) {
            return Some(format!("{id} {reason}"));
        }
    }
    if durability == Durability::Async {
        return None;
    }
    if view.sync.mode != SyncMode::Sync {
        return Some(format!("commits do not wait for replicas: {:?}", view.sync.mode));
    }
    let eligible = databases.iter().filter(|(id, nosync)| *id != primary && !nosync).count();
    // MariaDB waits for only one acknowledgement, so its sync set has at most two members.
    let wanted = if engine == EngineKind::Mariadb { eligible.min(2) } else { eligible };
    (view.sync.members.len() < wanted).then(|| format!("the sync set has {} of {wanted} members", view.sync.members.len()))
}

fn member_problem(member: &MemberView, view: &ClusterView, is_primary: bool) -> Option<String> {
    let role = if is_primary { Role::Primary } else { Role::Replica };
    if member.server != ServerStatus::Running {
        return Some(format!("has no running server: {:?} {}", member.server, member.why_not));
    }
    if member.role != role || member.writable != is_primary {
        return Some(format!("is {:?} (writable: {}) and should be {role:?}", member.role, member.writable));
    }
    if member.epoch != view.epoch {
        return Some(format!("is in {} and not yet in {}", member.epoch, view.epoch));
    }
    if member.draining {
        return Some("is draining".into());
    }
    (!is_primary && member.lag.is_none()).then(|| "reports no lag".into())
}

#[cfg(test)]
mod tests {
    use regent_core::Epoch;
    use regent_core::view::SyncView;

    use super::*;

    fn member(id: u64, role: Role) -> MemberView {
        serde_json::from_value(serde_json::json!({
            "id": id, "name": format!("m{id}"), "role": role, "server": ServerStatus::Running, "epoch": 4,
            "position": null, "position_amount": null, "lag": 0, "lag_ms": null, "lease_ms": null,
            "writable": role == Role::Primary, "in_sync_set": role == Role::Replica, "leader": false,
            "age_ms": null, "why_not": "", "reclone_progress": null, "rejoin": "", "database_address": "",
            "api_address": "", "probes": {},
        }))
        .expect("parse the member status")
    }

    fn view() -> ClusterView {
        ClusterView {
            next_id: MemberId(4),
            name: "demo".into(),
            engine: Some(EngineKind::Mysql),
            cluster_id: String::new(),
            generation: 1,
            life: 0,
            kept_by: None,
            epoch: Epoch(4),
            primary: Some(MemberId(1)),
            phase: Some(Phase::Serving),
            leader: Some(MemberId(2)),
            paused: false,
            stopped: false,
            sync: SyncView { members: vec![MemberId(2), MemberId(3)], ..SyncView::default() },
            members: vec![member(1, Role::Primary), member(2, Role::Replica), member(3, Role::Replica)],
            status: String::new(),
            switchover: None,
            handed_over: None,
            history: Vec::new(),
        }
    }

    const DATABASES: [(MemberId, bool); 3] = [(MemberId(1), false), (MemberId(2), false), (MemberId(3), false)];

    #[test]
    fn healthy_cluster_has_no_problem() {
        assert_eq!(view_problem(&view(), EngineKind::Mysql, Durability::Sync, &DATABASES), None);
    }

    #[test]
    fn a_replica_of_an_older_epoch_is_not_healthy() {
        let mut view = view();
        view.members[2].epoch = Epoch(3);
        let reason = view_problem(&view, EngineKind::Mysql, Durability::Sync, &DATABASES).expect("reason");
        assert!(reason.starts_with("m3 is in e3"), "{reason}");
    }

    #[test]
    fn incomplete_sync_set_is_unhealthy_unless_async() {
        let mut view = view();
        view.sync.members.pop();
        assert!(view_problem(&view, EngineKind::Mysql, Durability::Sync, &DATABASES).is_some());
        assert_eq!(view_problem(&view, EngineKind::Mysql, Durability::Async, &DATABASES), None);
    }
}
