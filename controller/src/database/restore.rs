//! In-place restore, requested by `spec.restoreTo` or an annotation. An agent runs it and reports progress.
//!
//! The pre-restore data is retained until `done`, and `undo` rolls back to it. Each value runs only once.

pub(crate) mod from_snapshot;
pub mod origin;

use std::collections::BTreeMap;

use regent_core::backup::{RestoreStatus, RestoreWish};

use super::backup::catalog::maker;
use super::kind::{BroughtBack, Database, Engine};
use super::observed::ObservedState;
use super::plan::Step;
use super::rollout;

/// Annotation: the instant to which the database goes back (2026-11-21T10:00:00Z), `latest`, or `before` and a transaction; then `undo` or
/// `done`. Behind a `/` anything that makes it another wish than the last one.
pub const RESTORE: &str = "regent.dev/restore";
const AGAIN: &str = "refused: this value was requested before, and each value runs only once: append /2 to repeat it";
const UNHEARD: &str =
    "is not restoring, and may not have received this request: append /2 to repeat it, or set none to discard it";
const REPLACED: &str = "has since received another restore request, so the outcome of this one is unknown";
/// So many wishes are remembered.
const EARLIER: usize = 50;

/// What a member says of restores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// Of the last one that it was asked for.
    pub status: Option<RestoreStatus>,
    /// Whether it keeps the data of the time before one.
    pub kept: bool,
}

/// Whether members are to be asked: a wish is new, or is being fulfilled.
pub(super) fn is_open(database: &Database) -> bool {
    let known = known(database);
    known.is_some_and(|known| !known.over) || asked(database).is_some_and(|asked| known.is_none_or(|known| known.asked != asked))
}

/// What is asked of which members, and what is written down of it before.
pub(super) fn step(database: &Database, seen: &ObservedState) -> (Vec<Step>, Option<BroughtBack>) {
    let (steps, noted) = answer(database, seen);
    let before = known(database).cloned().unwrap_or_default();
    let (field, beside) = match new_field(database) {
        Some(field) => (field.to_owned(), annotated(database).unwrap_or_default().to_owned()),
        None if annotated(database) == Some(&before.beside) => (before.field, before.beside),
        None => (before.field, String::new()),
    };
    (steps, noted.map(|noted| BroughtBack { field, beside, ..noted }))
}

