//! Computes the steps and the status of one database from its desired and observed state.

use std::cmp::Ordering;
use std::time::Duration;

use jiff::Timestamp;
use regent_core::backup::{RestoreWish, UpgradeStep};

use super::backup::snapshots::Order;
use super::backup::{Backup, BackupState, catalog, disposal, schedule, snapshots};
use super::connection::{self, Account, Told};
use super::kind::{Binding, Condition, Database, DatabaseStatus};
use super::observed::{ObservedState, QUOTA};
use super::rollout::RolloutPlan;
use super::storage::{deleted, retained, size};
use super::template::{Made, Others, Shape};
use super::tune::Tuned;
use super::upgrade::postgres;
use super::{passwords, proxy, restore, rollout, scale, serving, switchover, witness};
use crate::cluster::members::View;
use crate::cluster::objects::{Kind, Object};
use crate::names::ClusterName;

/// Reasons that only a person can take away.
pub(super) const REFUSALS: [&str; 9] = [
    "NameTaken",
    "HistoryFound",
    "NoOrigin",
    "VersionTooLow",
    "VersionTooFar",
    "VersionUnclear",
    "MajorVersion",
    "ClaimUnusable",
    "ClaimDeleted",
];
/// The next look while something is not as it shall be.
pub(super) const SOON: Duration = Duration::from_secs(5);
/// The pause grows with the time since something changed, by this part of it.
const PATIENCE: u32 = 20;
/// The next look if nothing happens before.
const LATER: Duration = Duration::from_secs(60);

/// One thing to do. Each may be repeated.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Sets annotations of a Backup.
    Annotate {
        /// Its name.
        backup: String,
        /// The annotations that have changed.
        annotations: std::collections::BTreeMap<String, String>,
    },
    /// Makes a recreated Backup the owner of its `VolumeSnapshot`.
    AdoptSnapshot {
        /// The name of both.
        backup: String,
        /// The new UID of the Backup.
        uid: String,
    },
    /// Make an object so.
    Apply(Object),
    /// Make an object, unless there is one.
    Make(Object),
    /// Ask for a larger volume.
    Grow {
        /// Name of the claim.
        claim: String,
        /// The new size.
        to: String,
    },
    /// Take back a size that was a mistake, and that the volume has not reached. Kubernetes before 1.32 refuses that.
    Lower {
        /// Name of the claim.
        claim: String,
        /// The new size.
        to: String,
    },
    /// Write on a volume what it holds.
    Mark {
        /// Name of the claim.
        claim: String,
        /// See [`super::observed::DATA`].
        data: String,
    },
    /// Tell applications how they connect.
    Publish(Object),
    /// Have the primary, whose pod this is, hand over: to the member of another pod, or to whoever is best.
    HandOver {
        /// The primary's.
        pod: String,
        /// The other one.
        to: Option<String>,
    },
    /// Have the primary, whose pod is about to be replaced, hand over to the one that is replaced last. If it does not, it does when its pod
    /// is ended.
    MakeWay {
        /// The primary's.
        pod: String,
        /// The other one.
        to: String,
    },
    /// Have the member of this pod bring the database back, or end what an earlier restore has kept.
    BringBack {
        /// Its pod.
        pod: String,
        /// The data that the database is to have.
        to: RestoreWish,
    },
    /// Have the member of this pod upgrade its data to another major version, or a copy of them.
    Upgrade {
        /// Its pod.
        pod: String,
        /// Which of both.
        step: UpgradeStep,
    },
    /// Have the primary, whose pod this is, take the next password of an account.
    Renew {
        /// The primary's.
        pod: String,
        /// Whose.
        account: Account,
        /// What its Secret says, with the next password.
        told: Told,
        /// How long the present one stays good, s; 0: it ends at once.
        keep_s: u64,
    },
    /// Have a backup made.
    Save {
        /// The object that asks for it.
        backup: String,
        /// Whose member makes it.
        pod: String,
        /// RFC 3339.
        now: String,
    },
    /// Say how a backup is.
    Note {
        /// The object's name.
        backup: String,
        /// What it says.
        state: BackupState,
    },
    /// See to a snapshot of a volume.
    Snapshot(Order),
    /// Remove the object of a backup that is no longer in the store.
    Forget(String),
    /// Creates or updates a CronJob of the disposal deadline.
    ScheduleDisposal(Object),
    /// Deletes the CronJob with this name.
    EndDisposal(String),
    /// Deletes an object of the proxy.
    Delete(Kind, String),
    /// Adds a proxy token to the cluster's Secret.
    AddProxyToken,
    /// Starts or stops the witness.
    Scale {
        /// Its StatefulSet.
        set: String,
        /// 0 or 1.
        replicas: i32,
    },
}

