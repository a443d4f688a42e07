//! Which version the servers get, and which pod is replaced next.

use std::time::Duration;

use jiff::Timestamp;
use regent_core::retry;

use super::kind::{Database, Engine, Upgrade};
use super::observed::ObservedState;
use super::plan::{Finding, Step, copies_of, name, server};
use super::upgrade::postgres;
use super::window::Window;
use super::{scale, serving, template, upgrade, witness};

/// Annotation: pods are replaced although others lack their data, for the generation of the object that it names.
pub(super) const ANYWAY: &str = "regent.dev/replace-anyway";
/// Nobody has served for so long, s: there is nothing that replacing more pods could stop.
const DOWN: i64 = 60;
/// A failed switchover counts toward the limit for this long.
const FAILURES_COUNT: Duration = Duration::from_secs(24 * 3600);

/// What servers get while another version is wanted than they have.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RolloutPlan {
    /// Tag of the image in their pod template.
    pub(super) tag: String,
    /// Pods below this number keep what they have, whatever else is replaced.
    pub(super) least: i32,
    /// What is done for it beside the pods.
    pub(super) steps: Vec<Step>,
    /// What the status says of it.
    pub(super) told: Option<Upgrade>,
    /// Why they have not the wanted version, or not all of them.
    pub(super) finding: Finding,
}

/// `8.4` of `8.4.2`; PostgreSQL: `17`.
pub(super) fn series(database: &Database, version: &str) -> String {
    numbers(version).iter().take(parts_of_series(database)).map(u32::to_string).collect::<Vec<_>>().join(".")
}

fn parts_of_series(database: &Database) -> usize {
    if database.spec.engine == Engine::Postgres { 1 } else { 2 }
}

/// Which version the servers get, and on what way.
pub(super) fn course(database: &Database, seen: &ObservedState, now: &str) -> RolloutPlan {
    let spec = &database.spec;
    let before = database.status.as_ref().map(|status| status.version.clone());
    let tag = seen.set.as_ref().map(|set| set.version.clone()).or(before).filter(|version| !version.is_empty());
    let Some(tag) = tag else {
        // As the other one has it, whose data it begins with.
        let origin = seen.origin.as_ref().and_then(|origin| origin.as_ref().ok()).map(|found| found.version.clone());
        let version = spec.version.clone().or(origin).filter(|version| !version.is_empty());
        return RolloutPlan::plain(version.unwrap_or_else(|| spec.engine.newest().to_owned()));
    };
    let data = data_version(database, seen);
    let has = match &data {
        // No server ever ran, and none can: what was asked for was a mistake.
        Some(none) if none.is_empty() && (seen.trouble.is_some() || seen.claims.iter().all(|claim| claim.has == 0)) => {
            return RolloutPlan::plain(spec.version.clone().unwrap_or(tag));
        }
        // What runs, not what was asked for: that may have been a mistake.
        Some(data) if !data.is_empty() => data,
        _ => &tag,
    };
    let wanted = spec.version.clone().or_else(|| upgrade::before(database, has)).unwrap_or_else(|| tag.clone());
    let (new, old) = (numbers(&wanted), numbers(has));
    let shared = new.len().min(old.len());
    if new[..shared] < old[..shared] {
        let words = format!(
            "the servers run {has}, and their data cannot be downgraded to {wanted}: {}",
            postgres::way_back(database, seen, &wanted)
        );
        return refused(database, seen, &tag, has, ("VersionTooLow", words));
    }
    if spec.engine != Engine::Postgres && wanted != tag && new.len() == 1 && old.len() > 1 && new[0] == old[0] {
        let words = format!(
            "`version: \"{wanted}\"` can resolve to another major version at any pod start, which changes the data \
             irreversibly: set `version: \"{}.{}\"`",
            old[0], old[1]
        );
        return refused(database, seen, &tag, has, ("VersionUnclear", words));
    }
    match spec.engine {
        Engine::Postgres if same_series(database, &wanted, has) => postgres::lands(database, seen, wanted),
        _ if same_series(database, &wanted, has) => RolloutPlan::plain(wanted),
        Engine::Postgres => postgres::course(database, seen, upgrade::Change { tag: &tag, has, wanted: &wanted }, now),
        Engine::Mysql | Engine::Mariadb => {
            upgrade::course(database, seen, upgrade::Change { tag: &tag, has, wanted: &wanted }, now)
        }
    }
}

