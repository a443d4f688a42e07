//! In-place restore, requested by `spec.restoreTo` or an annotation. An agent runs it and reports progress.
//!
//! The pre-restore data is retained until the user requests `done`; `undo` rolls back to it. Each request value runs only once.

pub(crate) mod from_snapshot;
pub mod origin;

use std::collections::BTreeMap;

use regent_core::backup::{RestoreAction, RestoreStatus};

use super::backup::catalog::backup_pod;
use super::kind::{BroughtBack, Database, Engine};
use super::observed::ObservedState;
use super::plan::Step;
use super::rollout;
pub use crate::compat::database_restore::*;

/// Annotation: a point in time (2026-11-21T10:00:00Z), `latest`, or `before` and a transaction; afterwards `undo` or `done`. A
/// suffix after `/` makes the request distinct from earlier ones.
pub const RESTORE: &str = "regent.dev/restore";
const DUPLICATE_MESSAGE: &str = "refused: this value was requested before, and each value runs only once: append /2 to repeat it";
const NOT_RECEIVED_MESSAGE: &str =
    "is not restoring, and may not have received this request: append /2 to repeat it, or set none to discard it";
const SUPERSEDED_MESSAGE: &str = "has since received another restore request, so the outcome of this one is unknown";
/// How many earlier requests are remembered.
const HISTORY_LEN: usize = 50;

/// What a member reports about restores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreReport {
    /// The status of its last restore.
    pub status: Option<RestoreStatus>,
    /// Whether it retains pre-restore data.
    pub kept: bool,
}

/// Whether a request is new or in progress, so that the members must be polled.
pub(super) fn is_pending(database: &Database) -> bool {
    let stored = stored_restore(database);
    stored.is_some_and(|stored| !stored.over)
        || current_request(database).is_some_and(|request| stored.is_none_or(|stored| stored.asked != request))
}

/// The requests to send to members, and the status to record before they are sent.
pub(super) fn step(database: &Database, observed: &ObservedState) -> (Vec<Step>, Option<BroughtBack>) {
    let (steps, record) = plan_request(database, observed);
    let before = stored_restore(database).cloned().unwrap_or_default();
    let (field, annotation) = match changed_restore_to(database) {
        Some(field) => (field.to_owned(), restore_annotation(database).unwrap_or_default().to_owned()),
        None if restore_annotation(database) == Some(&before.beside) => (before.field, before.beside),
        None => (before.field, String::new()),
    };
    (steps, record.map(|record| BroughtBack { field, beside: annotation, ..record }))
}

