//! Switchover requested by an annotation. The user needs permission to edit the `Database`, but no cluster credentials.

use jiff::{SignedDuration, Timestamp};
use regent_core::Reason;

use super::kind::{Database, Switchover, SwitchoverWait};
use super::observed::ObservedState;
use super::plan::{Step, name, running_primary};

/// Annotation: the target pod, or `any`. A suffix after `/` makes the request distinct from the last one.
pub const SWITCHOVER: &str = "regent.dev/switchover";
/// Release `2485ba03` did not write `status.switchover.from`. In a status from that release, the former primary is the part of
/// the message before this suffix.
const LEGACY_SUFFIX: &str = " hands over";
/// Selects the best replica.
const ANY_REPLICA: &str = "any";
/// How long a switchover waits for a replica or a lock.
const MAX_WAIT: SignedDuration = SignedDuration::from_secs(60);

/// The step for a pending request, and the status to record first. A request runs at most once, even if its outcome is unknown.
pub(super) fn step(database: &Database, observed: &ObservedState, now: Timestamp) -> (Option<Step>, Option<Switchover>) {
    let stored = database.status.as_ref().and_then(|status| status.switchover.clone());
    let annotations = database.metadata.annotations.as_ref();
    let Some(request) = annotations.and_then(|annotations| annotations.get(SWITCHOVER)) else {
        return (None, stored.map(cancel_wait));
    };
    let report = |message: &str| Some(Switchover { asked: request.clone(), says: message.to_owned(), ..Switchover::default() });
    let primary = observed.view.as_ref().and_then(running_primary);
    let mut progress = String::new();
    if let Some(wait) = stored_wait(database, request) {
        let blocker = &wait.blocker;
        // Keep showing the last blocker while a retry runs. Retries take up almost all of the wait, so users would otherwise
        // rarely see it.
        progress = format!("; last blocker: {blocker}");
        if primary.is_some_and(|primary| primary != wait.primary) {
            return (None, report("refused: the primary changed while the switchover waited"));
        }
        // Give up after `MAX_WAIT`, even if the controller was down meanwhile: users do not expect a switchover that late.
        if !wait.since.parse().is_ok_and(|since| now.duration_since(since) < MAX_WAIT) {
            return (None, report(&format!("refused: the switchover would stall writes: {blocker}")));
        }
    } else if let Some(last) = stored.as_ref().filter(|stored| stored.asked == *request) {
        let former = last.from.as_deref().or_else(|| last.says.strip_suffix(LEGACY_SUFFIX));
        return match primary.filter(|primary| former.is_some_and(|former| former != *primary)) {
            Some(primary) => (None, report(&format!("{primary} is primary"))),
            None => (None, stored),
        };
    }
    if database.status.is_none() {
        return (None, report("ignored: it was already set when the database was created"));
    }
    let Some((view, primary)) = observed.view.as_ref().zip(primary) else {
        return (None, report("refused: there is no primary; retry when there is one"));
    };
    let to = request.split('/').next().unwrap_or_default();
    if to == primary {
        return (None, report(&format!("{to} is primary")));
    }
    if to != ANY_REPLICA && !view.members.iter().any(|member| member.name == to) {
        let members: Vec<&str> = view.members.iter().map(|member| member.name.as_str()).collect();
        return (None, report(&format!("refused: {} has no member '{to}'; it has {}", name(database), members.join(", "))));
    }
    if view.witness().is_some_and(|witness| witness.name == to) {
        return (None, report(&format!("refused: {to} is a witness and has no database; name a replica")));
    }
    let to = (to != ANY_REPLICA).then(|| to.to_owned());
    let running =
        report(&format!("{primary} hands over{progress}")).map(|status| Switchover { from: Some(primary.to_owned()), ..status });
    (Some(Step::HandOver { pod: primary.to_owned(), to }), running)
}

/// The status after the agent of `primary` has declined `request` for now, because of `blocker`.
pub(super) fn postponed_status(
    database: &Database,
    request: String,
    primary: String,
    blocker: &str,
    now: Timestamp,
) -> Switchover {
    // The preparation has its own deadlines.
    let wait = stored_wait(database, &request).filter(|_| !regent_core::Reasons::parse(blocker).has(Reason::Preparing));
    let since = wait.and_then(|wait| wait.since.parse().ok()).unwrap_or(now);
    let waiting = Some(SwitchoverWait { primary, since: since.to_string(), blocker: blocker.to_owned() });
    Switchover { asked: request, says: format!("waiting: {blocker}"), waiting, from: None }
}

fn stored_wait<'a>(database: &'a Database, request: &str) -> Option<&'a SwitchoverWait> {
    database.status.as_ref()?.switchover.as_ref().filter(|stored| stored.asked == request)?.waiting.as_ref()
}