/// What follows.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// In this order.
    pub steps: Vec<Step>,
    /// What is so before they are done.
    pub status: DatabaseStatus,
    /// When to look again.
    pub again: Duration,
}

/// True, or a reason and words for people.
pub(super) type Finding = Result<(), (&'static str, String)>;

/// Decides. `now` is RFC 3339.
#[must_use]
pub fn plan(database: &Database, seen: &ObservedState, now: &str) -> Plan {
    // The witness and the proxy stay too.
    if !database.spec.running && deleted::finding(seen).is_err() {
        let mut running = database.clone();
        running.spec.running = true;
        return plan(&running, seen, now);
    }
    let spec = &database.spec;
    let mut course = rollout::course(database, seen, now);
    let mut steps = Vec::new();
    let former = retained::finding(database, seen);
    let origin =
        seen.origin.as_ref().map_or(Ok(()), |origin| origin.as_ref().map(|_| ()).map_err(|why| ("NoOrigin", why.clone())));
    let refusal = taken(seen).and(former).and(origin);
    let at = now.parse::<Timestamp>().unwrap_or(Timestamp::UNIX_EPOCH);
    let mut switchover = database.status.as_ref().and_then(|status| status.switchover.clone());
    let mut restore = database.status.as_ref().and_then(|status| status.restore.clone());
    let settled = match refusal {
        Ok(()) => {
            steps = self::steps(database, seen, &course, now);
            let settled =
                deleted::finding(seen).and_then(|()| course.finding.clone()).and_then(|()| settled(database, seen, &steps, now));
            let members_change = steps.iter().any(|step| matches!(step, Step::Apply(_)));
            let (witness_step, witness_settled) = witness::plan(database, seen, members_change);
            steps.append(&mut course.steps);
            if let Ok(cluster) = ClusterName::parse(name(database)) {
                // Before the first server, which makes the accounts with these passwords.
                let place = if passwords::is_new(database, seen) { 0 } else { steps.len() };
                steps.splice(place..place, passwords::steps(database, &cluster, seen));
            }
            steps.extend(seen.identities.iter().cloned());
            steps.extend(catalog::steps(database, seen, at));
            steps.extend(snapshots::steps(database, seen, at));
            let (hand_over, noted) = switchover::step(database, seen, at);
            switchover = noted;
            steps.extend(hand_over);
            let (bring_back, noted) = restore::step(database, seen);
            restore = noted;
            steps.extend(bring_back);
            steps.extend(schedule::steps(database, seen, at));
            steps.extend(retained::marks(database, seen));
            // Also without `spec.proxy`, for sidecars.
            steps.extend(seen.proxy.lacks_token.then_some(Step::AddProxyToken));
            steps.extend(witness_step);
            // Last, so that a refused proxy delays nothing else.
            let (proxy_steps, proxy_settled) = proxy::plan(database, seen, now);
            steps.extend(proxy_steps);
            settled.and(witness_settled).and(proxy_settled)
        }
        Err(why) => {
            if database.status.is_none() {
                // Wishes that it was made with count for nothing, also at the first look that is not refused.
                (switchover, restore) = (switchover::step(database, seen, at).1, restore::step(database, seen).1);
            }
            course.tag.clear();
            course.told = database.status.as_ref().and_then(|status| status.upgrade.clone());
            Err(why)
        }
    };
    // First, so that no failed step keeps an outdated deadline in force.
    steps.splice(0..0, disposal::steps(database, seen, at));
    let copies = seen.view.as_ref().map_or(0, |view| copies_of(view).count());
    let counts = |reason: &str| REFUSALS.contains(&reason) || reason == postgres::UPGRADING;
    let refused = settled.as_ref().err().is_some_and(|(reason, _)| counts(reason));
    let findings = [
        ("Serving", serving::finding(database, seen)),
        ("Redundant", redundant(database, seen, copies)),
        ("Settled", settled),
        ("Recoverable", catalog::recoverable(database, seen, at)),
    ];
    // What a person must change comes first. Who wants no backups has decided that.
    let order: &[usize] = match (refused, !database.renounces_backups() && spec.running) {
        (true, _) => &[2, 0, 1],
        (false, false) => &[0, 2, 1],
        (false, true) => &[0, 2, 1, 3],
    };
    let said = order.iter().find_map(|which| findings[*which].1.as_ref().err().map(|(_, words)| words.clone()));
    let restores = restore.as_ref().filter(|restore| !restore.over).map(|restore| restore.says.clone());
    let upgrade = course.told.as_ref().map(|upgrade| upgrade.says.clone());
    let says =
        said.or(restores).or(upgrade).or_else(|| size::warning(database, seen)).or_else(|| schedule::warning(database, seen));
    let says = says.or_else(|| crowded(database, seen));
    let says = [says, disposal::warning(database, seen, at)].into_iter().flatten().reduce(|one, other| format!("{one}; {other}"));
    let known = database.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
    let waits = seen.records.iter().any(Backup::is_being_made) || restore.as_ref().is_some_and(|restore| !restore.over);
    let (is_busy, is_well) = (waits || steps.iter().any(|step| !step.can_wait()), says.is_none());
    let status = DatabaseStatus {
        audited: database.status.iter().flat_map(|status| status.audited.clone()).collect(),
        observed_generation: database.metadata.generation.unwrap_or(0),
        version: course.tag,
        data_version: rollout::data_version(database, seen),
        upgrade: course.told,
        serving: seen.view.as_ref().and_then(serving::pod).unwrap_or("none").to_owned(),
        copies: format!("{copies}/{}", if spec.running { spec.members } else { 0 }),
        says: says.unwrap_or_default(),
        binding: seen.told.contains_key(&Account::Application).then(|| Binding { name: connection::name(name(database)) }),
        proxy: proxy::status(database, &seen.proxy),
        settings: Tuned::of(
            spec,
            seen.set.as_ref().map_or(&spec.storage, |set| &set.storage),
            seen.set.as_ref().map(|set| &set.had),
        )
        .told,
        storage: size::written(size::wanted(database, seen)),
        volumes: size::largest(seen),
        backup: database.saves().cloned(),
        recovery: catalog::span(database, seen).and_then(|window| disposal::remaining(database, seen, window, at)),
        switchover,
        restore,
        accounts: passwords::accounts(database, name(database), seen),
        passwords: passwords::said(database, seen, at),
        conditions: findings.into_iter().map(|(type_, finding)| condition(type_, finding, known, now)).collect(),
    };
    let again = match (is_busy, is_well) {
        (true, _) => SOON,
        (false, true) => LATER,
        (false, false) => pause(&status.conditions, at),
    };
    Plan { steps, status, again: again.min(snapshots::pause(seen)) }
}

/// What has not changed for long is looked at less often: a database that cannot start costs the API server little.
fn pause(conditions: &[Condition], now: Timestamp) -> Duration {
    let changes = conditions.iter().filter_map(|condition| condition.last_transition_time.parse::<Timestamp>().ok());
    let still = changes.max().map_or(0, |last| now.duration_since(last).as_secs());
    (Duration::from_secs(u64::try_from(still).unwrap_or(0)) / PATIENCE).clamp(SOON, LATER)
}

pub(super) fn name(database: &Database) -> &str {
    database.metadata.name.as_deref().unwrap_or_default()
}

fn taken(seen: &ObservedState) -> Finding {
    if seen.taken.is_empty() {
        return Ok(());
    }
    let what = seen.taken.join(", ");
    let words =
        format!("{what} of this name exists and was not created for this Database: nothing was changed; choose another name");
    Err(("NameTaken", words))
}

fn steps(database: &Database, seen: &ObservedState, course: &RolloutPlan, now: &str) -> Vec<Step> {
    let spec = &database.spec;
    let mut steps: Vec<Step> = Vec::new();
    // First: a full disk may be what keeps everything else from being done.
    let wanted = size::wanted(database, seen);
    // One that has no volume yet cannot ask for another, and one that no pod uses would not get it.
    let used = seen.claims.iter().filter(|claim| claim.has > 0 && claim.number < spec.members);
    steps.extend(used.filter_map(|claim| {
        let (name, to) = (claim.name.clone(), size::written(wanted));
        match claim.wanted.cmp(&wanted) {
            Ordering::Less => Some(Step::Grow { claim: name, to }),
            Ordering::Greater if claim.has < wanted => Some(Step::Lower { claim: name, to }),
            _ => None,
        }
    }));
    let made = Made::new(database, &shape(database, seen, &course.tag));
    let partition = rollout::partition(database, seen, &made.of, now).max(course.least);
    let differs = seen.set.as_ref().is_none_or(|set| set.made_of != made.of || set.partition != partition);
    if let Some(Ok(found)) = &seen.origin {
        steps.extend(found.keys.iter().cloned().map(Step::Apply));
        steps.extend(found.volumes.iter().cloned().map(Step::Make));
    }
    if (differs || seen.lacks) && seen.unusable_claim.is_none() && deleted::finding(seen).is_ok() {
        steps.extend(rollout::way(database, seen, &made.of, partition).filter(|_| rollout::may_switch_over(seen, now)));
        steps.extend(made.objects(partition).into_iter().map(Step::Apply));
    }
    steps
}

fn shape(database: &Database, seen: &ObservedState, version: &str) -> Shape {
    // In data that exist there may be accounts of these names.
    let first = if passwords::is_new(database, seen) { Others::Agent } else { Others::None };
    let found = seen.origin.as_ref().and_then(|origin| origin.as_ref().ok());
    let (storage, others, from) = match &seen.set {
        Some(set) => (set.storage.clone(), set.others, set.from.clone().filter(|_| database.spec.from.is_some())),
        None => (size::first(database, found), first, found.map(|found| found.place.clone())),
    };
    let older = postgres::older(database, seen, version);
    let had = seen.set.as_ref().map(|set| set.had.clone());
    // Whoever has run with the database's user goes on so, until people change it.
    let own_user = seen.set.as_ref().is_none_or(|set| set.own_user);
    let keeps_account = disposal::deadline(database).is_some() || !seen.disposers.jobs.is_empty();
    let members = scale::pods(database, seen);
    let has_witness = database.spec.witness.is_some() || seen.witness.is_some();
    Shape { version: version.to_owned(), storage, members, others, from, older, had, own_user, keeps_account, has_witness }
}

/// The primary's pod, while its server runs. [`serving::pod`] tells whether it takes writes.
pub(super) fn server(view: &View) -> Option<&str> {
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary)?;
    (primary.state == "running").then_some(primary.name.as_str())
}