fn plan_request(database: &Database, observed: &ObservedState) -> (Vec<Step>, Option<BroughtBack>) {
    let stored = stored_restore(database).cloned();
    let new = current_request(database).filter(|request| stored.as_ref().is_none_or(|stored| stored.asked != *request));
    let Some(request) = new else { return (Vec::new(), stored.map(|stored| track_progress(stored, &observed.restores))) };
    let earlier = stored.as_ref().map(request_history).unwrap_or_default();
    let record = |runner: &str, message: &str, finished: bool| {
        let id = observed
            .restores
            .get(runner)
            .and_then(RestoreReport::running_restore)
            .map(|status| status.id.clone())
            .unwrap_or_default();
        let (request, runner, message) = (request.to_owned(), runner.to_owned(), message.to_owned());
        Some(BroughtBack {
            asked: request,
            by: runner,
            number: id,
            says: message,
            over: finished,
            earlier: earlier.clone(),
            ..BroughtBack::default()
        })
    };
    // Records a refused request, and keeps tracking the previous restore.
    let keep_tracking = |stored: &BroughtBack, message: &str| {
        record(&stored.by, message, false).map(|record| BroughtBack { number: stored.number.clone(), ..record })
    };
    let finish_with = |message: &str| (Vec::new(), record("", message, true));
    if database.status.is_none() {
        return finish_with("ignored: it was already set when the database was created");
    }
    if earlier.iter().any(|each| each == request) {
        return match &stored {
            Some(stored) if !stored.over => (Vec::new(), keep_tracking(stored, DUPLICATE_MESSAGE)),
            _ => finish_with(DUPLICATE_MESSAGE),
        };
    }
    let target = parse_target(request);
    let restoring = observed.restores.iter().find(|(_, report)| report.running_restore().is_some()).map(|(pod, _)| pod);
    let started = stored.as_ref().filter(|stored| !stored.over);
    match (target == Some(RestoreAction::Undo), restoring, started) {
        // Only `undo` may interrupt a restore. Refuse other requests, and keep tracking the running restore.
        (false, Some(pod), _) => {
            let message = format!("refused: a restore is in progress; {} cancels it", next_annotation(database, "undo"));
            return (Vec::new(), record(pod, &message, false));
        }
        // A restore was started, but no member reports it as running. Refuse `undo`, because it could roll back the previous
        // restore instead. If the restoring member sent no report, refuse other requests too, or two members could restore at
        // once.
        (undo, None, Some(started)) if undo || (target.is_some() && !observed.restores.contains_key(&started.by)) => {
            let message = "refused: the restoring member does not report its status: retry when it does, or set none to stop \
                tracking that restore";
            return (Vec::new(), keep_tracking(started, message));
        }
        _ => {}
    }
    let Some(target) = target else {
        return finish_with(
            "refused: specify a point in time (2026-11-21T10:00:00Z), latest, or before and a transaction; afterwards undo or \
             done",
        );
    };
    // Refuse a restore during a major upgrade, except for PostgreSQL, whose pods have the binaries of both versions.
    let has_mixed_versions = database.spec.engine != Engine::Postgres && rollout::is_mid_upgrade(database, observed);
    if has_mixed_versions && target != RestoreAction::Done && restoring.is_none() {
        return finish_with(
            "refused: one member is testing another major version, and the others could not read its data: finish the upgrade, \
             or roll it back",
        );
    }
    let pods = select_pods(observed, &target);
    let Some(first) = pods.first() else {
        return finish_with(match target {
            RestoreAction::Undo | RestoreAction::Done => {
                "refused: no pre-restore data is retained, and no restore is in progress"
            }
            _ => "refused: no member that could restore is reachable",
        });
    };
    let finished = target == RestoreAction::Done;
    let record = record(first, if finished { "deleting the pre-restore data was requested" } else { "starting" }, finished);
    (pods.into_iter().map(|pod| Step::BringBack { pod, to: target.clone() }).collect(), record)
}

/// All requests so far, oldest first.
fn request_history(stored: &BroughtBack) -> Vec<String> {
    let mut earlier = stored.earlier.clone();
    // Remember every valid request. A `done` reapplied from an old manifest would delete a later restore's pre-restore data.
    if parse_target(&stored.asked).is_some() && !earlier.contains(&stored.asked) {
        earlier.push(stored.asked.clone());
    }
    earlier.split_off(earlier.len().saturating_sub(HISTORY_LEN))
}

/// The annotation for `action` (`done`, `undo`), with a suffix if that value was used before.
pub(super) fn next_annotation(database: &Database, action: &str) -> String {
    unused_annotation(stored_restore(database), action)
}

fn unused_annotation(stored: Option<&BroughtBack>, action: &str) -> String {
    let used = stored.map(request_history).unwrap_or_default();
    let candidates = std::iter::once(action.to_owned()).chain((2..=HISTORY_LEN + 1).map(|number| format!("{action}/{number}")));
    format!("{RESTORE}={}", candidates.into_iter().find(|value| !used.contains(value)).unwrap_or_default())
}

