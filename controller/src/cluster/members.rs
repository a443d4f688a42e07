//! The agents' view of the cluster, and the role labels and scale-down removals derived from it.

use std::collections::BTreeMap;

pub use crate::compat::cluster_members::*;
use regent_core::Reason;
use regent_core::health::{Answer, Health};
use regent_core::message::{self, ServerStatus};
use regent_core::serving::Serving;
use regent_core::state::{HistoryEntry, Outcome};
use regent_core::view::{ClusterView, VolumeView};
use serde::Deserialize;

/// The fields of an agent's `GET /cluster` reply that the controller uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct View {
    /// The Raft leader.
    #[serde(default)]
    pub leader: Option<u64>,
    /// The member selected as primary.
    #[serde(default)]
    pub primary: Option<u64>,
    /// The generation of the cluster's data. It changes with each restore.
    #[serde(default)]
    pub life: u64,
    /// The member that retains the pre-restore data.
    #[serde(default)]
    pub kept_by: Option<u64>,
    #[serde(default)]
    pub members: Vec<Member>,
    /// Whether a write would succeed; `None` if the reply was too incomplete to tell.
    #[serde(default)]
    pub serving: Option<Serving>,
    /// The completed promotions and the aborted switchovers, oldest first.
    #[serde(default, deserialize_with = "primary_changes")]
    pub history: Vec<PrimaryChange>,
}

/// An entry of the failover history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct PrimaryChange {
    /// The member that was promoted, or stayed primary.
    pub(crate) member: u64,
    /// The primary that served before. It equals `member` after a switchover that was aborted or rolled back.
    pub(crate) former: Option<u64>,
    pub(crate) at_ms: u64,
}

fn primary_changes<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<PrimaryChange>, D::Error> {
    let history = Vec::<HistoryEntry>::deserialize(deserializer)?;
    let change = |entry: &HistoryEntry| PrimaryChange {
        member: entry.member.0,
        former: entry.served_before(&history).map(|former| former.0),
        at_ms: entry.at_ms,
    };
    Ok(history.iter().filter(|entry| matches!(entry.outcome, Outcome::Served | Outcome::GivenUp)).map(change).collect())
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Member {
    pub id: u64,
    /// The name of its pod.
    pub name: String,
    /// The version as the server prints it; empty if unknown.
    #[serde(default)]
    pub version: String,
    /// `streaming` for a replica that has all data.
    #[serde(default)]
    pub state: String,
    /// The state of its server; `witness` if it has none.
    #[serde(default)]
    pub server: String,
    /// Membership state: empty for a voter, else `joining`, `learner` or `leaving`.
    #[serde(default)]
    pub standing: String,
    /// Why the member is unhealthy; empty if it is healthy.
    #[serde(default)]
    pub why_not: String,
    /// Whether the member was primary a moment ago and still closes client sessions.
    #[serde(default)]
    pub draining: bool,
    /// Replication apply lag; `None` if unknown.
    #[serde(default)]
    pub lag_ms: Option<u64>,
    /// `pod.service.namespace.svc:port`.
    #[serde(default)]
    pub peer_address: String,
    /// Its data volume; only its own agent knows it.
    #[serde(default)]
    pub volume: Option<VolumeView>,
}

/// The state of a replica whose agent is unreachable.
const UNREACHABLE: &str = "silent";
/// The state of a primary whose agent is unreachable, and whose server ran at its last report.
const SILENT_PRIMARY: &str = "silent primary";
/// The state of a primary whose server runs.
const RUNNING: &str = "running";
/// The state of a replica that has all data.
const STREAMING: &str = "streaming";
/// The state of a replica that clients may read from, although it may lack data.
const READABLE: &str = "readable";
/// The state of a running replica that has neither property.
const STALE: &str = "stale";

/// The value of a pod's role label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The primary Service points to it.
    Primary,
    /// It streams from the primary.
    Replica,
    /// It only votes.
    Witness,
    Unknown,
}