/// Pods of the members that have all data.
pub(super) fn copies_of(view: &View) -> impl Iterator<Item = &str> {
    let replicas = view.members.iter().filter(|member| member.state == "streaming").map(|member| member.name.as_str());
    replicas.chain(server(view))
}

fn redundant(database: &Database, seen: &ObservedState, copies: usize) -> Finding {
    deleted::finding(seen)?;
    let wanted = usize::try_from(database.spec.members).unwrap_or(0);
    match () {
        () if !database.spec.running => Err(("Sleeping", "the database is stopped".to_owned())),
        () if wanted < 2 => {
            Err(("OneMember", "there is only one member, and its loss stops the database: set members: 3".to_owned()))
        }
        () if wanted == 2 && database.spec.witness.is_none() => {
            Err(("TwoMembers", "with two members the loss of one stops writes: set members: 3, or witness: {}".to_owned()))
        }
        () if copies < wanted => Err(("MemberMissing", format!("{copies} of {wanted} members have all data"))),
        () => witness::redundancy(database, seen),
    }
}

/// Kubernetes spreads pods where it can, and puts them together where it cannot.
fn crowded(database: &Database, seen: &ObservedState) -> Option<String> {
    let on = |node: &String| seen.nodes.iter().filter(|other| *other == node).count();
    let is_redundant = database.spec.members > 2 || database.spec.witness.is_some();
    let members = usize::try_from(database.spec.members).ok().filter(|members| is_redundant && *members == seen.nodes.len())?;
    let node = seen.nodes.iter().find(|node| on(node) * 2 > members)?;
    Some(format!(
        "{} of {members} members are on the node {node}, whose loss would stop the database: move one to another node",
        on(node)
    ))
}