/// The current request, from `spec.restoreTo` or the annotation, whichever changed. The field wins if both did.
fn current_request(database: &Database) -> Option<&str> {
    let is_request = |value: &&str| stored_restore(database).is_none_or(|stored| stored.beside != *value);
    changed_restore_to(database).or_else(|| restore_annotation(database).filter(is_request))
}

fn changed_restore_to(database: &Database) -> Option<&str> {
    let is_new = |field: &&str| !field.is_empty() && stored_restore(database).is_none_or(|stored| stored.field != *field);
    database.spec.restore_to.as_deref().filter(is_new)
}

fn stored_restore(database: &Database) -> Option<&BroughtBack> {
    database.status.as_ref()?.restore.as_ref()
}

fn restore_annotation(database: &Database) -> Option<&str> {
    database.metadata.annotations.as_ref()?.get(RESTORE).map(String::as_str)
}

/// The annotation value for `target`, made unique by `id`.
pub(crate) fn annotation_value(target: &str, id: &str) -> String {
    let value = format!("{target}/{id}");
    // Add `id-` if the ID would be parsed as part of the target. For example, `before 705/ABCDEF12` reads as an LSN, and
    // `CET/Retry` as the name of a time zone.
    if parse_target(&value) == parse_target(target) { value } else { format!("{target}/id-{id}") }
}

/// Whether all slashes belong to the target, as in an LSN or a time zone, so that none is taken for the start of a suffix.
pub(crate) fn keeps_its_slashes(target: &str) -> bool {
    let kept = match parse_target(target) {
        Some(RestoreAction::Before(text) | RestoreAction::At(text)) => text,
        _ => String::new(),
    };
    kept.matches('/').count() == target.matches('/').count()
}

fn parse_target(request: &str) -> Option<RestoreAction> {
    let mut parts = request.split('/');
    let text = parts.next().unwrap_or_default().trim();
    match text {
        "latest" => Some(RestoreAction::Latest),
        "undo" => Some(RestoreAction::Undo),
        "done" => Some(RestoreAction::Done),
        _ => match text.strip_prefix("before ") {
            Some(transaction) => {
                let low = parts.next().filter(|low| is_lsn(transaction.trim(), low));
                let low = low.map(|low| format!("/{low}")).unwrap_or_default();
                Some(RestoreAction::Before(transaction.trim().to_owned() + &low))
            }
            // The agent checks whether the time is restorable.
            None => {
                text.contains(|c: char| c.is_ascii_digit()).then(|| RestoreAction::At(strip_repeat_suffix(request).to_owned()))
            }
        },
    }
}

/// Tells the LSN `0/1A2B3C4D` from a transaction ID with a suffix. PostgreSQL prints LSNs in upper case, and `initdb` uses up the
/// first hundreds of IDs.
fn is_lsn(high: &str, low: &str) -> bool {
    const FIRST_USER_XID: u32 = 500;
    let is_half = |text: &str| (1..=8).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let may_be_xid = high.parse::<u32>().is_ok_and(|number| number >= FIRST_USER_XID);
    is_half(high) && is_half(low) && (!may_be_xid || low.len() > 4 && !low.contains(char::is_lowercase))
}

/// Strips the `/2` that makes a repeated value distinct. The slashes of `2026/11/21` and `Europe/Berlin` stay.
fn strip_repeat_suffix(request: &str) -> &str {
    let is_suffix = |at: &usize| {
        let (before, after) = (&request[..*at], &request[at + 1..]);
        let word = before.rsplit([' ', '[']).next().unwrap_or_default();
        let in_zone = word != "UTC" && [word, after].iter().all(|text| text.starts_with(char::is_uppercase));
        !in_zone && (before.contains(':') || !after.contains(':'))
    };
    request[..request.match_indices('/').map(|(at, _)| at).find(is_suffix).unwrap_or(request.len())].trim()
}

