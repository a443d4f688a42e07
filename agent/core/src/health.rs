//! Decides each member's health, for `regentctl`, the health checks, the metrics, the router and the controller.
//!
//! A member's role is not enough: a replica keeps it while it receives or applies nothing.

use std::time::Duration;

use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use crate::message::{Receiver, Report, Role, ServerStatus};
use crate::state::SyncMode;
use crate::view::{ClusterView, MemberView, ProbeView};
use crate::{Epoch, Reason, Reasons};

/// The entry of [`MemberView::probes`] that describes a replica's connection to its primary.
const RECEIVER_PROBE: &str = "receiver";
/// Readers lose their sessions on an unreadable replica, so an applier gets this long for a restart.
const STOPPED_APPLIER_LAG_MS: u64 = 3000;
/// The entry of [`MemberView::probes`] that stands in for the write probe of a primary whose agent is silent.
const REPLICATED_PROBE: &str = "replicated";
/// A replica's status poll, and the time until its next report.
const WRITE_SEEN_WITHIN: Duration = Duration::from_millis(2500);

/// The answer to one question about a member. In JSON it is `{"ok": true}`, `{"ok": false, "reason": CODE}` or `{"ok": null}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    Yes,
    No(Reason),
    /// This agent has no recent report of the member.
    Unknown,
}

/// What a member can be relied on for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Health {
    /// Its agent reports.
    pub reachable: Answer,
    /// It is a replica that is connected to the primary.
    pub streaming: Answer,
    /// It is a replica that applies what it receives.
    pub applying: Answer,
    /// It is the running primary, or a replica that streams and applies the current epoch. It may lag.
    pub has_all_data: Answer,
    /// It is a replica that could take over.
    pub promotable: Answer,
    /// Clients may read from it. A replica that has stopped replicating stays readable until it is known to miss writes.
    /// It is unknown if the replica has also lost contact with the Raft leader.
    pub readable: Answer,
    /// The age of the report behind these answers.
    pub age_ms: Option<u64>,
}

/// The answers that follow from a running replica's own report.
struct Replication {
    streaming: Answer,
    applying: Answer,
    has_all_data: Answer,
}

impl Replication {
    fn of(problems: Reasons, is_connected: bool, is_current_epoch: bool) -> Self {
        let streaming = Answer::unless(problems.has(Reason::ReplicaDisconnected) || !is_connected, Reason::ReplicaDisconnected);
        let applying = Answer::unless(problems.has(Reason::ApplierStopped), Reason::ApplierStopped);
        let has_all_data = applying
            .and(streaming)
            .and(Answer::unless(problems.has(Reason::RecloneNeeded), Reason::RecloneNeeded))
            .and(Answer::unless(!is_current_epoch, Reason::NotReplicating));
        Self { streaming, applying, has_all_data }
    }
}

/// Whether `report` is of a replica with [`Health::has_all_data`] in `epoch`. The coordinator has reports instead of views.
pub(crate) fn is_current_replica(report: &Report, problems: Reasons, epoch: Epoch) -> bool {
    let is_connected = report.receiver.is_some_and(|receiver| receiver.connected);
    (report.server, report.role, report.wants_reclone) == (ServerStatus::Running, Role::Replica, false)
        && !problems.has(Reason::ServerCrashing)
        && Replication::of(problems, is_connected, report.epoch >= epoch).has_all_data.is_yes()
}

impl MemberView {
    /// The host name or IP address at which the other members reach this one.
    #[must_use]
    pub fn host(&self) -> &str {
        self.api_address.rsplit_once(':').map_or(&self.api_address, |(host, _port)| host)
    }

    /// Whether it is a replica with [`Health::has_all_data`] in `epoch`, for an agent that has asked it directly.
    #[must_use]
    pub fn is_current_replica(&self, epoch: Epoch) -> bool {
        self.role == Role::Replica && Health::of(self, &ClusterView { epoch, ..ClusterView::default() }).has_all_data.is_yes()
    }
}

impl Health {
    /// Evaluates `member` as one agent sees it. That agent may be of an older release.
    #[must_use]
    pub fn of(member: &MemberView, cluster: &ClusterView) -> Self {
        let problems = member.problems();
        let all = |reachable, rest| Self {
            reachable,
            streaming: rest,
            applying: rest,
            has_all_data: rest,
            promotable: rest,
            readable: rest,
            age_ms: member.age_ms,
        };
        match (member.server, member.role) {
            _ if problems.has(Reason::MemberUnreachable) => {
                let no = Answer::No(Reason::MemberUnreachable);
                Self { promotable: no, ..all(no, Answer::Unknown) }
            }
            (ServerStatus::Unknown, _) if member.age_ms.is_none() => all(Answer::Unknown, Answer::Unknown),
            (ServerStatus::Witness, _) => {
                all(member.age_ms.map_or(Answer::Unknown, |_| Answer::Yes), Answer::No(Reason::NotReplicating))
            }
            (ServerStatus::Running, Role::Primary) => {
                Self { has_all_data: Answer::Yes, readable: Answer::Yes, ..all(Answer::Yes, Answer::No(Reason::NotReplicating)) }
            }
            // It looks fine between two crashes, so nothing else that it reports counts.
            (ServerStatus::Running, _) if problems.has(Reason::ServerCrashing) => {
                all(Answer::Yes, Answer::No(Reason::ServerCrashing))
            }
            (ServerStatus::Running, Role::Replica) => Self::of_replica(member, cluster, problems),
            (ServerStatus::Running, _) if problems.has(Reason::NotAdmitted) => all(Answer::Yes, Answer::No(Reason::NotAdmitted)),
            (ServerStatus::Recloning, _) => all(Answer::Yes, Answer::No(Reason::RecloneNeeded)),
            (ServerStatus::Running, _) if problems.has(Reason::RecloneNeeded) => {
                all(Answer::Yes, Answer::No(Reason::RecloneNeeded))
            }
            (ServerStatus::Running, _) => all(Answer::Yes, Answer::No(Reason::NotReplicating)),
            _ => all(Answer::Yes, Answer::No(Reason::ServerNotRunning)),
        }
    }

