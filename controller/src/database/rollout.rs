//! Which version the servers get, and which pod is replaced next.

use std::time::Duration;

use jiff::Timestamp;
use regent_core::retry;

use super::kind::{Database, Engine, Upgrade};
use super::maintenance_window::MaintenanceWindow;
use super::observed::ObservedState;
use super::plan::{ConditionResult, Step, name, synced_pods};
use super::upgrade::postgres;
use super::{scale, serving, template, upgrade, witness};
use crate::cluster::members::View;

/// Annotation: replaces pods even if other members lack data. It applies only to the object generation that it names.
pub(super) const FORCE_REPLACE: &str = "regent.dev/replace-anyway";
/// After this long without a primary, a rollout no longer waits between pods, because it cannot make the outage worse.
const OUTAGE_THRESHOLD_S: i64 = 60;
/// A failed switchover counts toward the retry limit for this long.
const SWITCHOVER_FAILURE_WINDOW: Duration = Duration::from_secs(24 * 3600);

/// How the servers get from their current version to the desired one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RolloutPlan {
    /// The image tag for the pod template.
    pub(super) tag: String,
    /// Pods below this ordinal are not updated, whatever else changes.
    pub(super) min_partition: i32,
    /// Steps other than replacing pods.
    pub(super) steps: Vec<Step>,
    /// The new `status.upgrade`.
    pub(super) upgrade: Option<Upgrade>,
    /// Why not all servers have the desired version.
    pub(super) version_check: ConditionResult,
}

/// The major version: `8.4` for MySQL `8.4.2`, `17` for PostgreSQL `17.6`.
pub(super) fn major_version(database: &Database, version: &str) -> String {
    version_parts(version).iter().take(major_part_count(database)).map(u32::to_string).collect::<Vec<_>>().join(".")
}

fn major_part_count(database: &Database) -> usize {
    if database.spec.engine == Engine::Postgres { 1 } else { 2 }
}

/// Decides which version the servers get, and how.
pub(super) fn plan_version(database: &Database, observed: &ObservedState, now: &str) -> RolloutPlan {
    let spec = &database.spec;
    let before = database.status.as_ref().map(|status| status.version.clone());
    let tag = observed.set.as_ref().map(|set| set.version.clone()).or(before).filter(|version| !version.is_empty());
    let Some(tag) = tag else {
        // Defaults to the version of the source database.
        let origin = observed.origin.as_ref().and_then(|origin| origin.as_ref().ok()).map(|source| source.version.clone());
        let version = spec.version.clone().or(origin).filter(|version| !version.is_empty());
        return RolloutPlan::rolling(version.unwrap_or_else(|| spec.engine.default_version().to_owned()));
    };
    let data = data_version(database, observed);
    let current = match &data {
        // No server has ever run and none can start, so a mistaken version may be changed freely.
        Some(version)
            if version.is_empty() && (observed.trouble.is_some() || observed.claims.iter().all(|claim| claim.has == 0)) =>
        {
            return RolloutPlan::rolling(spec.version.clone().unwrap_or(tag));
        }
        // Uses the version that ran, because the requested tag may have been a mistake.
        Some(data) if !data.is_empty() => data,
        _ => &tag,
    };
    let desired = spec.version.clone().or_else(|| upgrade::previous_tag(database, current)).unwrap_or_else(|| tag.clone());
    let (new, old) = (version_parts(&desired), version_parts(current));
    let shared = new.len().min(old.len());
    if new[..shared] < old[..shared] {
        let message = format!(
            "the servers run {current}, and their data cannot be downgraded to {desired}: {}",
            postgres::rollback_hint(database, observed, &desired)
        );
        return refuse_version_change(database, observed, &tag, current, ("VersionTooLow", message));
    }
    if spec.engine != Engine::Postgres && desired != tag && new.len() == 1 && old.len() > 1 && new[0] == old[0] {
        let message = format!(
            "`version: \"{desired}\"` can resolve to another major version at any pod start, which changes the data \
             irreversibly: set `version: \"{}.{}\"`",
            old[0], old[1]
        );
        return refuse_version_change(database, observed, &tag, current, ("VersionUnclear", message));
    }
    match spec.engine {
        Engine::Postgres if same_major(database, &desired, current) => postgres::plan_rollout(database, observed, desired),
        _ if same_major(database, &desired, current) => RolloutPlan::rolling(desired),
        Engine::Postgres => {
            postgres::plan_upgrade(database, observed, upgrade::VersionChange { tag: &tag, current, wanted: &desired }, now)
        }
        Engine::Mysql | Engine::Mariadb => {
            upgrade::plan_upgrade(database, observed, upgrade::VersionChange { tag: &tag, current, wanted: &desired }, now)
        }
    }
}

