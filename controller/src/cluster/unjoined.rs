//! Warns about running pods that have not joined the cluster. They are Ready, so nothing else reveals the problem, whose cause is
//! often external, such as a NetworkPolicy.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::members::View;
use crate::events::Note;

/// How long a ready pod may wait for the bootstrap member or a quorum without a warning.
const JOIN_GRACE: SignedDuration = SignedDuration::from_mins(5);

/// Warns about pods that have long been ready but are not members in `view`.
pub(super) fn warning(pods: &[Pod], view: Option<&View>, now: Timestamp) -> Option<Note> {
    let is_member = |pod: &Pod| view.is_some_and(|view| view.members.iter().any(|member| member.name == pod.name_any()));
    let is_late = |pod: &&Pod| ready_since(pod).is_some_and(|since| now.duration_since(since) > JOIN_GRACE) && !is_member(pod);
    let names: Vec<String> = pods.iter().filter(is_late).map(ResourceExt::name_any).collect();
    let first = names.first()?;
    let text = format!(
        "{} ready for 5 minutes without joining a reachable cluster: run `kubectl exec {first} -c regent-agent -- /regentctl \
         list` for the cause; a NetworkPolicy for these pods must allow ports 7001, 8008 and the database port between them, \
         and 8008 from the controller",
        names.join(", ")
    );
    Some(Note::warning("NotMembers", "Reconcile", text))
}

fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let conditions = pod.status.as_ref()?.conditions.as_deref()?;
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready" && condition.status == "True")?;
    ready.last_transition_time.as_ref().map(|time| time.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::members::Member;

    fn pod(name: &str, since: &str) -> Pod {
        let ready = serde_json::json!({ "type": "Ready", "status": "True", "lastTransitionTime": since });
        let pod = serde_json::json!({ "metadata": { "name": name }, "status": { "conditions": [ready] } });
        serde_json::from_value(pod).expect("a pod")
    }

    #[test]
    fn warns_about_a_ready_pod_that_has_not_joined_in_time() {
        let pods =
            [pod("db-0", "2026-01-01T00:00:00Z"), pod("db-1", "2026-01-01T00:00:00Z"), pod("db-2", "2026-01-01T00:09:00Z")];
        let now: Timestamp = "2026-01-01T00:10:00Z".parse().expect("a time");
        let view = |names: &[&str]| View {
            members: names.iter().map(|name| Member { name: (*name).to_owned(), ..Member::default() }).collect(),
            ..View::default()
        };
        let warned =
            |view: Option<&View>| warning(&pods, view, now).map(|note| note.text.split(" ready").next().unwrap().to_owned());
        assert_eq!(warned(Some(&view(&["db-0", "db-1"]))), None, "the third pod still has time to join");
        assert_eq!(warned(Some(&view(&["db-0"]))).as_deref(), Some("db-1"));
        assert_eq!(warned(None).as_deref(), Some("db-0, db-1"));
    }
}
