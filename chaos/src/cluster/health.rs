//! When a cluster is whole.

use regent_core::message::{Role, ServerStatus};
use regent_core::settings::Durability;
use regent_core::state::{Phase, SyncMode};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, MemberId};

use super::Cluster;

/// What keeps the cluster from being whole: a primary serves, every other database follows it, and all that belong to the
/// sync set are in it. `None` when nothing is missing.
#[must_use]
pub fn missing_for_health(view: &ClusterView, cluster: &Cluster) -> Option<String> {
    let expected: Vec<(MemberId, bool)> = cluster.databases().map(|member| (member.id, member.tags.nosync)).collect();
    missing(view, cluster.engine(), cluster.durability(), &expected)
}

/// The same for members that are not of a cluster on this machine: their ids, and whether they are kept out of the sync set.
#[must_use]
pub(crate) fn missing(
    view: &ClusterView,
    engine: EngineKind,
    durability: Durability,
    databases: &[(MemberId, bool)],
) -> Option<String> {
    let Some(primary) = view.primary else { return Some("nobody was appointed".into()) };
    if view.phase != Some(Phase::Serving) {
        return Some(format!("{primary} does not serve yet: {:?}", view.phase));
    }
    for (id, _) in databases {
        let Some(member) = view.members.iter().find(|member| member.id == *id) else {
            return Some(format!("{id} is no member"));
        };
        if let Some(reason) = not_in_its_place(member, view, *id == primary) {
            return Some(format!("{id} {reason}"));
        }
    }
    if durability == Durability::Async {
        return None;
    }
    if view.sync.mode != SyncMode::Sync {
        return Some(format!("commits do not wait for replicas: {:?}", view.sync.mode));
    }
    let able = databases.iter().filter(|(id, nosync)| *id != primary && !nosync).count();
    // MariaDB's servers wait for one acknowledgement, so its set has at most two members.
    let wanted = if engine == EngineKind::Mariadb { able.min(2) } else { able };
    (view.sync.members.len() < wanted).then(|| format!("the sync set has {} of {wanted} members", view.sync.members.len()))
}

fn not_in_its_place(member: &MemberView, view: &ClusterView, primary: bool) -> Option<String> {
    let role = if primary { Role::Primary } else { Role::Replica };
    if member.server != ServerStatus::Running {
        return Some(format!("has no running server: {:?} {}", member.server, member.why_not));
    }
    if member.role != role || member.writable != primary {
        return Some(format!("is {:?} (writable: {}) and should be {role:?}", member.role, member.writable));
    }
    if member.epoch != view.epoch {
        return Some(format!("is in {} and not yet in {}", member.epoch, view.epoch));
    }
    if member.draining {
        return Some("is draining".into());
    }
    (!primary && member.lag.is_none()).then(|| "does not say how far it is behind".into())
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
        .expect("a member as agents send it")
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
    fn a_whole_cluster_lacks_nothing() {
        assert_eq!(missing(&view(), EngineKind::Mysql, Durability::Sync, &DATABASES), None);
    }

    #[test]
    fn a_replica_of_an_older_epoch_is_not_healthy() {
        let mut view = view();
        view.members[2].epoch = Epoch(3);
        let reason = missing(&view, EngineKind::Mysql, Durability::Sync, &DATABASES).expect("reason");
        assert!(reason.starts_with("m3 is in e3"), "{reason}");
    }

    #[test]
    fn a_member_outside_the_sync_set_counts_only_where_commits_wait() {
        let mut view = view();
        view.sync.members.pop();
        assert!(missing(&view, EngineKind::Mysql, Durability::Sync, &DATABASES).is_some());
        assert_eq!(missing(&view, EngineKind::Mysql, Durability::Async, &DATABASES), None);
    }
}
