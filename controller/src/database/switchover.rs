//! Switchover requested by an annotation. It needs permission to edit the `Database`, and no cluster credentials.

use jiff::{SignedDuration, Timestamp};

use super::kind::{Database, Switchover, SwitchoverWait};
use super::observed::ObservedState;
use super::plan::{Step, name, server};

/// Annotation: the name of the pod that shall be primary, or `any`; behind a `/` anything that makes it another wish than the last one.
pub const SWITCHOVER: &str = "regent.dev/switchover";
/// Ends the status of a running switchover in release `2485ba03`, which has no field `from`.
const HANDS_OVER: &str = " hands over";
/// Whoever is best.
const ANY: &str = "any";
/// How long a switchover waits for a replica or a lock.
const MAX_WAIT: SignedDuration = SignedDuration::from_secs(60);

/// The wish that is not carried out yet, and what is written down of it before: it counts once, even if its end is never known.
pub(super) fn step(database: &Database, seen: &ObservedState, now: Timestamp) -> (Option<Step>, Option<Switchover>) {
    let known = database.status.as_ref().and_then(|status| status.switchover.clone());
    let annotations = database.metadata.annotations.as_ref();
    let Some(asked) = annotations.and_then(|annotations| annotations.get(SWITCHOVER)) else {
        return (None, known.map(cancelled));
    };
    let done = |says: &str| Some(Switchover { asked: asked.clone(), says: says.to_owned(), ..Switchover::default() });
    let primary = seen.view.as_ref().and_then(server);
    let mut progress = String::new();
    if let Some(wait) = waiting(database, asked) {
        let blocker = &wait.blocker;
        // Attempts take up almost all of the wait, so the blocker stays visible during them.
        progress = format!("; last blocker: {blocker}");
        if primary.is_some_and(|primary| primary != wait.primary) {
            return (None, done("refused: the primary changed while the switchover waited"));
        }
        // The controller may have been down since the last attempt. Nobody expects a switchover that late.
        if !wait.since.parse().is_ok_and(|since| now.duration_since(since) < MAX_WAIT) {
            return (None, done(&format!("refused: the switchover would stall writes: {blocker}")));
        }
    } else if let Some(told) = known.as_ref().filter(|known| known.asked == *asked) {
        let former = told.from.as_deref().or_else(|| told.says.strip_suffix(HANDS_OVER));
        return match primary.filter(|primary| former.is_some_and(|former| former != *primary)) {
            Some(primary) => (None, done(&format!("{primary} is primary"))),
            None => (None, known),
        };
    }
    if database.status.is_none() {
        return (None, done("ignored: it was already set when the database was created"));
    }
    let Some((view, primary)) = seen.view.as_ref().zip(primary) else {
        return (None, done("refused: there is no primary; retry when there is one"));
    };
    let to = asked.split('/').next().unwrap_or_default();
    if to == primary {
        return (None, done(&format!("{to} is primary")));
    }
    if to != ANY && !view.members.iter().any(|member| member.name == to) {
        let members: Vec<&str> = view.members.iter().map(|member| member.name.as_str()).collect();
        return (None, done(&format!("refused: {} has no member '{to}'; it has {}", name(database), members.join(", "))));
    }
    if view.witness().is_some_and(|witness| witness.name == to) {
        return (None, done(&format!("refused: {to} is a witness and has no database; name a replica")));
    }
    let to = (to != ANY).then(|| to.to_owned());
    let running =
        done(&format!("{primary} hands over{progress}")).map(|status| Switchover { from: Some(primary.to_owned()), ..status });
    (Some(Step::HandOver { pod: primary.to_owned(), to }), running)
}

