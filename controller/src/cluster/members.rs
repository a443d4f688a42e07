//! The agents' view of the cluster, and the role labels and scale-down removals derived from it.

use std::collections::BTreeMap;

use regent_core::Reason;
use regent_core::serving::Serving;
use regent_core::view::VolumeView;
use serde::Deserialize;

/// `GET /cluster` of any agent, as far as it is needed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct View {
    /// The Raft leader.
    #[serde(default)]
    pub leader: Option<u64>,
    /// The appointed member.
    #[serde(default)]
    pub primary: Option<u64>,
    /// Another number each time a backup has taken the place of the data.
    #[serde(default)]
    pub life: u64,
    /// Who keeps the data of the time before that.
    #[serde(default)]
    pub kept_by: Option<u64>,
    /// All members.
    #[serde(default)]
    pub members: Vec<Member>,
    /// Whether a write would succeed; `None` if the reply was too incomplete to tell.
    #[serde(default)]
    pub serving: Option<Serving>,
    /// The changes of primary and the aborted switchovers, oldest first.
    #[serde(default)]
    pub history: Vec<PrimaryChange>,
}

/// An entry of the failover history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct PrimaryChange {
    pub(crate) member: u64,
    pub(crate) former: Option<u64>,
    pub(crate) at_ms: u64,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// The name of its pod.
    pub name: String,
    /// Version of its server, as that prints it; empty where it is not known.
    #[serde(default)]
    pub version: String,
    /// `streaming` for a replica that receives.
    #[serde(default)]
    pub state: String,
    /// The state of its server; `witness` if it has none.
    #[serde(default)]
    pub server: String,
    /// Empty for a voter, else `joining`, `learner` or `leaving`.
    #[serde(default)]
    pub standing: String,
    /// Why it is not healthy; empty when all is well.
    #[serde(default)]
    pub why_not: String,
    /// It was primary a moment ago, and keeps no client session yet.
    #[serde(default)]
    pub draining: bool,
    /// Age of what it has applied, ms; `None` where that is not known.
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
const SILENT: &str = "silent";

/// What the label of a pod shall say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The slice names it.
    Primary,
    /// It receives from the primary.
    Replica,
    /// It only votes.
    Witness,
    /// None of these is known.
    Unknown,
}

/// What to do about members whose pods go.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "there is one value per reconcile")]
pub enum Leaving {
    /// Nobody goes.
    Nobody,
    /// This one now; the others later.
    Now(Member),
    /// Somebody goes, not yet; why.
    Later(&'static str),
}

// === impl Role ===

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

// === impl Member ===

impl Member {
    pub(crate) fn is_witness(&self) -> bool {
        self.server == "witness"
    }

    /// Whether it is a voter and reachable.
    pub(crate) fn votes(&self) -> bool {
        self.standing.is_empty() && !Reason::MemberUnreachable.is_in(&self.why_not)
    }

    /// The number of its pod in the StatefulSet `set`.
    fn ordinal(&self, set: &str) -> Option<i32> {
        self.name.strip_prefix(set)?.strip_prefix('-')?.parse().ok()
    }
}

// === impl View ===

impl View {
    /// Without the last words of replicas that nobody hears: agents tell those for as long as one is away.
    #[must_use]
    pub fn as_heard(mut self) -> Self {
        let is_away = |member: &&mut Member| member.state == "streaming" && Reason::MemberUnreachable.is_in(&member.why_not);
        for member in self.members.iter_mut().filter(is_away) {
            SILENT.clone_into(&mut member.state);
        }
        self
    }

    /// Of the answers of several agents, each with its pod: the leader's, else that of one who knows a leader. Each knows its own volume.
    #[must_use]
    pub fn of_all(answers: Vec<(String, Self)>) -> Option<Self> {
        let own = |(pod, view): &(String, Self)| view.members.iter().find(|member| member.name == *pod).cloned();
        let volumes: BTreeMap<String, Option<VolumeView>> =
            answers.iter().filter_map(own).map(|member| (member.name, member.volume)).collect();
        let leads = |(pod, view): &(String, Self)| {
            let leader = view.members.iter().find(|member| Some(member.id) == view.leader);
            // During an election, only the primary's agent knows that writes continue.
            (leader.is_some_and(|leader| leader.name == *pod), view.not_serving().is_none(), view.leader.is_some())
        };
        let (_, mut best) = answers.into_iter().max_by_key(leads)?;
        for member in &mut best.members {
            member.volume = volumes.get(&member.name).copied().flatten();
        }
        Some(best)
    }

