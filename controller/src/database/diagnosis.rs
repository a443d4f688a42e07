//! Finds out why a member does not run, and whether waiting can help.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::ResourceExt as _;
use regent_core::Reason;

use super::observe::LiveObjects;
use super::observed::{ObservedState, pod_problem};
use super::plan::{Plan, synced_pods};
use super::problem::Problem;
use crate::cluster::members::Member;

/// A failed image pull, mount or container start may succeed at one of the kubelet's first retries.
const RETRY_WAIT: SignedDuration = SignedDuration::from_secs(90);
/// A cluster autoscaler adds a node, or a node reboots, within this time.
const NODE_WAIT: SignedDuration = SignedDuration::from_mins(10);
const MAX_WORDS: usize = 60;
const IN_PROGRESS: &str = "RollingOut";

fn stuck_after(wait: SignedDuration, since: Option<Timestamp>, now: Timestamp, message: String) -> Problem {
    Problem::new(if since.is_some_and(|since| now.duration_since(since) >= wait) { "PodStuck" } else { IN_PROGRESS }, message)
}

fn of_pod(pod: &Pod, mount_errors: &[Event], now: Timestamp) -> Option<Problem> {
    let (name, spec, status) = (pod.name_any(), pod.spec.as_ref()?, pod.status.as_ref()?);
    let condition = |type_: &str| status.conditions.iter().flatten().find(|condition| condition.type_ == type_);
    let unready = condition("Ready").filter(|ready| ready.status != "True");
    let since =
        unready.and_then(|ready| ready.last_transition_time.clone()).or_else(|| pod.creation_timestamp()).map(|time| time.0);
    let (wait, message) = if let Some(gate) = spec.scheduling_gates.iter().flatten().next() {
        match gate.name == crate::names::GATE {
            true => (SignedDuration::ZERO, format!("pod {name} was created while Regent's webhook was absent: delete the pod")),
            false => (NODE_WAIT, format!("pod {name} waits for the scheduling gate {}: remove it", gate.name)),
        }
    } else if unready.is_some()
        && condition("ContainersReady").is_some_and(|ready| ready.status == "True")
        && spec.readiness_gates.is_none()
    {
        // The node controller changes only `Ready`, and the kubelet can no longer change the rest.
        let node = spec.node_name.as_deref().unwrap_or_default();
        (NODE_WAIT, format!("pod {name} is on the node {node}, which is not ready: repair the node, or delete it if it is lost"))
    } else if let Some(message) = pod_problem(std::slice::from_ref(pod)) {
        let restore =
            super::platform::bootstrap::failure(pod).map(|cause| format!("pod {name} cannot create the database: {cause}"));
        let message = restore.unwrap_or(message);
        (if spec.node_name.is_some() { RETRY_WAIT } else { NODE_WAIT }, message)
    } else {
        let is_mounted = condition("PodReadyToStartContainers").is_some_and(|ready| ready.status == "True");
        let error = mount_errors.iter().rfind(|event| event.involved_object.uid == pod.metadata.uid && !is_mounted)?;
        // The pods of a new Database start before the cluster's Secret exists, so an early error is normal.
        since.filter(|since| now.duration_since(*since) >= RETRY_WAIT)?;
        (RETRY_WAIT, format!("pod {name} cannot mount a volume: {}: create it, or correct `pod`", error.message.as_ref()?))
    };
    Some(stuck_after(wait, since, now, message))
}

/// The server's error, without the timestamps and process IDs of its log lines.
fn start_error(why_not: &str) -> Option<String> {
    let exit = regent_core::compat::failed_start_output(why_not)?;
    let varies = |word: &str| {
        (word.starts_with('[') || word.matches(['-', ':']).count() > 1)
            && word.chars().all(|letter| letter.is_ascii_digit() || "-+:.TZ[]".contains(letter))
    };
    // A failed bootstrap of MySQL comes with its whole log. The first error there is the cause.
    let cause = exit
        .split("[ERROR]")
        .nth(1)
        .and_then(|error| error.lines().next())
        .or_else(|| exit.split_once(' ').map(|(_, log)| log))?;
    let words = cause.split_whitespace().take(MAX_WORDS).filter(|word| !varies(word) && !["GMT", "UTC"].contains(word));
    Some(words.collect::<Vec<&str>>().join(" "))
}