/// Selects the pods that receive the request, as `regentctl restore` does. A new restore goes to a member that retains
/// pre-restore data, or else to the one that takes backups.
fn select_pods(observed: &ObservedState, target: &RestoreAction) -> Vec<String> {
    let pods_where = |matches: fn(&RestoreReport) -> bool| {
        observed.restores.iter().filter(move |(_, report)| matches(report)).map(|(pod, _)| pod.clone())
    };
    let view = observed.view.as_ref();
    match target {
        RestoreAction::Done => pods_where(|report| report.kept).collect(),
        RestoreAction::Undo => {
            let holder = view.and_then(|view| view.members.iter().find(|member| Some(member.id) == view.kept_by));
            pods_where(|report| report.running_restore().is_some())
                .next()
                .or_else(|| holder.map(|holder| holder.name.clone()))
                .into_iter()
                .collect()
        }
        _ => {
            pods_where(|report| report.kept).next().or_else(|| view.and_then(backup_pod).map(str::to_owned)).into_iter().collect()
        }
    }
}

/// Updates the status from the member's report. A member that restarts resumes the restore by itself.
fn track_progress(stored: BroughtBack, reports: &BTreeMap<String, RestoreReport>) -> BroughtBack {
    let status = reports.get(&stored.by).and_then(|report| report.status.as_ref()).filter(|_| !stored.over);
    let Some(status) = status else { return stored };
    let is_another = !status.id.is_empty() && status.id != stored.number && (status.over || !stored.number.is_empty());
    if is_another || *status == RestoreReport::never_requested() {
        // The report is about another restore: the previous one, if this request never reached the member.
        let finished = !stored.number.is_empty();
        let message = if finished { SUPERSEDED_MESSAGE } else { NOT_RECEIVED_MESSAGE };
        return BroughtBack { says: format!("{} {message}", stored.by), over: finished, ..stored };
    }
    let message = match (status.over, status.error.as_str()) {
        (false, _) => format!("{}: {}", stored.by, status.doing),
        (true, "") => format!(
            "the database now has {}: check the data. {} deletes the pre-restore data on {}, {} rolls back to it",
            status.wish,
            unused_annotation(Some(&stored), "done"),
            stored.by,
            unused_annotation(Some(&stored), "undo")
        ),
        (true, error) if parse_target(&stored.asked) == Some(RestoreAction::Undo) => error.to_owned(),
        (true, error) => format!("the restore failed, and the data is unchanged: {error}"),
    };
    BroughtBack { says: message, over: status.over, number: status.id.clone(), ..stored }
}

impl RestoreReport {
    /// The status of a member that never received a restore request.
    pub(super) fn never_requested() -> RestoreStatus {
        RestoreStatus { over: true, ..RestoreStatus::default() }
    }