    /// Why a write would fail.
    pub(crate) fn not_serving(&self) -> Option<&Serving> {
        self.serving.as_ref().filter(|serving| !serving.ok)
    }

    /// Whether the pod of this name has the appointed member.
    #[must_use]
    pub fn is_primary(&self, pod: &str) -> bool {
        self.primary().is_some_and(|member| member.name == pod)
    }

    /// The same, of a view that another cluster may have sent: pods of all namespaces share names and addresses.
    #[must_use]
    pub fn is_primary_of(&self, namespace: &str, pod: &str) -> bool {
        self.is_primary(pod) && self.primary().is_some_and(|member| member.peer_address.split('.').nth(2) == Some(namespace))
    }

    /// The newest one: a witness that lost its volume is listed twice until it has replaced itself.
    pub(crate) fn witness(&self) -> Option<&Member> {
        self.members.iter().filter(|member| member.is_witness()).max_by_key(|member| member.id)
    }

    /// Whether the database members, of which `wanted` are to stay, tolerate a failure without a witness.
    pub(crate) fn outgrew_witness(&self, wanted: i32) -> bool {
        let has_copy = |member: &&Member| Some(member.id) == self.primary || member.state == "streaming";
        wanted >= 3 && self.members.iter().filter(has_copy).filter(|member| member.votes()).count() >= 3
    }

    fn primary(&self) -> Option<&Member> {
        self.members.iter().find(|member| Some(member.id) == self.primary)
    }

    /// Whether the pod belongs in the replica Service.
    pub(crate) fn is_readable_replica(&self, pod: &str) -> bool {
        self.members.iter().any(|member| member.name == pod && member.state == "streaming" && !member.draining)
    }

    /// Roles of `pods` (name and uid), `target` being the uid that clients are led to. Without a view nobody is a replica: a read
    /// that goes nowhere is seen, one that goes to a server that left its cluster is not.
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

    /// How many pods of the StatefulSet `set` a drain may take now: none while one of them has no copy of the data. A pod is ready
    /// long before that, and nodes may be replaced one by one with all that is on them.
    #[must_use]
    pub fn evictable(&self, set: &str, first: i32, replicas: i32) -> i32 {
        let places = first..first.saturating_add(replicas);
        let stays = |member: &&Member| member.ordinal(set).is_some_and(|ordinal| places.contains(&ordinal));
        let copies = |member: &&Member| Some(member.id) == self.primary || member.state == "streaming";
        let copies = self.members.iter().filter(stays).filter(copies).count();
        let is_whole = i32::try_from(copies).is_ok_and(|copies| copies >= replicas) && self.witness().is_none_or(Member::votes);
        i32::from(replicas < 2 || is_whole)
    }