/// Removing the annotation cancels a switchover that waits.
fn cancel_wait(mut switchover: Switchover) -> Switchover {
    if switchover.waiting.take().is_some() {
        "cancelled: the annotation was removed".clone_into(&mut switchover.says);
    }
    switchover
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::members::{Member, View};
    use crate::database::kind::DatabaseStatus;

    const START: Timestamp = Timestamp::UNIX_EPOCH;

    fn with_primary(primary: u64) -> ObservedState {
        let state = |id| if id == primary { "running" } else { "streaming" };
        let member = |id| Member { id: id + 1, name: format!("shop-{id}"), state: state(id).to_owned(), ..Member::default() };
        let view = View {
            leader: Some(1),
            primary: Some(primary + 1),
            life: 0,
            kept_by: None,
            serving: None,
            history: Vec::new(),
            members: vec![member(0), member(1)],
        };
        ObservedState { view: Some(view), ..ObservedState::default() }
    }

    fn test_database() -> Database {
        Database::new("shop", serde_json::from_value(json!({ "engine": "mysql" })).unwrap())
    }

    /// A database whose switchover was declined at each of these seconds.
    fn declined_at(seconds: &[i64]) -> Database {
        let mut database = test_database();
        database.metadata.annotations = Some([(SWITCHOVER.to_owned(), ANY_REPLICA.to_owned())].into());
        for second in seconds {
            let now = START + SignedDuration::from_secs(*second);
            let switchover =
                Some(postponed_status(&database, ANY_REPLICA.to_owned(), "shop-0".to_owned(), "replay is blocked", now));
            database.status = Some(DatabaseStatus { switchover, ..DatabaseStatus::default() });
        }
        database
    }

    #[test]
    fn a_blocked_switchover_is_requested_again_for_a_minute() {
        let (request, status) = step(&declined_at(&[0, 30]), &with_primary(0), START + SignedDuration::from_secs(59));
        assert_eq!(request, Some(Step::HandOver { pod: "shop-0".to_owned(), to: None }));
        assert_eq!(status.unwrap().waiting, None, "a request with an unknown outcome must not be repeated");

        let (request, status) = step(&declined_at(&[0, 30]), &with_primary(0), START + MAX_WAIT);
        assert_eq!(request, None);
        assert_eq!(status.unwrap().says, "refused: the switchover would stall writes: replay is blocked");
    }

    #[test]
    fn retried_switchover_reports_its_last_blocker_until_it_succeeds() {
        let mut database = declined_at(&[0]);
        let switchover = step(&database, &with_primary(0), START).1;
        assert_eq!(switchover.as_ref().unwrap().says, "shop-0 hands over; last blocker: replay is blocked");
        database.status = Some(DatabaseStatus { switchover, ..DatabaseStatus::default() });
        assert_eq!(step(&database, &with_primary(1), START).1.unwrap().says, "shop-1 is primary");
    }

    #[test]
    fn failover_or_removed_annotation_cancels_a_waiting_switchover() {
        let mut unannotated = declined_at(&[0]);
        unannotated.metadata.annotations = None;
        for (request, status) in [step(&declined_at(&[0]), &with_primary(1), START), step(&unannotated, &with_primary(0), START)]
        {
            assert_eq!((request, status.unwrap().waiting), (None, None));
        }
    }

    #[test]
    fn switchover_request_runs_once_and_an_invalid_request_reports_why() {
        let (observed, mut database) = (with_primary(0), test_database());
        let submit = |database: &mut Database, value: &str| {
            database.metadata.annotations = Some([(SWITCHOVER.to_owned(), value.to_owned())].into());
            step(database, &observed, START)
        };
        assert_eq!(submit(&mut database, "shop-1").0, None, "a reapplied manifest is not a request");
        database.status = Some(DatabaseStatus::default());
        let (planned, status) = submit(&mut database, "shop-1/2");
        assert_eq!(planned, Some(Step::HandOver { pod: "shop-0".to_owned(), to: Some("shop-1".to_owned()) }));
        assert_eq!(submit(&mut database, "any").0, Some(Step::HandOver { pod: "shop-0".to_owned(), to: None }));
        assert!(submit(&mut database, "shop-7").1.is_some_and(|status| status.says.contains("no member 'shop-7'")));
        database.status = Some(DatabaseStatus { switchover: status, ..DatabaseStatus::default() });
        assert_eq!(submit(&mut database, "shop-1/2").0, None);
        assert_eq!(step(&database, &with_primary(1), START).1.map(|status| status.says), Some("shop-1 is primary".to_owned()));
    }
}