/// The status after the agent of `primary` has declined the request `asked` for now, because of `blocker`.
pub(super) fn postponed(database: &Database, asked: String, primary: String, blocker: &str, now: Timestamp) -> Switchover {
    let since = waiting(database, &asked).and_then(|wait| wait.since.parse().ok()).unwrap_or(now);
    let waiting = Some(SwitchoverWait { primary, since: since.to_string(), blocker: blocker.to_owned() });
    Switchover { asked, says: format!("waiting, writes continue: {blocker}"), waiting, from: None }
}

fn waiting<'a>(database: &'a Database, asked: &str) -> Option<&'a SwitchoverWait> {
    database.status.as_ref()?.switchover.as_ref().filter(|known| known.asked == asked)?.waiting.as_ref()
}

/// Removing the annotation cancels a switchover that waits.
fn cancelled(mut switchover: Switchover) -> Switchover {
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
        let member = |id| Member { id, name: format!("shop-{id}"), state: state(id).to_owned(), ..Member::default() };
        let view = View {
            leader: Some(0),
            primary: Some(primary),
            life: 0,
            kept_by: None,
            serving: None,
            history: Vec::new(),
            members: vec![member(0), member(1)],
        };
        ObservedState { view: Some(view), ..ObservedState::default() }
    }

    fn shop() -> Database {
        Database::new("shop", serde_json::from_value(json!({ "engine": "mysql" })).unwrap())
    }

    /// A database whose switchover was declined at each of these seconds.
    fn declined_at(seconds: &[i64]) -> Database {
        let mut database = shop();
        database.metadata.annotations = Some([(SWITCHOVER.to_owned(), ANY.to_owned())].into());
        for second in seconds {
            let now = START + SignedDuration::from_secs(*second);
            let switchover = Some(postponed(&database, ANY.to_owned(), "shop-0".to_owned(), "replay is blocked", now));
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
    fn a_repeated_attempt_names_the_blocker_until_it_succeeds() {
        let mut database = declined_at(&[0]);
        let switchover = step(&database, &with_primary(0), START).1;
        assert_eq!(switchover.as_ref().unwrap().says, "shop-0 hands over; last blocker: replay is blocked");
        database.status = Some(DatabaseStatus { switchover, ..DatabaseStatus::default() });
        assert_eq!(step(&database, &with_primary(1), START).1.unwrap().says, "shop-1 is primary");
    }

    #[test]
    fn a_failover_or_a_removed_annotation_ends_the_wait() {
        let mut unannotated = declined_at(&[0]);
        unannotated.metadata.annotations = None;
        for (request, status) in [step(&declined_at(&[0]), &with_primary(1), START), step(&unannotated, &with_primary(0), START)]
        {
            assert_eq!((request, status.unwrap().waiting), (None, None));
        }
    }

    #[test]
    fn each_wish_counts_once_and_one_that_cannot_be_says_why() {
        let (seen, mut database) = (with_primary(0), shop());
        let ask = |database: &mut Database, wish: &str| {
            database.metadata.annotations = Some([(SWITCHOVER.to_owned(), wish.to_owned())].into());
            step(database, &seen, START)
        };
        assert_eq!(ask(&mut database, "shop-1").0, None, "a manifest that is applied anew is no wish");
        database.status = Some(DatabaseStatus::default());
        let (hand_over, noted) = ask(&mut database, "shop-1/2");
        assert_eq!(hand_over, Some(Step::HandOver { pod: "shop-0".to_owned(), to: Some("shop-1".to_owned()) }));
        assert_eq!(ask(&mut database, "any").0, Some(Step::HandOver { pod: "shop-0".to_owned(), to: None }));
        assert!(ask(&mut database, "shop-7").1.is_some_and(|noted| noted.says.contains("no member 'shop-7'")));
        database.status = Some(DatabaseStatus { switchover: noted, ..DatabaseStatus::default() });
        assert_eq!(ask(&mut database, "shop-1/2").0, None);
        assert_eq!(step(&database, &with_primary(1), START).1.map(|noted| noted.says), Some("shop-1 is primary".to_owned()));
    }
}