    fn of_replica(member: &MemberView, cluster: &ClusterView, problems: Reasons) -> Self {
        // An older agent does not publish the receiver, so its replica counts as connected unless it says otherwise.
        let receiver = member.probes.get(RECEIVER_PROBE);
        let Replication { streaming, applying, has_all_data } =
            Replication::of(problems, receiver.is_none_or(|probe| probe.ok), member.epoch >= cluster.epoch);
        let is_trusted = match cluster.sync.mode {
            SyncMode::Sync => member.in_sync_set,
            SyncMode::Degraded => false,
            SyncMode::Async | SyncMode::Outside => true,
        };
        // Views do not show tags such as `nofailover`, but only a candidate has a failover estimate.
        let is_excluded = receiver.is_some() && member.estimated_failover_ms.is_none();
        // Rollouts wait for `NotInSyncSet`, so no lesser problem may hide it.
        let promotable = has_all_data
            .and(Answer::unless(!is_trusted, Reason::NotInSyncSet))
            .and(Answer::unless(!member.why_not.is_empty(), member.main_problem().unwrap_or(Reason::NotReady)))
            .and(Answer::unless(is_excluded, Reason::NotACandidate));
        let has_all_writes = match member.lag {
            _ if !problems.has(Reason::ReplicaDisconnected) => Answer::Yes,
            Some(lag) => Answer::unless(lag > 0, Reason::ReplicaDisconnected),
            None => Answer::Unknown,
        };
        let is_behind = problems.has(Reason::ApplierStopped) && member.lag_ms.is_some_and(|ms| ms > STOPPED_APPLIER_LAG_MS);
        let readable = Answer::unless(is_behind, Reason::ApplierStopped)
            .and(Answer::unless(problems.has(Reason::NotAdmitted), Reason::NotAdmitted))
            .and(Answer::unless(member.draining, Reason::NotReady))
            .and(has_all_writes);
        Self { reachable: Answer::Yes, streaming, applying, has_all_data, promotable, readable, age_ms: member.age_ms }
    }

    /// Whether it is a running replica that is of no use to readers: it falls ever further behind, keeps crashing or refuses them.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        matches!(
            self.readable,
            Answer::No(Reason::ApplierStopped | Reason::ReplicaDisconnected | Reason::ServerCrashing | Reason::NotAdmitted)
        )
    }

    /// The answers, by their names in JSON and in metrics.
    #[must_use]
    pub fn answers(&self) -> [(&'static str, Answer); 6] {
        [
            ("reachable", self.reachable),
            ("streaming", self.streaming),
            ("applying", self.applying),
            ("has_all_data", self.has_all_data),
            ("promotable", self.promotable),
            ("readable", self.readable),
        ]
    }
}

/// The entry of [`MemberView::probes`] for a replica with this `receiver`. Its time is that since the primary's last message.
#[must_use]
pub fn receiver_probe(receiver: Option<Receiver>) -> (String, ProbeView) {
    let ok = receiver.is_some_and(|receiver| receiver.connected);
    let error = if ok { String::new() } else { Reason::ReplicaDisconnected.tag("not connected") };
    (RECEIVER_PROBE.to_owned(), ProbeView { ok, ms: receiver.map_or(0.0, |receiver| receiver.silent_ms as f64), error })
}

/// The entry of [`MemberView::probes`] for a primary whose agent is silent, if its replicas still receive new writes. Heartbeats
/// do not count, because a server sends them from a full disk too.
#[must_use]
pub fn replicated_probe(last_write_age: Option<Duration>) -> Option<(String, ProbeView)> {
    let age = last_write_age.filter(|age| *age < WRITE_SEEN_WITHIN)?;
    Some((REPLICATED_PROBE.to_owned(), ProbeView { ok: true, ms: age.as_secs_f64() * 1000.0, error: String::new() }))
}

pub(crate) fn has_replicated_writes(primary: &MemberView) -> bool {
    primary.probes.get(REPLICATED_PROBE).is_some_and(|probe| probe.ok)
}