    /// Who leaves, the StatefulSet `set` having `replicas` pods from number `first` on. One at a time, the highest number first.
    /// A StatefulSet of nobody only sleeps: its members stay.
    #[must_use]
    pub fn leaving(&self, set: &str, first: i32, replicas: i32) -> Leaving {
        if replicas <= 0 {
            return Leaving::Nobody;
        }
        let places = first..first.saturating_add(replicas);
        let beyond = |member: &&Member| member.ordinal(set).is_some_and(|ordinal| !places.contains(&ordinal));
        let Some(member) = self.members.iter().filter(beyond).max_by_key(|member| member.ordinal(set)) else {
            return Leaving::Nobody;
        };
        match (self.leader, self.primary) {
            (None, _) => Leaving::Later("the agents have no Raft leader"),
            (_, Some(primary)) if primary == member.id => {
                Leaving::Later("it is the primary: it switches over when its pod is stopped")
            }
            _ => Leaving::Now(member.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn the_slice_says_who_is_primary_and_the_agents_who_receives() {
        let pods = [("db-0", "u0"), ("db-1", "u1"), ("db-2", "u2"), ("db-3", "u3")];
        let roles = View::roles(Some(&view(10, Some(10))), Some("u0"), &pods);
        let words: Vec<&str> = roles.values().map(|role| role.as_str()).collect();
        assert_eq!(words, ["primary", "replica", "replica", "unknown"]);
        let blind = View::roles(None, Some("u2"), &pods);
        assert_eq!(blind["db-2"], Role::Primary);
        assert_eq!(blind["db-1"], Role::Unknown);
        // A pod of the same name and another uid is another pod.
        let other = View::roles(Some(&view(10, Some(10))), Some("u9"), &pods);
        assert!(!other.values().any(|role| *role == Role::Primary));
    }

    #[test]
    fn the_highest_number_leaves_first_and_one_at_a_time() {
        let now = |name: &str, id: u64| {
            Leaving::Now(Member { id, name: name.to_owned(), state: "streaming".to_owned(), ..Member::default() })
        };
        assert_eq!(view(10, Some(10)).leaving("db", 0, 3), now("db-10", 20));
        assert_eq!(view(10, Some(10)).leaving("db", 0, 11), Leaving::Nobody);
        assert_eq!(view(10, Some(10)).leaving("other", 0, 1), Leaving::Nobody);
        assert_eq!(view(10, Some(10)).leaving("db", 5, 5), now("db-10", 20));
        let moved_on = view(20, Some(10)).leaving("db", 1, 10);
        assert!(matches!(&moved_on, Leaving::Now(member) if member.name == "db-0"), "{moved_on:?}");
    }

    #[test]
    fn the_leaders_answer_counts_and_each_agent_knows_its_own_volume() {
        let volume = |free_bytes| Some(VolumeView { size_bytes: 100, free_bytes });
        let answer = |pod: usize, leader: Option<u64>| {
            let mut view = view(10, leader);
            view.members[pod].volume = volume(pod as u64);
            (format!("db-{pod}"), view)
        };
        let told = View::of_all(vec![answer(0, None), answer(1, Some(11)), answer(2, Some(11))]).unwrap();
        assert_eq!(told.leader, Some(11));
        assert_eq!(
            told.members[..4].iter().map(|member| member.volume).collect::<Vec<_>>(),
            [volume(0), volume(1), volume(2), None]
        );
        assert_eq!(View::of_all(Vec::new()), None);
    }

    #[test]
    fn a_drain_takes_a_pod_only_while_each_has_a_copy() {
        assert_eq!(view(10, Some(10)).evictable("db", 0, 3), 1);
        assert_eq!(view(10, Some(10)).evictable("db", 0, 4), 0, "db-3 has stopped");
        assert_eq!(view(10, Some(10)).evictable("db", 1, 3), 0);
        assert_eq!(view(10, Some(10)).evictable("db", 3, 1), 1, "nobody else is hurt");
        let mut joins = view(10, Some(10));
        joins.members.retain(|member| member.name != "db-2");
        assert_eq!(joins.evictable("db", 0, 3), 0, "it is no member yet");
    }

    #[test]
    fn nobody_leaves_a_sleeping_cluster_and_the_primary_leaves_only_after_handing_over() {
        assert_eq!(view(10, Some(10)).leaving("db", 0, 0), Leaving::Nobody);
        assert!(matches!(view(20, Some(10)).leaving("db", 0, 3), Leaving::Later(_)));
        assert!(matches!(view(10, None).leaving("db", 0, 3), Leaving::Later(_)));
    }

    #[test]
    fn a_replica_that_nobody_hears_does_not_stream_whatever_it_said_last() {
        let member = |why_not: &str| Member { state: "streaming".to_owned(), why_not: why_not.to_owned(), ..Member::default() };
        let told = View { members: vec![member(""), member("silent for 9000 ms; ")], ..View::default() };
        let view = told.as_heard();
        assert_eq!([0, 1].map(|place| view.members[place].state.as_str()), ["streaming", SILENT]);
    }
}