/// A refused version change: every pod keeps its server version.
pub(super) fn refuse_version_change(
    database: &Database,
    observed: &ObservedState,
    tag: &str,
    current: &str,
    reason: (&'static str, String),
) -> RolloutPlan {
    let is_mixed = !same_major(database, tag, current);
    let min_partition = observed.set.as_ref().filter(|_| is_mixed).map_or(0, |set| set.partition);
    // If the database was stopped during an upgrade, revert it to the old tag. A StatefulSet without pods counts as rolled out,
    // so Kubernetes would otherwise start all pods with the new version.
    let old = upgrade::previous_tag(database, current).filter(|_| is_mixed && !database.spec.running);
    // Keep the upgrade status: a rollback needs it, and it is recorded nowhere else.
    let upgrade = database.status.as_ref().and_then(|status| status.upgrade.clone()).filter(|_| is_mixed);
    RolloutPlan { min_partition, upgrade, ..RolloutPlan::hold_version(old.unwrap_or_else(|| tag.to_owned()), reason) }
}

/// The server version that last ran on the data; empty if none has. `None` if an older controller did not record it.
pub(super) fn data_version(database: &Database, observed: &ObservedState) -> Option<String> {
    let running = observed.view.as_ref().and_then(|view| {
        // A standby's version is that of its first pod, which an upgrade replaces last.
        let first = format!("{}-0", name(database));
        let primary = view
            .members
            .iter()
            .rfind(|member| if view.is_standby() { member.name == first } else { Some(member.id) == view.primary })?;
        Some(primary.version.clone()).filter(|version| !version.is_empty())
    });
    running.or_else(|| database.status.as_ref()?.data_version.clone()).or_else(|| {
        let is_new = observed.taken.is_empty() && observed.set.is_none() && observed.claims.is_empty();
        is_new.then(String::new)
    })
}

/// Whether new pods get another major version than the data has.
pub(super) fn is_mid_upgrade(database: &Database, observed: &ObservedState) -> bool {
    let current = data_version(database, observed).filter(|current| !current.is_empty());
    observed.set.as_ref().zip(current).is_some_and(|(set, current)| !same_major(database, &set.version, &current))
}

/// Whether two versions share a major version, so that either server can use the other's data without converting it.
pub(super) fn same_major(database: &Database, one: &str, other: &str) -> bool {
    let (one, other) = (version_parts(one), version_parts(other));
    let shared = one.len().min(other.len()).min(major_part_count(database));
    one[..shared] == other[..shared]
}

/// Parses the leading numbers of `11.8.9-MariaDB`, `17.6 (Debian …)` or `8.4`.
fn version_parts(text: &str) -> Vec<u32> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    text[..end].split('.').map_while(|part| part.parse().ok()).collect()
}

/// The StatefulSet partition: pods below this ordinal are not updated. It stops the rollout at the first server that fails to
/// start, for example after a misspelt setting. Kubernetes alone would continue, because a pod is ready long before its server.
/// `hash` identifies the desired pods.
pub(super) fn partition(database: &Database, observed: &ObservedState, hash: &str, now: &str) -> i32 {
    let last = scale::pod_count(database, observed) - 1;
    let Some(set) = observed.set.as_ref().filter(|_| database.spec.running && !has_lasting_outage(database, observed, now))
    else {
        return 0;
    };
    let template_changed = !template::same_pods(&set.made_of, hash);
    // Outside the maintenance window no rollout starts, but one that has updated a pod continues.
    if maintenance_window_blocker(database, now).is_some() && (template_changed || observed.renewed.is_empty()) {
        return last + 1;
    }
    if template_changed {
        return last + i32::from(!blocking_pods(database, observed, last).is_empty());
    }
    if set.has_stale_status() {
        return set.partition;
    }
    if (0..=last).all(|ordinal| observed.renewed.contains(&ordinal)) {
        return 0;
    }
    let next = next_pod(database, observed) + i32::from(blocked_reason(database, observed).is_some());
    // Never raise the partition during a major upgrade: a recreated pod would get the old server, which cannot read its data.
    if is_mid_upgrade(database, observed) { next.min(set.partition) } else { next }
}