/// The next member removal of a scale-down.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "there is one value per reconcile")]
pub enum Removal {
    /// No member must be removed.
    Nobody,
    /// Remove this member now, and any others later.
    Now(Member),
    /// A removal is pending, for this reason.
    Later(&'static str),
}

impl Role {
    /// The label's value.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::Witness => "witness",
            Self::Unknown => "unknown",
        }
    }
}

impl Member {
    pub(crate) fn is_witness(&self) -> bool {
        self.server == "witness"
    }

    /// Whether it is a replica that streams from the primary, and applies what it receives.
    pub(crate) fn is_current_replica(&self) -> bool {
        self.state == STREAMING
    }

    pub(crate) fn problems(&self) -> regent_core::Reasons {
        regent_core::Reasons::parse(&self.why_not)
    }

    /// Whether it is a voter and reachable.
    pub(crate) fn is_reachable_voter(&self) -> bool {
        self.standing.is_empty() && !self.problems().has(Reason::MemberUnreachable)
    }

    /// The ordinal of its pod in the StatefulSet `set`.
    fn ordinal(&self, set: &str) -> Option<i32> {
        self.name.strip_prefix(set)?.strip_prefix('-')?.parse().ok()
    }
}

impl View {
    /// Reads a `GET /cluster` reply. A member's state comes from its [`Health`], because an older agent calls every running
    /// replica `streaming`.
    pub(crate) fn from_reply(reply: &serde_json::Value) -> serde_json::Result<Self> {
        let mut view = Self::deserialize(reply)?;
        let Ok(cluster) = ClusterView::deserialize(reply) else { return Ok(view.mark_unreachable()) };
        for (member, reported) in view.members.iter_mut().zip(&cluster.members) {
            let state = match Health::of(reported, &cluster) {
                _ if reported.server != ServerStatus::Running || reported.id.is_source() => continue,
                health if reported.role != message::Role::Replica && health.reachable.is_yes() => continue,
                _ if reported.role != message::Role::Replica => SILENT_PRIMARY,
                health if !health.reachable.is_yes() => UNREACHABLE,
                health if health.is_stale() => STALE,
                // Commits have one copy until it is back in the sync set, so no other pod may be stopped yet.
                health if health.has_all_data.is_yes() && health.promotable != Answer::No(Reason::NotInSyncSet) => STREAMING,
                health if health.readable.known() != Some(false) => READABLE,
                _ => STALE,
            };
            state.clone_into(&mut member.state);
        }
        Ok(view)
    }

    /// Replaces the stale `streaming` state of unreachable replicas. Agents keep reporting a member's last known state.
    #[must_use]
    pub fn mark_unreachable(mut self) -> Self {
        let is_stale = |member: &&mut Member| member.is_current_replica() && member.problems().has(Reason::MemberUnreachable);
        for member in self.members.iter_mut().filter(is_stale) {
            UNREACHABLE.clone_into(&mut member.state);
        }
        self
    }

    /// Merges the views of several pods. It prefers the Raft leader's, then one that knows a leader. Each member's volume comes
    /// from its own agent.
    #[must_use]
    pub fn merge(replies: Vec<(String, Self)>) -> Option<Self> {
        let own_member = |(pod, view): &(String, Self)| view.members.iter().find(|member| member.name == *pod).cloned();
        let volumes: BTreeMap<String, Option<VolumeView>> =
            replies.iter().filter_map(own_member).map(|member| (member.name, member.volume)).collect();
        let rank = |(pod, view): &(String, Self)| {
            let leader = view.members.iter().find(|member| Some(member.id) == view.leader);
            // Prefer a view that reports no write outage: during a Raft election, only the primary's agent knows that writes
            // still succeed.
            (leader.is_some_and(|leader| leader.name == *pod), view.not_serving().is_none(), view.leader.is_some())
        };
        let (_, mut best) = replies.into_iter().max_by_key(rank)?;
        for member in &mut best.members {
            member.volume = volumes.get(&member.name).copied().flatten();
        }
        Some(best)
    }

    /// Why a write would fail.
    pub(crate) fn not_serving(&self) -> Option<&Serving> {
        self.serving.as_ref().filter(|serving| !serving.ok)
    }