fn settled(database: &Database, seen: &ObservedState, steps: &[Step], now: &str) -> Finding {
    if let Some(message) = &seen.unusable_claim {
        return Err(("ClaimUnusable", message.clone()));
    }
    let wanted = size::wanted(database, seen);
    if let Some(claim) =
        seen.claims.iter().find(|claim| claim.has < wanted && claim.has > 0 && claim.number < database.spec.members)
    {
        let to = size::written(wanted);
        let words = match claim.wanted > wanted {
            true => format!(
                "volume {} requested {}; lowering the request to {to} needs Kubernetes 1.32 or newer",
                claim.name,
                size::written(claim.wanted)
            ),
            false => format!("volume {} is being expanded to {to}", claim.name),
        };
        return Err(("Growing", words));
    }
    if let Some(words) = scale::in_the_way(seen) {
        return Err(("NameTaken", words));
    }
    if let Some(words) = scale::waits(database, seen) {
        return Err(("WaitsForCopies", words));
    }
    match &seen.set {
        None => Err(("Starting", "creating the database's objects".to_owned())),
        Some(_) if !steps.iter().all(Step::can_wait) => Err(("Changing", "applying a change".to_owned())),
        Some(set) if !set.rolled_out => {
            if let Some(words) = rollout::waits(database, now).filter(|_| set.partition >= scale::pods(database, seen)) {
                return Err(("WaitsForWindow", words));
            }
            if let Some(words) = rollout::held_up(database, seen) {
                return Err(("WaitsForCopies", words));
            }
            let going = || match set.partition {
                0 => "pods are being started or replaced one at a time, or a node is down".to_owned(),
                first => format!(
                    "pod {0}-{first} was updated first, and the others wait until it has caught up: see kubectl logs \
                     {0}-{first} -c regent-agent",
                    name(database)
                ),
            };
            Err(match &seen.trouble {
                Some(trouble) if trouble.contains(QUOTA) => ("QuotaExceeded", trouble.clone()),
                Some(trouble) => ("RollingOut", trouble.clone()),
                None => ("RollingOut", going()),
            })
        }
        Some(_) => replicas_published(seen),
    }
}