    fn running_restore(&self) -> Option<&RestoreStatus> {
        self.status.as_ref().filter(|status| !status.over)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::kind::DatabaseStatus;
    use super::super::plan::tests::{database, healthy_state};
    use super::*;

    fn submit(database: &mut Database, observed: &ObservedState, value: &str) -> (Vec<(String, RestoreAction)>, BroughtBack) {
        database.metadata.annotations = Some([(RESTORE.to_owned(), value.to_owned())].into());
        let (steps, record) = step(database, observed);
        let requests = steps.into_iter().map(|step| match step {
            Step::BringBack { pod, to: target } => (pod, target),
            other => panic!("{other:?}"),
        });
        (requests.collect(), record.unwrap())
    }

    #[test]
    fn restore_request_is_sent_to_one_replica_once_and_tracked_until_it_finishes() {
        let mut database = database(json!({ "engine": "postgres" }));
        let mut observed = healthy_state(&database);
        let at = "2026-11-21T10:00:00Z";
        assert!(submit(&mut database, &observed, at).0.is_empty(), "a reapplied manifest is not a request");
        database.status = Some(DatabaseStatus::default());
        let (steps, record) = submit(&mut database, &observed, at);
        assert_eq!(steps, [("shop-2".to_owned(), RestoreAction::At(at.to_owned()))]);
        database.status = Some(DatabaseStatus { restore: Some(record), ..DatabaseStatus::default() });
        assert!(is_pending(&database));
        let running = RestoreReport { status: Some(RestoreStatus::default()), kept: false };
        observed.restores = [("shop-2".to_owned(), running)].into();
        let (steps, second) = submit(&mut database, &observed, "latest");
        assert!(steps.is_empty() && second.by == "shop-2" && !second.over, "{second:?}");
        assert_eq!(submit(&mut database, &observed, "undo").0, [("shop-2".to_owned(), RestoreAction::Undo)]);
        observed.restores.clear();
        for another in ["undo", "latest"] {
            let (steps, unknown) = submit(&mut database, &observed, another);
            assert!(steps.is_empty() && !unknown.over && unknown.by == "shop-2", "the restore may be running: {unknown:?}");
        }
        let status = RestoreStatus { wish: format!("what was committed up to {at}"), over: true, ..RestoreStatus::default() };
        observed.restores = [("shop-2".to_owned(), RestoreReport { status: Some(status), kept: true })].into();
        let (steps, record) = submit(&mut database, &observed, at);
        assert!(steps.is_empty() && record.over && record.says.contains("regent.dev/restore=undo"), "{record:?}");
        database.status = Some(DatabaseStatus { restore: Some(record), ..DatabaseStatus::default() });
        assert!(!is_pending(&database));
        let (steps, done) = submit(&mut database, &observed, "done");
        assert_eq!(steps, [("shop-2".to_owned(), RestoreAction::Done)]);
        database.status = Some(DatabaseStatus { restore: Some(done), ..DatabaseStatus::default() });
        let (steps, repeat) = submit(&mut database, &observed, at);
        assert!(steps.is_empty() && repeat.over && repeat.says.starts_with("refused"), "an old manifest is refused: {repeat:?}");
        assert_eq!(
            submit(&mut database, &observed, &format!("{at}/2")).0,
            [("shop-2".to_owned(), RestoreAction::At(at.to_owned()))]
        );
        database.status =
            Some(DatabaseStatus { restore: Some(submit(&mut database, &observed, "latest").1), ..DatabaseStatus::default() });
        assert!(
            submit(&mut database, &observed, "done").0.is_empty(),
            "an earlier confirmation does not apply to a later restore"
        );
        assert_eq!(
            [next_annotation(&database, "done"), next_annotation(&database, "undo")],
            ["regent.dev/restore=done/2", "regent.dev/restore=undo"]
        );
        assert_eq!(submit(&mut database, &observed, "done/2").0, [("shop-2".to_owned(), RestoreAction::Done)]);
        observed.restores.get_mut("shop-2").unwrap().status = Some(RestoreReport::never_requested());
        database.status = Some(DatabaseStatus::default());
        observed.view.as_mut().unwrap().kept_by = Some(2);
        assert_eq!(submit(&mut database, &observed, "undo").0, [("shop-1".to_owned(), RestoreAction::Undo)]);
    }

    #[test]
    fn previous_restore_result_is_not_reported_for_a_lost_request() {
        let stored = BroughtBack { asked: "latest/2".to_owned(), by: "shop-2".to_owned(), ..BroughtBack::default() };
        let report = |id: &str, over: bool| -> BTreeMap<String, RestoreReport> {
            let status = RestoreStatus { id: id.to_owned(), wish: "latest".to_owned(), over, ..RestoreStatus::default() };
            [("shop-2".to_owned(), RestoreReport { status: Some(status), kept: true })].into()
        };
        let lost = track_progress(stored.clone(), &report("1", true));
        assert!(!lost.over && lost.says.contains("append /2"), "{lost:?}");
        let started = track_progress(stored, &report("2", false));
        assert_eq!((started.over, started.number.as_str()), (false, "2"));
        assert!(track_progress(started.clone(), &report("2", true)).says.contains("check the data"));
        assert!(track_progress(started, &report("3", true)).says.contains("another restore"));
        let on_old_agent = BroughtBack { by: "shop-2".to_owned(), ..BroughtBack::default() };
        assert!(track_progress(on_old_agent, &report("", true)).over, "an older agent reports no restore ID");
    }

    #[test]
    fn request_id_never_changes_the_recovery_target() {
        for (target, id) in [("before 705", "ABCDEF12"), ("2026-11-21 10:00:00 CET", "Retry"), ("latest", "7")] {
            assert_eq!(parse_target(&annotation_value(target, id)), parse_target(target), "{target}/{id}");
        }
        assert_eq!(annotation_value("before 705", "try-1"), "before 705/try-1");
    }

    #[test]
    fn targets_are_parsed_and_invalid_requests_are_refused() {
        for (text, expected) in [
            ("latest/2", Some(RestoreAction::Latest)),
            ("before 0-1-100", Some(RestoreAction::Before("0-1-100".to_owned()))),
            ("before 705/2", Some(RestoreAction::Before("705".to_owned()))),
            ("before 705/abcdef12", Some(RestoreAction::Before("705".to_owned()))),
            ("before 1/A0/2", Some(RestoreAction::Before("1/A0".to_owned()))),
            ("before 0/1A2B3C4D/2", Some(RestoreAction::Before("0/1A2B3C4D".to_owned()))),
            ("2026-11-21 10:00:00+01/again", Some(RestoreAction::At("2026-11-21 10:00:00+01".to_owned()))),
            ("2026/11/21 10:00:00 Europe/Berlin/2", Some(RestoreAction::At("2026/11/21 10:00:00 Europe/Berlin".to_owned()))),
            ("2026-11-21T10:00:00Z/INC-7", Some(RestoreAction::At("2026-11-21T10:00:00Z".to_owned()))),
            ("@1795255200/2", Some(RestoreAction::At("@1795255200".to_owned()))),
            ("yesterday", None),
            ("", None),
        ] {
            assert_eq!(parse_target(text), expected, "{text}");
        }
        let mut database = database(json!({ "engine": "postgres" }));
        database.status = Some(DatabaseStatus::default());
        let observed = healthy_state(&database);
        let (steps, record) = submit(&mut database, &observed, "undo");
        assert!(steps.is_empty() && record.says.contains("no pre-restore data is retained"), "{record:?}");
    }

    #[test]
    fn each_value_of_the_restore_to_field_or_restore_annotation_starts_at_most_one_restore() {
        let mut database = database(json!({ "engine": "postgres", "restoreTo": "latest" }));
        let observed = healthy_state(&database);
        let reconcile = |database: &mut Database| {
            let (steps, record) = step(database, &observed);
            let restore = record.map(|record| BroughtBack { over: true, ..record });
            database.status = Some(DatabaseStatus { restore, ..DatabaseStatus::default() });
            steps.len()
        };
        let annotate = |database: &mut Database, value: &str| {
            database.metadata.annotations = Some([(RESTORE.to_owned(), value.to_owned())].into());
        };
        annotate(&mut database, "2026-11-21T08:00:00Z");
        assert_eq!([reconcile(&mut database), reconcile(&mut database)], [0, 0], "both values were set at creation");
        database.spec.restore_to = Some("2026-11-21T10:00:00Z".to_owned());
        assert_eq!([reconcile(&mut database), reconcile(&mut database)], [1, 0]);
        annotate(&mut database, "2026-11-21T09:00:00Z");
        assert_eq!([reconcile(&mut database), reconcile(&mut database)], [1, 0], "the field's request is not repeated");
        database.spec.restore_to = Some("latest".to_owned());
        assert_eq!([reconcile(&mut database), reconcile(&mut database)], [0, 0], "an old manifest triggers no restore");
    }
}