fn answer(database: &Database, seen: &ObservedState) -> (Vec<Step>, Option<BroughtBack>) {
    let known = known(database).cloned();
    let new = asked(database).filter(|asked| known.as_ref().is_none_or(|known| known.asked != *asked));
    let Some(asked) = new else { return (Vec::new(), known.map(|known| follow(known, &seen.restores))) };
    let earlier = known.as_ref().map(earlier).unwrap_or_default();
    let noted = |by: &str, says: &str, over: bool| {
        let number = seen.restores.get(by).and_then(Told::goes_on).map(|status| status.id.clone()).unwrap_or_default();
        let (asked, by, says) = (asked.to_owned(), by.to_owned(), says.to_owned());
        Some(BroughtBack { asked, by, number, says, over, earlier: earlier.clone(), ..BroughtBack::default() })
    };
    // The restore before this wish is followed on.
    let still = |known: &BroughtBack, says: &str| {
        noted(&known.by, says, false).map(|noted| BroughtBack { number: known.number.clone(), ..noted })
    };
    let ended = |says: &str| (Vec::new(), noted("", says, true));
    if database.status.is_none() {
        return ended("ignored: it was already set when the database was created");
    }
    if earlier.iter().any(|one| one == asked) {
        return match &known {
            Some(known) if !known.over => (Vec::new(), still(known, AGAIN)),
            _ => ended(AGAIN),
        };
    }
    let to = wish(asked);
    let at_it = seen.restores.iter().find(|(_, told)| told.goes_on().is_some()).map(|(pod, _)| pod);
    let begun = known.as_ref().filter(|known| !known.over);
    match (to == Some(RestoreWish::Undo), at_it, begun) {
        // That one is followed on.
        (false, Some(pod), _) => {
            let says = format!("refused: a restore is in progress; {} cancels it", next(database, "undo"));
            return (Vec::new(), noted(pod, &says, false));
        }
        // Without it, undo would mean the restore before, and two members might restore at a time.
        (undo, None, Some(begun)) if undo || (to.is_some() && !seen.restores.contains_key(&begun.by)) => {
            let says = "refused: the restoring member does not report its status: retry when it does, or set none to stop \
                tracking that restore";
            return (Vec::new(), still(begun, says));
        }
        _ => {}
    }
    let Some(to) = to else {
        return ended(
            "refused: specify a point in time (2026-11-21T10:00:00Z), latest, or before and a transaction; afterwards undo or \
             done",
        );
    };
    // Pods of PostgreSQL have the programs for both.
    let parts = database.spec.engine != Engine::Postgres && rollout::is_between(database, seen);
    if parts && to != RestoreWish::Done && at_it.is_none() {
        return ended(
            "refused: one member is testing another major version, and the others could not read its data: finish the upgrade, \
             or roll it back",
        );
    }
    let by = members(seen, &to);
    let Some(first) = by.first() else {
        return ended(match to {
            RestoreWish::Undo | RestoreWish::Done => "refused: no pre-restore data is retained, and no restore is in progress",
            _ => "refused: no member that could restore is reachable",
        });
    };
    let over = to == RestoreWish::Done;
    let noted = noted(first, if over { "deleting the pre-restore data was requested" } else { "starting" }, over);
    (by.into_iter().map(|pod| Step::BringBack { pod, to: to.clone() }).collect(), noted)
}

/// What was asked for before the next wish, the newest at the end.
fn earlier(known: &BroughtBack) -> Vec<String> {
    let mut earlier = known.earlier.clone();
    // `done` above all: out of an old manifest it would remove what a later restore has kept.
    if wish(&known.asked).is_some() && !earlier.contains(&known.asked) {
        earlier.push(known.asked.clone());
    }
    earlier.split_off(earlier.len().saturating_sub(EARLIER))
}

/// The annotation with `word` (`done`, `undo`) in a form that has not counted yet.
pub(super) fn next(database: &Database, word: &str) -> String {
    unused(known(database), word)
}

fn unused(known: Option<&BroughtBack>, word: &str) -> String {
    let said = known.map(earlier).unwrap_or_default();
    let forms = std::iter::once(word.to_owned()).chain((2..=EARLIER + 1).map(|number| format!("{word}/{number}")));
    format!("{RESTORE}={}", forms.into_iter().find(|form| !said.contains(form)).unwrap_or_default())
}

/// Of the two ways the one that has changed; the field, where both have.
fn asked(database: &Database) -> Option<&str> {
    let is_wish = |said: &&str| known(database).is_none_or(|known| known.beside != *said);
    new_field(database).or_else(|| annotated(database).filter(is_wish))
}

fn new_field(database: &Database) -> Option<&str> {
    let is_new = |field: &&str| !field.is_empty() && known(database).is_none_or(|known| known.field != *field);
    database.spec.restore_to.as_deref().filter(is_new)
}

fn known(database: &Database) -> Option<&BroughtBack> {
    database.status.as_ref()?.restore.as_ref()
}

fn annotated(database: &Database) -> Option<&str> {
    database.metadata.annotations.as_ref()?.get(RESTORE).map(String::as_str)
}