/// An application that has waited for Ready may read from the replica Service at once.
fn replicas_published(seen: &ObservedState) -> Finding {
    match seen.unlabelled.iter().find(|pod| seen.view.as_ref().is_some_and(|view| view.is_readable_replica(pod))) {
        Some(pod) => Err(("RollingOut", format!("the controller has not yet added pod {pod} to the replica Service"))),
        None => Ok(()),
    }
}

/// As a condition, which has been so since the same instant as before where its status is the same.
pub(super) fn condition(type_: &str, finding: Finding, known: &[Condition], now: &str) -> Condition {
    let (status, (reason, message)) = match finding {
        Ok(()) => ("True", ("AsWanted", String::new())),
        Err(why) => ("False", why),
    };
    let before = known.iter().find(|condition| condition.type_ == type_ && condition.status == status);
    Condition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        last_transition_time: before.map_or(now, |before| &before.last_transition_time).to_owned(),
    }
}

// === impl Step ===

impl Step {
    /// Older agents, or an older Kubernetes, cannot do it: they are asked again from time to time.
    fn can_wait(&self) -> bool {
        match self {
            Self::Renew { told, .. } => told.user.is_empty(),
            // What a person must change may take days; what it becomes calls for the next look.
            Self::Snapshot(_) | Self::Lower { .. } | Self::Mark { .. } | Self::Annotate { .. } | Self::AddProxyToken => true,
            _ => false,
        }
    }

    /// Asked for once, it must not be done twice.
    pub(super) fn counts_once(&self) -> bool {
        matches!(self, Self::HandOver { .. } | Self::BringBack { .. } | Self::Upgrade { step: UpgradeStep::Begin, .. })
    }
}

// === impl Plan ===

impl Plan {
    /// A step that failed is what people must know.
    #[must_use]
    pub fn with_failure(mut self, what: &str, now: &str) -> Self {
        let known = self.status.conditions.clone();
        if let Some(settled) = self.status.conditions.iter_mut().find(|condition| condition.type_ == "Settled") {
            *settled = condition("Settled", Err(("Refused", what.to_owned())), &known, now);
        }
        let serving = self.status.conditions.iter().find(|condition| serving::is_outage(condition));
        self.status.says = serving.map_or_else(|| what.to_owned(), |serving| format!("{}; {what}", serving.message));
        // One that fails again and again is tried less and less often.
        self.again = pause(&self.status.conditions, now.parse().unwrap_or(Timestamp::UNIX_EPOCH));
        self
    }

    /// The data have no such account, and it is not asked for again.
    #[must_use]
    pub fn without(mut self, account: Account) -> Self {
        self.status.accounts.insert(account.user().to_owned(), passwords::MissingSecret::NoAccount.message().to_owned());
        self
    }

    /// The member did not begin with the restore; or did not say, and is asked.
    #[must_use]
    pub fn with_no_restore(mut self, says: String, refused: bool) -> Self {
        if let Some(restore) = &mut self.status.restore {
            (restore.says, restore.over) = (says, restore.over || refused);
        }
        self
    }

    /// The member did not begin to upgrade its data, or did not say.
    #[must_use]
    pub fn with_no_upgrade(mut self, says: String) -> Self {
        if let Some(upgrade) = &mut self.status.upgrade {
            (upgrade.says, upgrade.failed) = (says.clone(), says);
        }
        self
    }

    /// The member has begun with the restore, and tells of it by this number.
    #[must_use]
    pub fn with_restore(mut self, number: &str) -> Self {
        if let Some(restore) = &mut self.status.restore {
            number.clone_into(&mut restore.number);
        }
        self
    }

    /// The primary did not hand over, or did not say.
    #[must_use]
    pub fn with_end(mut self, says: String) -> Self {
        if let Some(switchover) = &mut self.status.switchover {
            switchover.says = says;
        }
        self
    }
}

#[cfg(test)]
pub(crate) mod tests;