/// The messages leave out figures that change, because each change costs a status write.
fn of_member(member: &Member) -> Problem {
    let (name, server) = (&member.name, &member.server);
    let logs = format!("see kubectl logs {name} -c regent-agent");
    if let Some(cause) = start_error(&member.why_not) {
        return Problem::new(
            "ServerFails",
            format!("the server of pod {name} does not start: {cause}: correct `settings`, or {logs}"),
        );
    }
    let message = match member.problems().iter().next().map(Reason::explanation) {
        Some((meaning, remedy)) => format!("pod {name}: {meaning} {remedy}"),
        None => format!("pod {name} does not replicate yet, and its server is {server}: if that lasts, {logs}"),
    };
    Problem::new(IN_PROGRESS, message)
}

fn diagnose(observed: &ObservedState, live: &LiveObjects, now: Timestamp) -> Option<Problem> {
    let mut problems: Vec<Problem> = live.pods.iter().filter_map(|pod| of_pod(pod, &live.mount_errors, now)).collect();
    if let Some(error) = observed.trouble.as_ref().filter(|_| problems.is_empty()) {
        let is_refused = ["is invalid", "PodSecurity", "usage per", "denied"].iter().any(|text| error.contains(text));
        problems.push(Problem::new(if is_refused { "PodStuck" } else { IN_PROGRESS }, error.clone()));
    }
    if let Some(view) = &observed.view {
        // A member whose pod is being replaced is expected to be unreachable.
        let runs = |pod: &&Pod| pod.metadata.deletion_timestamp.is_none() && phase(pod) == Some("Running");
        let unsynced =
            live.pods.iter().filter(runs).map(Pod::name_any).filter(|pod| synced_pods(view).all(|synced| synced != pod));
        problems.extend(unsynced.filter_map(|pod| view.members.iter().rfind(|member| member.name == pod)).map(of_member));
    }
    problems.into_iter().min_by_key(|problem| problem.reason == IN_PROGRESS)
}

pub(super) fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

/// Puts the cause into the general messages of the status. Returns it if waiting will not help.
pub(super) fn explain(plan: &mut Plan, observed: &ObservedState, live: &LiveObjects, now: Timestamp) -> Option<Problem> {
    let (problem, status) = (diagnose(observed, live, now)?, &mut plan.status);
    for condition in &mut status.conditions {
        let message = match (condition.type_.as_str(), condition.reason.as_str()) {
            ("Redundant", "MemberMissing") => format!("{}: {}", condition.message, problem.message),
            ("Settled", IN_PROGRESS) if status.upgrade.is_none() => problem.message.clone(),
            ("Serving", "Starting") => problem.message.clone(),
            _ => continue,
        };
        status.says = status.says.replacen(&condition.message, &message, 1);
        condition.message = message;
    }
    // A corrected spec is about to replace the pod, or an upgrade reports on its own.
    let is_handled = status.upgrade.is_some() || status.conditions.iter().any(|condition| condition.reason == "Changing");
    (problem.reason != IN_PROGRESS && !is_handled).then_some(problem)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn after(minutes: i64, mut spec: Value, conditions: &[(&str, &str)]) -> Option<Problem> {
        spec["containers"] = json!([]);
        let conditions: Value = conditions.iter().map(|(type_, status)| json!({ "type": type_, "status": status })).collect();
        let metadata = json!({ "name": "shop-1", "creationTimestamp": Timestamp::UNIX_EPOCH.to_string() });
        let pod = serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": { "conditions": conditions } }));
        of_pod(&pod.unwrap(), &[], Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes))
    }

    #[test]
    fn start_error_is_the_same_at_each_attempt() {
        let exit = "the server exited with 1: 2027-01-01 20:51:27.662 GMT [1046] FATAL:  -5 is outside the valid range";
        assert_eq!(start_error(&format!("initialise: server: {exit}")).unwrap(), "FATAL: -5 is outside the valid range");
        let log = "initialise: mysqld exited with 1: 0 [Warning] NUMA\n0 [ERROR] unknown variable 'a=1'\n0 [ERROR] Aborting";
        assert_eq!(start_error(log).unwrap(), "unknown variable 'a=1'");
        assert_eq!(start_error(exit), None, "a crash is no failed start");
    }

    #[test]
    fn dead_node_stalls_only_after_a_reboot_would_have_ended_and_a_missed_webhook_at_once() {
        let dead =
            |minutes| after(minutes, json!({ "nodeName": "n2" }), &[("Ready", "False"), ("ContainersReady", "True")]).unwrap();
        assert_eq!((dead(1).reason, dead(11).reason), (IN_PROGRESS, "PodStuck"));
        assert!(dead(1).message.starts_with("pod shop-1 is on the node n2"));
        assert_eq!(after(0, json!({ "schedulingGates": [{ "name": crate::names::GATE }] }), &[]).unwrap().reason, "PodStuck");
        assert_eq!(after(60, json!({}), &[("Ready", "False"), ("ContainersReady", "False")]), None, "a long restore is no fault");
    }
}