    /// Whether the member in this pod is the primary.
    #[must_use]
    pub fn is_primary(&self, pod: &str) -> bool {
        self.primary().is_some_and(|member| member.name == pod)
    }

    /// Like [`Self::is_primary`], but also checks the namespace: a reused IP may lead to another cluster with the same pod names.
    #[must_use]
    pub fn is_primary_of(&self, namespace: &str, pod: &str) -> bool {
        self.is_primary(pod) && self.primary().is_some_and(|member| member.peer_address.split('.').nth(2) == Some(namespace))
    }

    /// The newest witness. A witness that lost its volume is listed twice until its new member ID has replaced the old one.
    pub(crate) fn witness(&self) -> Option<&Member> {
        self.members.iter().filter(|member| member.is_witness()).max_by_key(|member| member.id)
    }

    /// Whether the cluster tolerates a failure without its witness. `desired` is the StatefulSet's replica count.
    pub(crate) fn can_drop_witness(&self, desired: i32) -> bool {
        desired >= 3 && self.copies().filter(|member| member.is_reachable_voter()).count() >= 3
    }

    /// The members that are known to have all data.
    pub(crate) fn copies(&self) -> impl Iterator<Item = &Member> {
        let primary = self.running_primary().filter(|primary| primary.state == RUNNING);
        self.members.iter().filter(|member| member.is_current_replica()).chain(primary)
    }

    /// The primary, unless its server is known not to run. It may take writes while its agent is silent.
    pub(crate) fn running_primary(&self) -> Option<&Member> {
        self.primary().filter(|primary| [RUNNING, SILENT_PRIMARY].contains(&&*primary.state) && !self.is_standby())
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.primary.is_some_and(|id| regent_core::MemberId(id).is_source())
    }

    /// The other site's primary, if this cluster is its standby. A new Raft leader does not list it at first.
    pub(crate) fn source(&self) -> Option<&Member> {
        self.primary().filter(|_| self.is_standby())
    }

    fn primary(&self) -> Option<&Member> {
        self.members.iter().find(|member| Some(member.id) == self.primary)
    }

    /// Whether the pod belongs in the replica Service.
    pub(crate) fn is_readable_replica(&self, pod: &str) -> bool {
        self.members
            .iter()
            .any(|member| member.name == pod && [STREAMING, READABLE].contains(&&*member.state) && !member.draining)
    }