fn wish(asked: &str) -> Option<RestoreWish> {
    let mut parts = asked.split('/');
    let text = parts.next().unwrap_or_default().trim();
    match text {
        "latest" => Some(RestoreWish::Latest),
        "undo" => Some(RestoreWish::Undo),
        "done" => Some(RestoreWish::Done),
        _ => match text.strip_prefix("before ") {
            Some(transaction) => {
                // An LSN has such a sign itself: 0/1A2B3C4D.
                let low = parts.next().filter(|low| low.len() > 4 && low.bytes().all(|byte| byte.is_ascii_hexdigit()));
                let low = low.map(|low| format!("/{low}")).unwrap_or_default();
                Some(RestoreWish::Before(transaction.trim().to_owned() + &low))
            }
            // Which instants can be had knows the agent.
            None => text.contains(|c: char| c.is_ascii_digit()).then(|| RestoreWish::At(time(asked).to_owned())),
        },
    }
}

/// Without the `/2` that makes a value count again. The slashes of `2026/11/21` and `Europe/Berlin` stay.
fn time(asked: &str) -> &str {
    let is_suffix = |at: &usize| {
        let (before, after) = (&asked[..*at], &asked[at + 1..]);
        let word = before.rsplit([' ', '[']).next().unwrap_or_default();
        let in_zone = word != "UTC" && [word, after].iter().all(|text| text.starts_with(char::is_uppercase));
        !in_zone && (before.contains(':') || !after.contains(':'))
    };
    asked[..asked.match_indices('/').map(|(at, _)| at).find(is_suffix).unwrap_or(asked.len())].trim()
}

/// Who is asked, as `regentctl restore` chooses: whoever keeps something decides about it, else whoever makes backups.
fn members(seen: &ObservedState, to: &RestoreWish) -> Vec<String> {
    let told = |fits: fn(&Told) -> bool| seen.restores.iter().filter(move |(_, told)| fits(told)).map(|(pod, _)| pod.clone());
    let view = seen.view.as_ref();
    match to {
        RestoreWish::Done => told(|told| told.kept).collect(),
        RestoreWish::Undo => {
            let keeper = view.and_then(|view| view.members.iter().find(|member| Some(member.id) == view.kept_by));
            told(|told| told.goes_on().is_some())
                .next()
                .or_else(|| keeper.map(|keeper| keeper.name.clone()))
                .into_iter()
                .collect()
        }
        _ => told(|told| told.kept).next().or_else(|| view.and_then(maker).map(str::to_owned)).into_iter().collect(),
    }
}

/// How far it is. A member that starts anew meanwhile goes on by itself.
fn follow(known: BroughtBack, told: &BTreeMap<String, Told>) -> BroughtBack {
    let status = told.get(&known.by).and_then(|told| told.status.as_ref()).filter(|_| !known.over);
    let Some(status) = status else { return known };
    let is_another = !status.id.is_empty() && status.id != known.number && (status.over || !known.number.is_empty());
    if is_another || *status == Told::never() {
        // That is the end of another one: of the restore before, if this wish has never reached the member.
        let over = !known.number.is_empty();
        let says = if over { REPLACED } else { UNHEARD };
        return BroughtBack { says: format!("{} {says}", known.by), over, ..known };
    }
    let says = match (status.over, status.error.as_str()) {
        (false, _) => format!("{}: {}", known.by, status.doing),
        (true, "") => format!(
            "the database now has {}: check the data. {} deletes the pre-restore data on {}, {} rolls back to it",
            status.wish,
            unused(Some(&known), "done"),
            known.by,
            unused(Some(&known), "undo")
        ),
        (true, error) if wish(&known.asked) == Some(RestoreWish::Undo) => error.to_owned(),
        (true, error) => format!("the restore failed, and the data is unchanged: {error}"),
    };
    BroughtBack { says, over: status.over, number: status.id.clone(), ..known }
}

// === impl Told ===

impl Told {
    /// Of a member that was never asked for one.
    pub(super) fn never() -> RestoreStatus {
        RestoreStatus { over: true, ..RestoreStatus::default() }
    }