/// Nobody gets another server than he has.
pub(super) fn refused(
    database: &Database,
    seen: &ObservedState,
    tag: &str,
    has: &str,
    why: (&'static str, String),
) -> RolloutPlan {
    let is_between = !same_series(database, tag, has);
    let least = seen.set.as_ref().filter(|_| is_between).map_or(0, |set| set.partition);
    // Without pods Kubernetes would finish what has begun.
    let old = upgrade::before(database, has).filter(|_| is_between && !database.spec.running);
    // It is needed for the way back, and later looks know it by this alone.
    let told = database.status.as_ref().and_then(|status| status.upgrade.clone()).filter(|_| is_between);
    RolloutPlan { least, told, ..RolloutPlan::stay(old.unwrap_or_else(|| tag.to_owned()), why) }
}

/// The version that the data have been in last, as its server says it; empty: in none. `None`: an older controller has not written it down.
pub(super) fn data_version(database: &Database, seen: &ObservedState) -> Option<String> {
    let served = seen.view.as_ref().and_then(|view| {
        let primary = view.members.iter().find(|member| Some(member.id) == view.primary)?;
        Some(primary.version.clone()).filter(|version| !version.is_empty())
    });
    served.or_else(|| database.status.as_ref()?.data_version.clone()).or_else(|| {
        let is_new = seen.taken.is_empty() && seen.set.is_none() && seen.claims.is_empty();
        is_new.then(String::new)
    })
}

/// Whether new pods get servers of another series than that of the data.
pub(super) fn is_between(database: &Database, seen: &ObservedState) -> bool {
    let has = data_version(database, seen).filter(|has| !has.is_empty());
    seen.set.as_ref().zip(has).is_some_and(|(set, has)| !same_series(database, &set.version, &has))
}

/// Whether a server of one of these versions takes the data of the other as they are, and leaves them so.
pub(super) fn same_series(database: &Database, one: &str, other: &str) -> bool {
    let (one, other) = (numbers(one), numbers(other));
    let shared = one.len().min(other.len()).min(parts_of_series(database));
    one[..shared] == other[..shared]
}

/// `11.8.9-MariaDB`, `17.6 (Debian …)`, `8.4`
fn numbers(text: &str) -> Vec<u32> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    text[..end].split('.').map_while(|part| part.parse().ok()).collect()
}

/// Pods below this number stay as they are. A server that does not start after a change (a misspelt setting) stops the roll-out at the
/// first pod, for Kubernetes alone would go on: a pod is ready long before its server is.
/// `made_of` is what the pods shall be made of.
pub(super) fn partition(database: &Database, seen: &ObservedState, made_of: &str, now: &str) -> i32 {
    let last = scale::pods(database, seen) - 1;
    let Some(set) = seen.set.as_ref().filter(|_| database.spec.running && !is_down(database, seen, now)) else { return 0 };
    let begins = !template::same_pods(&set.made_of, made_of);
    // Nobody, unless somebody is renewed already: what has begun is finished.
    if waits(database, now).is_some() && (begins || seen.renewed.is_empty()) {
        return last + 1;
    }
    if begins {
        return last + i32::from(!missing_beside(database, seen, last).is_empty());
    }
    if (0..=last).all(|number| seen.renewed.contains(&number)) {
        return 0;
    }
    let next = next_pod(database, seen) + i32::from(held_up(database, seen).is_some());
    // Not up again between two series: a pod that is made anew just then would get a server that cannot read its data.
    if is_between(database, seen) { next.min(set.partition) } else { next }
}

/// The highest pod that is not yet as it shall be, with all data.
fn next_pod(database: &Database, seen: &ObservedState) -> i32 {
    let is_done = |number: &i32| seen.renewed.contains(number) && has_copy(database, seen, *number);
    (0..scale::pods(database, seen)).rev().find(|number| !is_done(number)).unwrap_or(0)
}

fn has_copy(database: &Database, seen: &ObservedState, number: i32) -> bool {
    let pod = format!("{}-{number}", name(database));
    seen.view.as_ref().is_some_and(|view| copies_of(view).any(|copy| copy == pod))
}

/// The other pods that are not seen to have data, where the end of pod `number` would stop writes. No budget binds a StatefulSet.
fn missing_beside(database: &Database, seen: &ObservedState, number: i32) -> Vec<String> {
    // Older servers cannot follow a newer primary: only their replacement gives them data.
    let has_both = seen.set.as_ref().is_some_and(|set| set.older.is_some());
    let upgrades = has_both || database.status.as_ref().is_some_and(|status| status.upgrade.is_some());
    if upgrades && seen.view.is_some() && !has_copy(database, seen, number) {
        return Vec::new();
    }
    let pods = scale::pods(database, seen);
    let missing = (0..pods).filter(|other| *other != number && !has_copy(database, seen, *other));
    let mut missing: Vec<String> = missing.map(|other| format!("{}-{other}", name(database))).collect();
    missing.extend(witness::absent(seen).map(str::to_owned));
    let spare = usize::try_from((pods - 1) / 2 - 1).unwrap_or(0);
    let said = database.metadata.annotations.as_ref().and_then(|all| all.get(ANYWAY));
    let anyway = said.and_then(|word| word.parse().ok()).is_some_and(|word: i64| Some(word) == database.metadata.generation);
    if primary_runs(seen) && missing.len() > spare && !anyway { missing } else { Vec::new() }
}