    /// The roles of `pods` (name and UID). `target` is the UID that the primary Service points to. Without a view, no pod is
    /// labelled a replica: a failed read is better than an unnoticed read from a server that left its cluster.
    #[must_use]
    pub fn roles<'p>(view: Option<&Self>, target: Option<&str>, pods: &[(&'p str, &str)]) -> BTreeMap<&'p str, Role> {
        let role = |name: &str, uid: &str| match target {
            Some(target) if target == uid => Role::Primary,
            _ if view.is_some_and(|view| view.is_readable_replica(name)) => Role::Replica,
            _ if view.and_then(Self::witness).is_some_and(|witness| witness.name == name) => Role::Witness,
            _ => Role::Unknown,
        };
        pods.iter().map(|(name, uid)| (*name, role(name, uid))).collect()
    }

    /// How many pods of the StatefulSet `set` a node drain may evict now: none while any member lacks a copy of the data.
    /// Readiness is not enough: a pod is ready long before it has a copy, and nodes may be replaced one by one with their disks.
    #[must_use]
    pub fn evictable(&self, set: &str, first: i32, replicas: i32) -> i32 {
        let ordinals = first..first.saturating_add(replicas);
        let in_range = |member: &&Member| member.ordinal(set).is_some_and(|ordinal| ordinals.contains(&ordinal));
        let copies = self.copies().filter(in_range).count();
        let is_intact =
            i32::try_from(copies).is_ok_and(|copies| copies >= replicas) && self.witness().is_none_or(Member::is_reachable_voter);
        i32::from(replicas < 2 || is_intact)
    }

    /// The next member to remove if the StatefulSet `set` has `replicas` pods from ordinal `first`. The highest ordinal goes
    /// first. A StatefulSet scaled to 0 is only stopped, and keeps its members.
    #[must_use]
    pub fn next_removal(&self, set: &str, first: i32, replicas: i32) -> Removal {
        if replicas <= 0 {
            return Removal::Nobody;
        }
        let ordinals = first..first.saturating_add(replicas);
        let is_surplus = |member: &&Member| member.ordinal(set).is_some_and(|ordinal| !ordinals.contains(&ordinal));
        let Some(member) = self.members.iter().filter(is_surplus).max_by_key(|member| member.ordinal(set)) else {
            return Removal::Nobody;
        };
        match (self.leader, self.primary) {
            (None, _) => Removal::Later("the agents have no Raft leader"),
            (_, Some(primary)) if primary == member.id => {
                Removal::Later("it is the primary: it switches over when its pod is stopped")
            }
            _ => Removal::Now(member.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use regent_core::view::MemberView;

    use super::*;

    #[test]
    fn disconnected_replica_is_no_copy_and_leaves_the_read_service_once_it_misses_writes() {
        let view_with = |why_not: String| {
            let member = |id, role| MemberView {
                id: regent_core::MemberId(id),
                name: format!("shop-{id}"),
                role,
                server: ServerStatus::Running,
                lag: Some(7),
                ..MemberView::default()
            };
            let probes = [regent_core::health::receiver_probe(None)].into();
            let members =
                vec![member(0, message::Role::Primary), MemberView { why_not, probes, ..member(1, message::Role::Replica) }];
            let mut reply = serde_json::json!(ClusterView { primary: Some(members[0].id), members, ..ClusterView::default() });
            reply["members"][1]["state"] = "streaming".into();
            View::from_reply(&reply).unwrap()
        };
        let (brief, lasting) = (view_with(String::new()), view_with(Reason::ReplicaDisconnected.tag("not connected")));
        assert_eq!([&brief, &lasting].map(|view| view.evictable("shop", 0, 2)), [0, 0]);
        assert_eq!([&brief, &lasting].map(|view| view.is_readable_replica("shop-1")), [true, false]);
    }

    #[test]
    fn primary_is_no_copy_while_its_agent_is_silent_or_its_server_is_down() {
        let verdict = |server, why_not| {
            let member =
                |id: u64| MemberView { id: regent_core::MemberId(id), name: format!("shop-{id}"), ..MemberView::default() };
            let members = vec![
                MemberView { role: message::Role::Primary, server, why_not, ..member(1) },
                MemberView { role: message::Role::Replica, server: ServerStatus::Running, in_sync_set: true, ..member(2) },
            ];
            let mut cluster = ClusterView { primary: Some(members[0].id), members, ..ClusterView::default() };
            cluster.sync.mode = regent_core::state::SyncMode::Sync;
            let mut reply = serde_json::json!(cluster);
            reply["members"][0]["state"] = reply["members"][0]["server"].clone();
            let view = View::from_reply(&reply).unwrap();
            (
                view.copies().map(|copy| copy.id).collect::<Vec<_>>(),
                view.evictable("shop", 1, 2),
                view.running_primary().is_some(),
            )
        };
        assert_eq!(verdict(ServerStatus::Running, String::new()), (vec![2, 1], 1, true));
        assert_eq!(verdict(ServerStatus::Running, Reason::MemberUnreachable.tag("no report")), (vec![2], 0, true));
        assert_eq!(verdict(ServerStatus::Stopped, String::new()), (vec![2], 0, false));
    }

    fn view(primary: u64, leader: Option<u64>) -> View {
        let member =
            |id: u64, state: &str| Member { id: id + 10, name: format!("db-{id}"), state: state.to_owned(), ..Member::default() };
        let members = vec![
            member(0, "running"),
            member(1, "streaming"),
            member(2, "streaming"),
            member(3, "stopped"),
            member(10, "streaming"),
        ];
        View { leader, primary: Some(primary), members, life: 0, kept_by: None, history: Vec::new(), serving: None }
    }

    #[test]
    fn primary_role_comes_from_the_endpoint_slice_and_replica_roles_from_the_agents() {
        let pods = [("db-0", "u0"), ("db-1", "u1"), ("db-2", "u2"), ("db-3", "u3")];
        let roles = View::roles(Some(&view(10, Some(10))), Some("u0"), &pods);
        let labels: Vec<&str> = roles.values().map(|role| role.as_str()).collect();
        assert_eq!(labels, ["primary", "replica", "replica", "unknown"]);
        let without_view = View::roles(None, Some("u2"), &pods);
        assert_eq!(without_view["db-2"], Role::Primary);
        assert_eq!(without_view["db-1"], Role::Unknown);
        // A pod of the same name and another uid is another pod.
        let other = View::roles(Some(&view(10, Some(10))), Some("u9"), &pods);
        assert!(!other.values().any(|role| *role == Role::Primary));
    }

    #[test]
    fn highest_ordinal_is_removed_first() {
        let removal_of = |name: &str, id: u64| {
            Removal::Now(Member { id, name: name.to_owned(), state: "streaming".to_owned(), ..Member::default() })
        };
        assert_eq!(view(10, Some(10)).next_removal("db", 0, 3), removal_of("db-10", 20));
        assert_eq!(view(10, Some(10)).next_removal("db", 0, 11), Removal::Nobody);
        assert_eq!(view(10, Some(10)).next_removal("other", 0, 1), Removal::Nobody);
        assert_eq!(view(10, Some(10)).next_removal("db", 5, 5), removal_of("db-10", 20));
        let shifted = view(20, Some(10)).next_removal("db", 1, 10);
        assert!(matches!(&shifted, Removal::Now(member) if member.name == "db-0"), "{shifted:?}");
    }

    #[test]
    fn merged_view_prefers_the_raft_leader_and_takes_disk_usage_from_each_members_agent() {
        let volume = |free_bytes| Some(VolumeView { size_bytes: 100, free_bytes });
        let reply = |pod: usize, leader: Option<u64>| {
            let mut view = view(10, leader);
            view.members[pod].volume = volume(pod as u64);
            (format!("db-{pod}"), view)
        };
        let merged = View::merge(vec![reply(0, None), reply(1, Some(11)), reply(2, Some(11))]).unwrap();
        assert_eq!(merged.leader, Some(11));
        assert_eq!(
            merged.members[..4].iter().map(|member| member.volume).collect::<Vec<_>>(),
            [volume(0), volume(1), volume(2), None]
        );
        assert_eq!(View::merge(Vec::new()), None);
    }

    #[test]
    fn eviction_needs_all_members_joined_and_running_unless_there_is_only_one_pod() {
        assert_eq!(view(10, Some(10)).evictable("db", 0, 3), 1);
        assert_eq!(view(10, Some(10)).evictable("db", 0, 4), 0, "db-3 has stopped");
        assert_eq!(view(10, Some(10)).evictable("db", 1, 3), 0);
        assert_eq!(view(10, Some(10)).evictable("db", 3, 1), 1, "a single pod is always evictable");
        let mut joining = view(10, Some(10));
        joining.members.retain(|member| member.name != "db-2");
        assert_eq!(joining.evictable("db", 0, 3), 0, "the pod has not joined yet");
    }

    #[test]
    fn stopped_cluster_keeps_its_members_and_primary_removal_waits_for_switchover() {
        assert_eq!(view(10, Some(10)).next_removal("db", 0, 0), Removal::Nobody);
        assert!(matches!(view(20, Some(10)).next_removal("db", 0, 3), Removal::Later(_)));
        assert!(matches!(view(10, None).next_removal("db", 0, 3), Removal::Later(_)));
    }

    #[test]
    fn unreachable_replica_does_not_count_as_streaming() {
        let member = |why_not: &str| Member { state: "streaming".to_owned(), why_not: why_not.to_owned(), ..Member::default() };
        let reported = View { members: vec![member(""), member("silent for 9000 ms; ")], ..View::default() };
        let view = reported.mark_unreachable();
        assert_eq!([0, 1].map(|index| view.members[index].state.as_str()), ["streaming", UNREACHABLE]);
    }
}