    /// The restore that is under way there.
    fn goes_on(&self) -> Option<&RestoreStatus> {
        self.status.as_ref().filter(|status| !status.over)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::kind::DatabaseStatus;
    use super::super::plan::tests::{database, healthy};
    use super::*;

    fn ask(database: &mut Database, seen: &ObservedState, wish: &str) -> (Vec<(String, RestoreWish)>, BroughtBack) {
        database.metadata.annotations = Some([(RESTORE.to_owned(), wish.to_owned())].into());
        let (steps, noted) = step(database, seen);
        let asked = steps.into_iter().map(|step| match step {
            Step::BringBack { pod, to } => (pod, to),
            other => panic!("{other:?}"),
        });
        (asked.collect(), noted.unwrap())
    }

    #[test]
    fn a_wish_goes_to_one_replica_once_and_is_followed_until_it_has_ended() {
        let mut database = database(json!({ "engine": "postgres" }));
        let mut seen = healthy(&database);
        let at = "2026-11-21T10:00:00Z";
        assert!(ask(&mut database, &seen, at).0.is_empty(), "a manifest that is applied anew is no wish");
        database.status = Some(DatabaseStatus::default());
        let (steps, noted) = ask(&mut database, &seen, at);
        assert_eq!(steps, [("shop-2".to_owned(), RestoreWish::At(at.to_owned()))]);
        database.status = Some(DatabaseStatus { restore: Some(noted), ..DatabaseStatus::default() });
        assert!(is_open(&database));
        let open = Told { status: Some(RestoreStatus::default()), kept: false };
        seen.restores = [("shop-2".to_owned(), open)].into();
        let (steps, second) = ask(&mut database, &seen, "latest");
        assert!(steps.is_empty() && second.by == "shop-2" && !second.over, "{second:?}");
        assert_eq!(ask(&mut database, &seen, "undo").0, [("shop-2".to_owned(), RestoreWish::Undo)]);
        seen.restores.clear();
        for another in ["undo", "latest"] {
            let (steps, unclear) = ask(&mut database, &seen, another);
            assert!(steps.is_empty() && !unclear.over && unclear.by == "shop-2", "it may be at it: {unclear:?}");
        }
        let status = RestoreStatus { wish: format!("what was committed up to {at}"), over: true, ..RestoreStatus::default() };
        seen.restores = [("shop-2".to_owned(), Told { status: Some(status), kept: true })].into();
        let (steps, noted) = ask(&mut database, &seen, at);
        assert!(steps.is_empty() && noted.over && noted.says.contains("regent.dev/restore=undo"), "{noted:?}");
        database.status = Some(DatabaseStatus { restore: Some(noted), ..DatabaseStatus::default() });
        assert!(!is_open(&database));
        let (steps, done) = ask(&mut database, &seen, "done");
        assert_eq!(steps, [("shop-2".to_owned(), RestoreWish::Done)]);
        database.status = Some(DatabaseStatus { restore: Some(done), ..DatabaseStatus::default() });
        let (steps, again) = ask(&mut database, &seen, at);
        assert!(steps.is_empty() && again.over && again.says.starts_with("refused"), "an old manifest: {again:?}");
        assert_eq!(ask(&mut database, &seen, &format!("{at}/2")).0, [("shop-2".to_owned(), RestoreWish::At(at.to_owned()))]);
        database.status =
            Some(DatabaseStatus { restore: Some(ask(&mut database, &seen, "latest").1), ..DatabaseStatus::default() });
        assert!(ask(&mut database, &seen, "done").0.is_empty(), "the word of an earlier restore ends no later one");
        assert_eq!([next(&database, "done"), next(&database, "undo")], ["regent.dev/restore=done/2", "regent.dev/restore=undo"]);
        assert_eq!(ask(&mut database, &seen, "done/2").0, [("shop-2".to_owned(), RestoreWish::Done)]);
        seen.restores.get_mut("shop-2").unwrap().status = Some(Told::never());
        database.status = Some(DatabaseStatus::default());
        seen.view.as_mut().unwrap().kept_by = Some(2);
        assert_eq!(ask(&mut database, &seen, "undo").0, [("shop-1".to_owned(), RestoreWish::Undo)]);
    }

    #[test]
    fn the_end_of_the_restore_before_is_not_told_as_the_end_of_one_that_nobody_has_heard_of() {
        let known = BroughtBack { asked: "latest/2".to_owned(), by: "shop-2".to_owned(), ..BroughtBack::default() };
        let told = |id: &str, over: bool| -> BTreeMap<String, Told> {
            let status = RestoreStatus { id: id.to_owned(), wish: "latest".to_owned(), over, ..RestoreStatus::default() };
            [("shop-2".to_owned(), Told { status: Some(status), kept: true })].into()
        };
        let unheard = follow(known.clone(), &told("1", true));
        assert!(!unheard.over && unheard.says.contains("append /2"), "{unheard:?}");
        let begun = follow(known, &told("2", false));
        assert_eq!((begun.over, begun.number.as_str()), (false, "2"));
        assert!(follow(begun.clone(), &told("2", true)).says.contains("check the data"));
        assert!(follow(begun, &told("3", true)).says.contains("another restore"));
        let by_older = BroughtBack { by: "shop-2".to_owned(), ..BroughtBack::default() };
        assert!(follow(by_older, &told("", true)).over, "an older agent names none");
    }

    #[test]
    fn what_is_no_wish_is_refused_with_those_that_there_are() {
        for (text, expected) in [
            ("latest/2", Some(RestoreWish::Latest)),
            ("before 0-1-100", Some(RestoreWish::Before("0-1-100".to_owned()))),
            ("before 705/2", Some(RestoreWish::Before("705".to_owned()))),
            ("before 0/1A2B3C4D/2", Some(RestoreWish::Before("0/1A2B3C4D".to_owned()))),
            ("2026-11-21 10:00:00+01/again", Some(RestoreWish::At("2026-11-21 10:00:00+01".to_owned()))),
            ("2026/11/21 10:00:00 Europe/Berlin/2", Some(RestoreWish::At("2026/11/21 10:00:00 Europe/Berlin".to_owned()))),
            ("2026-11-21T10:00:00Z/INC-7", Some(RestoreWish::At("2026-11-21T10:00:00Z".to_owned()))),
            ("@1795255200/2", Some(RestoreWish::At("@1795255200".to_owned()))),
            ("yesterday", None),
            ("", None),
        ] {
            assert_eq!(wish(text), expected, "{text}");
        }
        let mut database = database(json!({ "engine": "postgres" }));
        database.status = Some(DatabaseStatus::default());
        let seen = healthy(&database);
        let (steps, noted) = ask(&mut database, &seen, "undo");
        assert!(steps.is_empty() && noted.says.contains("no pre-restore data is retained"), "{noted:?}");
    }

    #[test]
    fn the_field_counts_once_for_each_value_and_wakes_no_annotation() {
        let mut database = database(json!({ "engine": "postgres", "restoreTo": "latest" }));
        let seen = healthy(&database);
        let look = |database: &mut Database| {
            let (steps, noted) = step(database, &seen);
            let restore = noted.map(|noted| BroughtBack { over: true, ..noted });
            database.status = Some(DatabaseStatus { restore, ..DatabaseStatus::default() });
            steps.len()
        };
        let annotate = |database: &mut Database, wish: &str| {
            database.metadata.annotations = Some([(RESTORE.to_owned(), wish.to_owned())].into());
        };
        annotate(&mut database, "2026-11-21T08:00:00Z");
        assert_eq!([look(&mut database), look(&mut database)], [0, 0], "it was made with both");
        database.spec.restore_to = Some("2026-11-21T10:00:00Z".to_owned());
        assert_eq!([look(&mut database), look(&mut database)], [1, 0]);
        annotate(&mut database, "2026-11-21T09:00:00Z");
        assert_eq!([look(&mut database), look(&mut database)], [1, 0], "and the field is not asked for again");
        database.spec.restore_to = Some("latest".to_owned());
        assert_eq!([look(&mut database), look(&mut database)], [0, 0], "an old manifest");
    }
}