/// `cluster` as JSON, with `health` and the codes of `why_not` in each member.
#[must_use]
pub fn json_with_health(cluster: &ClusterView) -> serde_json::Value {
    let mut json = serde_json::json!(cluster);
    for (member, fields) in cluster.members.iter().zip(json["members"].as_array_mut().into_iter().flatten()) {
        fields["health"] = serde_json::json!(Health::of(member, cluster));
        fields["reasons"] = member.problems().iter().map(Reason::code).collect();
    }
    json
}

impl Answer {
    #[must_use]
    pub fn is_yes(self) -> bool {
        self == Self::Yes
    }

    /// `None` if unknown.
    #[must_use]
    pub fn known(self) -> Option<bool> {
        (self != Self::Unknown).then_some(self.is_yes())
    }

    fn unless(is_faulty: bool, reason: Reason) -> Self {
        if is_faulty { Self::No(reason) } else { Self::Yes }
    }

    /// The first answer that is not yes.
    fn and(self, next: Self) -> Self {
        if self.is_yes() { next } else { self }
    }
}

impl Serialize for Answer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(None)?;
        fields.serialize_entry("ok", &self.known())?;
        if let Self::No(reason) = self {
            fields.serialize_entry("reason", reason.code())?;
        }
        fields.end()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn replica(connected: bool, why_not: Option<Reason>) -> MemberView {
        MemberView {
            role: Role::Replica,
            server: ServerStatus::Running,
            in_sync_set: true,
            age_ms: Some(5),
            lag: Some(3),
            estimated_failover_ms: Some(100),
            why_not: why_not.map(|reason| reason.tag("any words")).unwrap_or_default(),
            probes: [receiver_probe(Some(Receiver { connected, silent_ms: 0, receives: false }))].into(),
            ..MemberView::default()
        }
    }

    fn health(member: &MemberView) -> Health {
        let mut cluster = ClusterView::default();
        cluster.sync.mode = SyncMode::Sync;
        Health::of(member, &cluster)
    }

    #[test]
    fn each_fault_withdraws_only_what_it_affects() {
        let cases = [
            (replica(true, None), "reachable streaming applying has_all_data promotable readable"),
            (replica(false, None), "reachable applying readable"),
            (replica(false, Some(Reason::ReplicaDisconnected)), "reachable applying"),
            (MemberView { lag: Some(0), ..replica(false, Some(Reason::ReplicaDisconnected)) }, "reachable applying readable"),
            (MemberView { lag: None, ..replica(false, Some(Reason::ReplicaDisconnected)) }, "reachable applying"),
            (replica(true, Some(Reason::ApplierStopped)), "reachable streaming readable"),
            (MemberView { lag_ms: Some(6000), ..replica(true, Some(Reason::ApplierStopped)) }, "reachable streaming"),
            (replica(true, Some(Reason::RecloneNeeded)), "reachable streaming applying readable"),
            (replica(true, Some(Reason::ServerCrashing)), "reachable"),
            (replica(true, Some(Reason::NotAdmitted)), "reachable streaming applying has_all_data"),
            (MemberView { in_sync_set: false, ..replica(true, None) }, "reachable streaming applying has_all_data readable"),
            (MemberView { server: ServerStatus::Stopped, ..replica(true, None) }, "reachable"),
            (MemberView { role: Role::Primary, ..replica(false, None) }, "reachable has_all_data readable"),
            (replica(true, Some(Reason::MemberUnreachable)), ""),
        ];
        for (member, expected) in cases {
            let granted = health(&member).answers().into_iter().filter(|(_, answer)| answer.is_yes()).map(|(name, _)| name);
            assert_eq!(granted.collect::<Vec<_>>().join(" "), expected, "{member:?}");
        }
    }

    #[test]
    fn failover_brings_no_readers_to_a_replica_that_crashes_or_refuses_them() {
        let is_stale = |why_not| health(&MemberView { role: Role::Frozen, ..replica(false, why_not) }).is_stale();
        assert_eq!([None, Some(Reason::ServerCrashing), Some(Reason::NotAdmitted)].map(is_stale), [false, true, true]);
    }

    #[test]
    fn another_problem_does_not_hide_that_a_replica_is_outside_the_sync_set() {
        let joining = MemberView { in_sync_set: false, ..replica(true, Some(Reason::NotAdmitted)) };
        assert_eq!(health(&joining).promotable, Answer::No(Reason::NotInSyncSet));
    }

    #[test]
    fn silent_member_is_unknown_rather_than_empty() {
        let silent = json!(health(&replica(true, Some(Reason::MemberUnreachable))));
        assert_eq!(silent["reachable"], json!({ "ok": false, "reason": "MemberUnreachable" }));
        assert_eq!(silent["has_all_data"], json!({ "ok": null }));
        assert_eq!(health(&MemberView::default()).reachable, Answer::Unknown);
    }

    #[test]
    fn replica_of_an_older_agent_is_judged_by_its_role() {
        let older = MemberView { probes: [].into(), estimated_failover_ms: None, ..replica(true, None) };
        assert_eq!(health(&older).promotable, Answer::Yes);
    }
}