/// The highest ordinal whose pod is not yet updated and caught up.
fn next_pod(database: &Database, observed: &ObservedState) -> i32 {
    let is_done = |ordinal: &i32| observed.renewed.contains(ordinal) && is_pod_synced(database, observed, *ordinal);
    (0..scale::pod_count(database, observed)).rev().find(|ordinal| !is_done(ordinal)).unwrap_or(0)
}

/// Whether pod `ordinal` is known to have all data.
pub(super) fn is_pod_synced(database: &Database, observed: &ObservedState, ordinal: i32) -> bool {
    let pod = format!("{}-{ordinal}", name(database));
    observed.view.as_ref().is_some_and(|view| synced_pods(view).any(|copy| copy == pod))
}

/// The pods that must catch up before pod `ordinal` can be stopped without stopping writes or a failover. The controller
/// checks this itself, because StatefulSet rollouts ignore disruption budgets.
fn blocking_pods(database: &Database, observed: &ObservedState, ordinal: i32) -> Vec<String> {
    // Older servers cannot replicate from a newer primary, so during an upgrade an unsynced pod is always replaceable.
    let has_old_image = observed.set.as_ref().is_some_and(|set| set.older.is_some());
    let is_upgrading = has_old_image || database.status.as_ref().is_some_and(|status| status.upgrade.is_some());
    // On a standby, new pods may be what lets the members replicate.
    let is_standby = observed.view.as_ref().is_some_and(View::is_standby);
    if (is_upgrading || is_standby) && observed.view.is_some() && !is_pod_synced(database, observed, ordinal) {
        return Vec::new();
    }
    let pods = scale::pod_count(database, observed);
    let missing = (0..pods).filter(|other| *other != ordinal && !is_pod_synced(database, observed, *other));
    let mut missing: Vec<String> = missing.map(|other| format!("{}-{other}", name(database))).collect();
    missing.extend(witness::unavailable_name(observed).map(str::to_owned));
    let max_missing = usize::try_from((pods - 1) / 2 - 1).unwrap_or(0);
    // The agents may be unreachable only for the controller, so the pods' role labels count too.
    let is_running = observed.view.is_some() || observed.has_primary;
    if is_running && missing.len() > max_missing && !is_forced(database) { missing } else { Vec::new() }
}

/// Why the next pod is not replaced yet. `None` once the partition includes it, because it may already be terminating.
pub(super) fn blocked_reason(database: &Database, observed: &ObservedState) -> Option<String> {
    let (next, name) = (next_pod(database, observed), name(database));
    let missing = blocking_pods(database, observed, next);
    let blocked =
        observed.set.as_ref().is_some_and(|set| set.partition > next) && !observed.renewed.contains(&next) && !missing.is_empty();
    blocked.then(|| {
        format!(
            "{name}-{next} is replaced when {} has caught up; deleting a pod that an earlier change broke recreates it with \
             its previous template. If only this change can repair it and you accept that writes may stop, run kubectl \
             annotate database {name} --overwrite {FORCE_REPLACE}={}",
            missing.join(", "),
            database.metadata.generation.unwrap_or(0)
        )
    })
}

/// If the rollout is about to replace the primary, switches over to the lowest ordinal, which is replaced last. Otherwise each
/// pod could become primary in turn and need another switchover. The lowest ordinal itself switches over to the
/// highest, whose cache has had the most time to warm.
pub(super) fn switchover_step(database: &Database, observed: &ObservedState, hash: &str, partition: i32) -> Option<Step> {
    let (set, view) = observed.set.as_ref().zip(observed.view.as_ref()).filter(|_| database.spec.running)?;
    let ordinal = |pod: &str| ordinal(database, pod);
    let pod = serving::writable_pod(view)?;
    let primary = ordinal(pod).filter(|primary| *primary >= partition)?;
    // Ignore a hash in an older controller's format: it differs even if the pods are unchanged.
    let template_changed = set.made_of.contains('/') && !template::same_pods(&set.made_of, hash);
    let copies = || synced_pods(view).filter_map(|copy| Some((ordinal(copy)?, copy)));
    let renewed = copies().filter(|(copy, _)| *copy > primary && !template_changed && observed.renewed.contains(copy)).max();
    let target = copies().min().filter(|(first, _)| *first < primary).or(renewed);
    let (_, to) = target.filter(|_| template_changed || !observed.renewed.contains(&primary))?;
    Some(Step::MakeWay { pod: pod.to_owned(), to: to.to_owned() })
}