/// That no agent answers may be the controller's own trouble. A primary that takes no writes may be riding out a stall.
fn primary_runs(seen: &ObservedState) -> bool {
    seen.view.as_ref().map_or(seen.has_primary, |view| server(view).is_some())
}

/// Why the next pod is not replaced though it is its turn. One that Kubernetes was given it may be ending already.
pub(super) fn held_up(database: &Database, seen: &ObservedState) -> Option<String> {
    let (next, name) = (next_pod(database, seen), name(database));
    let missing = missing_beside(database, seen, next);
    let waits = seen.set.as_ref().is_some_and(|set| set.partition > next) && !seen.renewed.contains(&next) && !missing.is_empty();
    waits.then(|| {
        format!(
            "{name}-{next} is replaced when {} has caught up; deleting a pod that an earlier change broke recreates it with \
             its previous template. If only this change can repair it and you accept that writes may stop, run kubectl \
             annotate database {name} --overwrite {ANYWAY}={}",
            missing.join(", "),
            database.metadata.generation.unwrap_or(0)
        )
    })
}

/// Before pods from number `partition` on become what `made_of` says: a primary among them goes to the first pod, which is replaced last.
/// Otherwise each of them may be the next primary, and hand over again.
pub(super) fn way(database: &Database, seen: &ObservedState, made_of: &str, partition: i32) -> Option<Step> {
    let (set, view) = seen.set.as_ref().zip(seen.view.as_ref()).filter(|_| database.spec.running)?;
    let number = |pod: &str| pod.strip_prefix(name(database))?.strip_prefix('-')?.parse::<i32>().ok();
    let pod = serving::pod(view)?;
    let own = number(pod).filter(|own| *own >= partition)?;
    // What an older controller has made may be the same.
    let begins = set.made_of.contains('/') && !template::same_pods(&set.made_of, made_of);
    let first = copies_of(view).filter_map(|copy| Some((number(copy)?, copy))).min().filter(|(first, _)| *first < own);
    let (_, to) = first.filter(|_| begins || !seen.renewed.contains(&own))?;
    Some(Step::MakeWay { pod: pod.to_owned(), to: to.to_owned() })
}

/// A StatefulSet that cannot be updated asks for [`way`] at every reconcile, and each rollback ends all sessions.
pub(super) fn may_switch_over(seen: &ObservedState, now: &str) -> bool {
    let now_ms = now.parse::<Timestamp>().map_or(0, |now| now.as_millisecond().unsigned_abs());
    let history = seen.view.iter().flat_map(|view| view.history.iter().rev());
    let failures = history.take_while(|change| change.former == Some(change.member));
    let ages = failures.map(|change| Duration::from_millis(now_ms.saturating_sub(change.at_ms)));
    let ages: Vec<Duration> = ages.filter(|age| *age < FAILURES_COUNT).collect();
    ages.first().is_none_or(|newest| retry::SWITCHOVER.allows(u32::try_from(ages.len()).unwrap_or(u32::MAX), *newest))
}

/// Why no server may be restarted now.
pub(super) fn waits(database: &Database, now: &str) -> Option<String> {
    let text = database.spec.restarts.as_deref()?;
    let Some(window) = Window::read(text) else {
        return Some(format!("`restarts: {text}` has no known time zone: use the form Sun 02:00-05:00 Europe/Berlin"));
    };
    let open = now.parse().is_ok_and(|now| window.is_open(now));
    (!open).then(|| format!("a change is waiting for the maintenance window, {text}: remove `restarts` to apply it now"))
}

fn is_down(database: &Database, seen: &ObservedState, now: &str) -> bool {
    let known = database.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
    let since = known.iter().find(|condition| condition.type_ == "Serving" && condition.status == "False");
    let since = since.and_then(|condition| condition.last_transition_time.parse::<Timestamp>().ok());
    let now = now.parse::<Timestamp>().ok();
    let long = since.zip(now).is_some_and(|(since, now)| now.as_second() - since.as_second() >= DOWN);
    long && seen.view.as_ref().map_or(!seen.has_primary, serving::has_no_primary)
}

// === impl RolloutPlan ===

impl RolloutPlan {
    /// Every server gets `tag`, one after the other.
    pub(super) fn plain(tag: String) -> Self {
        Self { tag, least: 0, steps: Vec::new(), told: None, finding: Ok(()) }
    }

    /// They have `tag` for now.
    pub(super) fn stay(tag: String, why: (&'static str, String)) -> Self {
        Self { finding: Err(why), ..Self::plain(tag) }
    }
}