/// The partition that keeps the primary's pod until [`switchover_step`] has moved the primary. A pod that is being stopped can
/// wait for no successor. 0 if the pod may be stopping already, or if an operator accepts an outage.
pub(super) fn keep_primary(database: &Database, observed: &ObservedState, hash: &str) -> i32 {
    let primary = observed.view.as_ref().and_then(serving::writable_pod).and_then(|pod| ordinal(database, pod));
    let is_kept = |primary: &i32| {
        observed.set.as_ref().is_some_and(|set| set.partition > *primary || !template::same_pods(&set.made_of, hash))
    };
    primary.filter(|primary| is_kept(primary) && !is_forced(database)).map_or(0, |primary| primary + 1)
}

/// Why the primary's pod is kept, if the rollout has paused its attempts to move the primary.
pub(super) fn failed_switchovers(database: &Database, observed: &ObservedState, now: &str) -> Option<String> {
    let set = observed.set.as_ref().filter(|_| !may_switch_over(observed, now))?;
    switchover_step(database, observed, &set.made_of, next_pod(database, observed))?;
    Some(format!(
        "the rolling update waits, because switchovers have failed: see kubectl regent history. If you accept that writes may \
         stop, run kubectl annotate database {} --overwrite {FORCE_REPLACE}={}",
        name(database),
        database.metadata.generation.unwrap_or(0)
    ))
}

fn ordinal(database: &Database, pod: &str) -> Option<i32> {
    pod.strip_prefix(name(database))?.strip_prefix('-')?.parse().ok()
}

pub(super) fn is_forced(database: &Database) -> bool {
    let annotation = database.metadata.annotations.as_ref().and_then(|all| all.get(FORCE_REPLACE));
    annotation.and_then(|value| value.parse().ok()).is_some_and(|value: i64| Some(value) == database.metadata.generation)
}

/// Whether the retry limit allows another [`switchover_step`]. While a rollout is stuck, every reconcile plans that step, and
/// each failed switchover ends all sessions. In the history, a failed switchover is an entry whose old and new primary are the
/// same.
pub(super) fn may_switch_over(observed: &ObservedState, now: &str) -> bool {
    let now_ms = now.parse::<Timestamp>().map_or(0, |now| now.as_millisecond().unsigned_abs());
    let history = observed.view.iter().flat_map(|view| view.history.iter().rev());
    let failures = history.take_while(|change| change.former == Some(change.member));
    let ages = failures.map(|change| Duration::from_millis(now_ms.saturating_sub(change.at_ms)));
    let ages: Vec<Duration> = ages.filter(|age| *age < SWITCHOVER_FAILURE_WINDOW).collect();
    ages.first().is_none_or(|newest| retry::SWITCHOVER.allows(u32::try_from(ages.len()).unwrap_or(u32::MAX), *newest))
}

/// Why no server may be restarted now.
pub(super) fn maintenance_window_blocker(database: &Database, now: &str) -> Option<String> {
    let text = database.spec.restarts.as_deref()?;
    let Some(window) = MaintenanceWindow::parse(text) else {
        return Some(format!("`restarts: {text}` has no known time zone: use the form Sun 02:00-05:00 Europe/Berlin"));
    };
    let is_open = now.parse().is_ok_and(|now| window.is_open(now));
    (!is_open).then(|| format!("a change is waiting for the maintenance window, {text}: remove `restarts` to apply it now"))
}

fn has_lasting_outage(database: &Database, observed: &ObservedState, now: &str) -> bool {
    let conditions = database.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
    let since = conditions.iter().find(|condition| condition.type_ == "Serving" && condition.status == "False");
    let since = since.and_then(|condition| condition.last_transition_time.parse::<Timestamp>().ok());
    let now = now.parse::<Timestamp>().ok();
    let is_lasting = since.zip(now).is_some_and(|(since, now)| now.as_second() - since.as_second() >= OUTAGE_THRESHOLD_S);
    is_lasting && observed.view.as_ref().map_or(!observed.has_primary, serving::has_no_primary)
}

impl RolloutPlan {
    /// A rolling update of all servers to `tag`.
    pub(super) fn rolling(tag: String) -> Self {
        Self { tag, min_partition: 0, steps: Vec::new(), upgrade: None, version_check: Ok(()) }
    }

    /// Keeps the servers at `tag` for now.
    pub(super) fn hold_version(tag: String, reason: (&'static str, String)) -> Self {
        Self { version_check: Err(reason), ..Self::rolling(tag) }
    }
}
