//! Computes the steps and the status of one database from its desired and observed state.

use std::cmp::Ordering;
use std::time::Duration;

use jiff::Timestamp;
use regent_core::backup::{RestoreAction, UpgradeStep};

use super::backup::snapshots::SnapshotStep;
use super::backup::{Backup, BackupState, catalog, disposal, schedule, snapshots};
use super::connection::{self, Account, Credentials};
use super::kind::{Binding, Condition, Database, DatabaseStatus};
use super::observed::{ObservedState, QUOTA};
use super::rollout::RolloutPlan;
use super::storage::{deleted, retained, size};
use super::template::{ExtraAccounts, RenderInput, RenderedObjects};
use super::tune::Tuned;
use super::upgrade::postgres;
use super::{passwords, proxy, restore, rollout, scale, serving, switchover, witness};
use crate::cluster::members::View;
use crate::cluster::objects::{Kind, Object};
use crate::names::ClusterName;

/// Condition reasons that only the user can resolve.
pub(super) const BLOCKING_REASONS: [&str; 9] = [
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
/// Requeue delay while the database is not in its desired state.
pub(super) const FAST_REQUEUE: Duration = Duration::from_secs(5);
/// The backoff is the time since the last condition change, divided by this.
const BACKOFF_DIVISOR: u32 = 20;
const IDLE_REQUEUE: Duration = Duration::from_secs(60);

/// One action of a plan. A later reconcile may repeat it, unless `Step::is_at_most_once` is true.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Sets annotations of a Backup.
    Annotate {
        backup: String,
        /// The annotations that have changed.
        annotations: std::collections::BTreeMap<String, String>,
    },
    /// Makes a recreated Backup the owner of its `VolumeSnapshot`.
    AdoptSnapshot {
        /// The name of the Backup and of its VolumeSnapshot.
        backup: String,
        /// The new UID of the Backup.
        uid: String,
    },
    /// Applies an object.
    Apply(Object),
    /// Creates an object unless it exists.
    Make(Object),
    /// Requests a volume expansion.
    Grow {
        claim: String,
        /// The new size.
        to: String,
    },
    /// Lowers a mistaken size request that the volume has not reached. Kubernetes before 1.32 refuses that.
    Lower {
        claim: String,
        /// The new size.
        to: String,
    },
    /// Annotates a claim with the engine and version of its data.
    Mark {
        claim: String,
        /// See [`super::observed::DATA_VERSION`].
        data: String,
    },
    /// Writes a connection Secret.
    Publish(Object),
    /// Runs a switchover that the user requested.
    HandOver {
        /// The primary's pod.
        pod: String,
        /// The target pod. `None` selects the best replica.
        to: Option<String>,
    },
    /// Switches over before a rollout replaces the primary's pod. If this fails, the primary switches over when its pod stops.
    MakeWay {
        /// The primary's pod.
        pod: String,
        /// The pod that is replaced last.
        to: String,
    },
    /// Asks the member in `pod` to run, confirm or undo an in-place restore.
    BringBack {
        pod: String,
        /// The recovery target.
        to: RestoreAction,
    },
    /// Asks the member in `pod` to run a major upgrade of its data, or to rehearse the upgrade on a copy.
    Upgrade { pod: String, step: UpgradeStep },
    /// Sets an account's next password on the primary.
    Renew {
        /// The primary's pod.
        pod: String,
        account: Account,
        /// The content of the account's Secret, including the next password.
        told: Credentials,
        /// How long the current password stays valid. 0 expires it immediately.
        keep_s: u64,
    },
    /// Starts a base backup.
    Save {
        /// The name of the Backup that requests it.
        backup: String,
        /// The pod that takes it.
        pod: String,
        /// RFC 3339.
        now: String,
    },
    /// Writes the status of a Backup.
    Note { backup: String, state: BackupState },
    /// Takes or verifies a volume snapshot.
    Snapshot(SnapshotStep),
    /// Deletes the Backup resource with this name, because its backup has expired or is no longer in the repository.
    Forget(String),
    /// Creates or updates a CronJob that deletes backups older than `backup.disposeAfter`.
    ScheduleDisposal(Object),
    /// Deletes the CronJob with this name.
    EndDisposal(String),
    /// Deletes one of the proxy's Kubernetes objects.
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

#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// In execution order.
    pub steps: Vec<Step>,
    /// The status before the steps run.
    pub status: DatabaseStatus,
    /// The requeue delay.
    pub again: Duration,
}

/// The result of a condition check. An error has a reason code and a user-facing message.
pub(super) type ConditionResult = Result<(), (&'static str, String)>;

/// Computes the steps to run and the new status of `database`. `now` is RFC 3339.
#[must_use]
pub fn plan(database: &Database, observed: &ObservedState, now: &str) -> Plan {
    // A deleted PersistentVolumeClaim exists only until its pod stops, so stopping could lose the data. Ignore `running: false`,
    // for the witness and the proxy too.
    if !database.spec.running && deleted::check_claims(observed).is_err() {
        let mut running = database.clone();
        running.spec.running = true;
        return plan(&running, observed, now);
    }
    let spec = &database.spec;
    let mut rollout = rollout::plan_version(database, observed, now);
    let mut steps = Vec::new();
    let retained = retained::check_claims(database, observed);
    let origin = observed
        .origin
        .as_ref()
        .map_or(Ok(()), |origin| origin.as_ref().map(|_| ()).map_err(|cause| ("NoOrigin", cause.clone())));
    let preconditions = check_name_conflicts(observed).and(retained).and(origin);
    let timestamp = now.parse::<Timestamp>().unwrap_or(Timestamp::UNIX_EPOCH);
    let mut switchover = database.status.as_ref().and_then(|status| status.switchover.clone());
    let mut restore = database.status.as_ref().and_then(|status| status.restore.clone());
    let settled = match preconditions {
        Ok(()) => {
            steps = self::object_steps(database, observed, &rollout, now);
            let settled = deleted::check_claims(observed)
                .and_then(|()| rollout.version_check.clone())
                .and_then(|()| check_settled(database, observed, &steps, now));
            let members_change = steps.iter().any(|step| matches!(step, Step::Apply(_)));
            let (witness_step, witness_settled) = witness::plan(database, observed, members_change);
            steps.append(&mut rollout.steps);
            if let Ok(cluster) = ClusterName::parse(name(database)) {
                // A new database needs its Secrets first: the first server creates the accounts with these passwords.
                let index = if passwords::starts_empty(database, observed) { 0 } else { steps.len() };
                steps.splice(index..index, passwords::steps(database, &cluster, observed));
            }
            steps.extend(observed.identities.iter().cloned());
            steps.extend(catalog::steps(database, observed, timestamp));
            steps.extend(snapshots::steps(database, observed, timestamp));
            let (switchover_step, next_status) = switchover::step(database, observed, timestamp);
            switchover = next_status;
            steps.extend(switchover_step);
            let (restore_steps, next_status) = restore::step(database, observed);
            restore = next_status;
            steps.extend(restore_steps);
            steps.extend(schedule::steps(database, observed, timestamp));
            steps.extend(retained::annotate_claims(database, observed));
            // Add the token even without `spec.proxy`, because sidecar proxies need it too.
            steps.extend(observed.proxy.lacks_token.then_some(Step::AddProxyToken));
            steps.extend(witness_step);
            // The proxy's steps run last, so that their failure delays nothing else.
            let (proxy_steps, proxy_settled) = proxy::plan(database, observed, now);
            steps.extend(proxy_steps);
            settled.and(witness_settled).and(proxy_settled)
        }
        Err(cause) => {
            if database.status.is_none() {
                // Switchover and restore requests that were set at creation are ignored. Record that now: once the Database has a
                // status, a later reconcile would take them for new requests.
                (switchover, restore) = (switchover::step(database, observed, timestamp).1, restore::step(database, observed).1);
            }
            rollout.tag.clear();
            rollout.upgrade = database.status.as_ref().and_then(|status| status.upgrade.clone());
            Err(cause)
        }
    };
    // Update the backup deletion CronJobs first, so that a failed step cannot leave an outdated `disposeAfter` in force.
    steps.splice(0..0, disposal::steps(database, observed, timestamp));
    let copies = observed.view.as_ref().map_or(0, |view| synced_pods(view).count());
    let is_blocking = |reason: &str| BLOCKING_REASONS.contains(&reason) || reason == postgres::UPGRADING;
    let is_blocked = settled.as_ref().err().is_some_and(|(reason, _)| is_blocking(reason));
    let checks = [
        ("Serving", serving::check(database, observed)),
        ("Redundant", check_redundant(database, observed, copies)),
        ("Settled", settled),
        ("Recoverable", catalog::recoverable(database, observed, timestamp)),
    ];
    // Indexes into `checks`, in the order in which they supply the status message. Problems that need user action come first.
    // `Recoverable` is skipped if the user disabled backups.
    let order: &[usize] = match (is_blocked, !database.backups_disabled() && spec.running) {
        (true, _) => &[2, 0, 1],
        _ if matches!(checks[0].1, Err(("Standby", _))) => &[2, 1, 0],
        (false, false) => &[0, 2, 1],
        (false, true) => &[0, 2, 1, 3],
    };
    let problem = order.iter().find_map(|index| checks[*index].1.as_ref().err().map(|(_, message)| message.clone()));
    let problem = match (&checks[0].1, problem) {
        (Err(("Standby", role)), Some(other)) if *role != other => Some(format!("{role}; {other}")),
        (_, problem) => problem,
    };
    let restoring = restore.as_ref().filter(|restore| !restore.over).map(|restore| restore.says.clone());
    let upgrade = rollout.upgrade.as_ref().map(|upgrade| upgrade.says.clone());
    let summary = problem
        .or(restoring)
        .or(upgrade)
        .or_else(|| size::warning(database, observed))
        .or_else(|| schedule::warning(database, observed));
    let summary = [summary, disposal::warning(database, observed, timestamp)]
        .into_iter()
        .flatten()
        .reduce(|one, other| format!("{one}; {other}"));
    let stored = database.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
    let in_progress = observed.records.iter().any(Backup::is_running) || restore.as_ref().is_some_and(|restore| !restore.over);
    let (is_busy, is_healthy) = (in_progress || steps.iter().any(|step| !step.is_deferrable()), summary.is_none());
    let status = DatabaseStatus {
        audited: database.status.iter().flat_map(|status| status.audited.clone()).collect(),
        observed_generation: database.metadata.generation.unwrap_or(0),
        version: rollout.tag,
        data_version: rollout::data_version(database, observed),
        upgrade: rollout.upgrade,
        serving: observed.view.as_ref().and_then(serving::writable_pod).unwrap_or("none").to_owned(),
        copies: format!("{copies}/{}", if spec.running { spec.members } else { 0 }),
        says: summary.unwrap_or_default(),
        binding: observed.told.contains_key(&Account::Application).then(|| Binding { name: connection::name(name(database)) }),
        proxy: proxy::status(database, &observed.proxy),
        settings: Tuned::of(
            spec,
            observed.set.as_ref().map_or(&spec.storage, |set| &set.storage),
            observed.set.as_ref().map(|set| &set.had),
        )
        .told,
        storage: size::quantity(size::desired_bytes(database, observed)),
        volumes: size::largest_volume(observed),
        backup: database.backup_config().cloned(),
        recovery: catalog::recovery_window(database, observed)
            .and_then(|window| disposal::trim_recovery_window(database, observed, window, timestamp)),
        switchover,
        restore,
        accounts: passwords::accounts(database, name(database), observed),
        passwords: passwords::rotation_status(database, observed, timestamp),
        conditions: checks.into_iter().map(|(type_, result)| condition(type_, result, stored, now)).collect(),
    };
    let requeue = match (is_busy, is_healthy) {
        (true, _) => FAST_REQUEUE,
        (false, true) => IDLE_REQUEUE,
        (false, false) => backoff(&status.conditions, timestamp),
    };
    Plan { steps, status, again: requeue.min(snapshots::max_requeue_delay(observed)) }
}

/// The requeue delay. It grows while no condition changes, so that a stuck database puts little load on the API server.
fn backoff(conditions: &[Condition], now: Timestamp) -> Duration {
    let changes = conditions.iter().filter_map(|condition| condition.last_transition_time.parse::<Timestamp>().ok());
    let unchanged_s = changes.max().map_or(0, |last| now.duration_since(last).as_secs());
    (Duration::from_secs(u64::try_from(unchanged_s).unwrap_or(0)) / BACKOFF_DIVISOR).clamp(FAST_REQUEUE, IDLE_REQUEUE)
}

pub(super) fn name(database: &Database) -> &str {
    database.metadata.name.as_deref().unwrap_or_default()
}

fn check_name_conflicts(observed: &ObservedState) -> ConditionResult {
    if observed.taken.is_empty() {
        return Ok(());
    }
    let objects = observed.taken.join(", ");
    let message =
        format!("{objects} of this name exists and was not created for this Database: nothing was changed; choose another name");
    Err(("NameTaken", message))
}

fn object_steps(database: &Database, observed: &ObservedState, rollout: &RolloutPlan, now: &str) -> Vec<Step> {
    let spec = &database.spec;
    let mut steps: Vec<Step> = Vec::new();
    // Volumes come first, because a full disk may block everything else.
    let desired = size::desired_bytes(database, observed);
    // Skip unbound claims, which cannot be resized, and claims that no pod mounts, which would not grow.
    let used = observed.claims.iter().filter(|claim| claim.has > 0 && claim.number < spec.members);
    steps.extend(used.filter_map(|claim| {
        let (name, to) = (claim.name.clone(), size::quantity(desired));
        match claim.wanted.cmp(&desired) {
            Ordering::Less => Some(Step::Grow { claim: name, to }),
            Ordering::Greater if claim.has < desired => Some(Step::Lower { claim: name, to }),
            _ => None,
        }
    }));
    let rendered = RenderedObjects::new(database, &render_input(database, observed, &rollout.tag));
    let partition = rollout::partition(database, observed, &rendered.of, now).max(rollout.min_partition);
    let switchover = rollout::switchover_step(database, observed, &rendered.of, partition);
    let held_at = switchover.as_ref().map(|_| rollout::keep_primary(database, observed, &rendered.of)).filter(|held| *held > 0);
    let partition = held_at.unwrap_or(partition);
    let differs = observed.set.as_ref().is_none_or(|set| set.made_of != rendered.of || set.partition != partition);
    if let Some(Ok(origin)) = &observed.origin {
        steps.extend(origin.keys.iter().cloned().map(Step::Apply));
        steps.extend(origin.volumes.iter().cloned().map(Step::Make));
    }
    if observed.unusable_claim.is_none() && deleted::check_claims(observed).is_ok() {
        let is_due = differs || observed.lacks;
        steps.extend(switchover.filter(|_| (is_due || held_at.is_some()) && rollout::may_switch_over(observed, now)));
        if is_due {
            steps.extend(rendered.objects(partition).into_iter().map(Step::Apply));
        }
    }
    steps
}

/// Whether `database` renders the pod template that the StatefulSet has.
pub(super) fn keeps_pods(database: &Database, observed: &ObservedState, now: &str) -> bool {
    let input = render_input(database, observed, &rollout::plan_version(database, observed, now).tag);
    observed.set.as_ref().is_some_and(|set| super::template::same_pods(&set.made_of, &RenderedObjects::new(database, &input).of))
}

fn render_input(database: &Database, observed: &ObservedState, version: &str) -> RenderInput {
    // Create the owner and reader accounts only in an empty database: existing data may already have those names.
    let initial = if passwords::starts_empty(database, observed) { ExtraAccounts::Agent } else { ExtraAccounts::None };
    let source = observed.origin.as_ref().and_then(|origin| origin.as_ref().ok());
    let (storage, accounts, from) = match &observed.set {
        Some(set) => (set.storage.clone(), set.others, set.from.clone().filter(|_| database.spec.from.is_some())),
        None => (size::initial_size(database, source), initial, source.map(|source| source.place.clone())),
    };
    let older_image = postgres::older_image(database, observed, version);
    let current = observed.set.as_ref().map(|set| set.had.clone());
    // Agents that run as the database user keep doing so until an operator changes it.
    let own_user = observed.set.as_ref().is_none_or(|set| set.own_user);
    let keeps_account = disposal::max_age_days(database).is_some() || !observed.disposers.jobs.is_empty();
    let members = scale::pod_count(database, observed);
    let has_witness = database.spec.witness.is_some() || observed.witness.is_some();
    RenderInput {
        version: version.to_owned(),
        storage,
        members,
        others: accounts,
        from,
        older: older_image,
        had: current,
        own_user,
        keeps_account,
        has_witness,
    }
}

/// The primary's pod, while its server runs. [`serving::writable_pod`] tells whether it takes writes.
pub(super) fn running_primary(view: &View) -> Option<&str> {
    view.running_primary().map(|primary| primary.name.as_str())
}

/// The pods that are known to have all data.
pub(super) fn synced_pods(view: &View) -> impl Iterator<Item = &str> {
    view.copies().map(|member| member.name.as_str())
}

fn check_redundant(database: &Database, observed: &ObservedState, copies: usize) -> ConditionResult {
    deleted::check_claims(observed)?;
    let desired = usize::try_from(database.spec.members).unwrap_or(0);
    match () {
        () if !database.spec.running => Err(("Sleeping", "the database is stopped".to_owned())),
        () if desired < 2 => {
            Err(("OneMember", "there is only one member, and its loss stops the database: set members: 3".to_owned()))
        }
        () if desired == 2 && database.spec.witness.is_none() => {
            Err(("TwoMembers", "with two members the loss of one stops writes: set members: 3, or witness: {}".to_owned()))
        }
        () if copies < desired => Err(("MemberMissing", format!("{copies} of {desired} members have all data"))),
        () => witness::check_voting(database, observed)
            .and_then(|()| colocation_warning(database, observed).map_or(Ok(()), |message| Err(("SharedNode", message)))),
    }
}

/// Warns if one node has a majority of the members. Kubernetes spreads pods only where it can.
fn colocation_warning(database: &Database, observed: &ObservedState) -> Option<String> {
    let count_on = |node: &String| observed.nodes.iter().filter(|other| *other == node).count();
    let is_redundant = database.spec.members > 2 || database.spec.witness.is_some();
    let members =
        usize::try_from(database.spec.members).ok().filter(|members| is_redundant && *members == observed.nodes.len())?;
    let node = observed.nodes.iter().find(|node| count_on(node) * 2 > members)?;
    Some(format!(
        "{} of {members} members are on the node {node}, whose loss would stop the database: move one to another node",
        count_on(node)
    ))
}

fn check_settled(database: &Database, observed: &ObservedState, steps: &[Step], now: &str) -> ConditionResult {
    if let Some(message) = &observed.unusable_claim {
        return Err(("ClaimUnusable", message.clone()));
    }
    let desired = size::desired_bytes(database, observed);
    if let Some(claim) =
        observed.claims.iter().find(|claim| claim.has < desired && claim.has > 0 && claim.number < database.spec.members)
    {
        let to = size::quantity(desired);
        let message = match claim.wanted > desired {
            true => format!(
                "volume {} requested {}; lowering the request to {to} needs Kubernetes 1.32 or newer",
                claim.name,
                size::quantity(claim.wanted)
            ),
            false => format!("volume {} is being expanded to {to}", claim.name),
        };
        return Err(("Growing", message));
    }
    if let Some(message) = scale::scale_up_blocker(observed) {
        return Err(("NameTaken", message));
    }
    if let Some(message) = scale::scale_down_blocker(database, observed) {
        return Err(("WaitsForCopies", message));
    }
    match &observed.set {
        None => Err(("Starting", "creating the database's objects".to_owned())),
        Some(_) if !steps.iter().all(Step::is_deferrable) => Err(("Changing", "applying a change".to_owned())),
        Some(set) if !set.rolled_out => {
            if let Some(message) = rollout::maintenance_window_blocker(database, now)
                .filter(|_| set.partition >= scale::pod_count(database, observed))
            {
                return Err(("WaitsForWindow", message));
            }
            if let Some(message) = rollout::blocked_reason(database, observed) {
                return Err(("WaitsForCopies", message));
            }
            if let Some(message) = rollout::failed_switchovers(database, observed, now) {
                return Err(("SwitchoverPending", message));
            }
            let progress = || match set.partition {
                0 => "pods are being started or replaced one at a time".to_owned(),
                first => format!(
                    "pod {0}-{first} was updated first, and the others wait until it has caught up: see kubectl logs \
                     {0}-{first} -c regent-agent",
                    name(database)
                ),
            };
            Err(match &observed.trouble {
                Some(problem) if problem.contains(QUOTA) => ("QuotaExceeded", problem.clone()),
                Some(problem) => ("RollingOut", problem.clone()),
                None => ("RollingOut", progress()),
            })
        }
        Some(_) => check_replica_service(observed),
    }
}

/// Fails until all readable replicas are in the replica Service, which applications may use as soon as the database is Ready.
fn check_replica_service(observed: &ObservedState) -> ConditionResult {
    match observed.unlabelled.iter().find(|pod| observed.view.as_ref().is_some_and(|view| view.is_readable_replica(pod))) {
        Some(pod) => Err(("RollingOut", format!("the controller has not yet added pod {pod} to the replica Service"))),
        None => Ok(()),
    }
}

/// Converts a check result to a condition. The transition time is kept if the status is unchanged.
pub(super) fn condition(type_: &str, result: ConditionResult, stored: &[Condition], now: &str) -> Condition {
    let (status, (reason, message)) = match result {
        Ok(()) => ("True", ("AsWanted", String::new())),
        Err(cause) => ("False", cause),
    };
    let before = stored.iter().find(|condition| condition.type_ == type_ && condition.status == status);
    Condition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        last_transition_time: before.map_or(now, |before| &before.last_transition_time).to_owned(),
    }
}

impl Step {
    /// Whether the step needs no fast requeue and does not count as a change in progress. Such a step may keep failing, for
    /// example because an older agent or Kubernetes version rejects it.
    fn is_deferrable(&self) -> bool {
        match self {
            Self::Renew { told: credentials, .. } => credentials.user.is_empty(),
            // These steps may fail for days until the user acts, and any progress triggers a reconcile anyway.
            Self::Snapshot(_) | Self::Lower { .. } | Self::Mark { .. } | Self::Annotate { .. } | Self::AddProxyToken => true,
            _ => false,
        }
    }

    /// Whether the step was requested once and must never run twice.
    pub(super) fn is_at_most_once(&self) -> bool {
        matches!(self, Self::HandOver { .. } | Self::BringBack { .. } | Self::Upgrade { step: UpgradeStep::Begin, .. })
    }
}

impl Plan {
    /// Reports a failed step in the status.
    #[must_use]
    pub fn with_failure(mut self, error: &str, now: &str) -> Self {
        let stored = self.status.conditions.clone();
        if let Some(settled) = self.status.conditions.iter_mut().find(|condition| condition.type_ == "Settled") {
            *settled = condition("Settled", Err(("Refused", error.to_owned())), &stored, now);
        }
        let serving = self.status.conditions.iter().find(|condition| serving::is_outage(condition));
        self.status.says = serving.map_or_else(|| error.to_owned(), |serving| format!("{}; {error}", serving.message));
        // Repeated failures back off.
        self.again = backoff(&self.status.conditions, now.parse().unwrap_or(Timestamp::UNIX_EPOCH));
        self
    }

    /// Records that the database has no such account, so that later reconciles do not try to set its password.
    #[must_use]
    pub fn with_missing_account(mut self, account: Account) -> Self {
        self.status.accounts.insert(account.user().to_owned(), passwords::MissingSecret::NoAccount.message().to_owned());
        self
    }

    /// Records a failed restore request. Unless it was `refused`, its outcome is unknown and the member is still polled.
    #[must_use]
    pub fn with_restore_error(mut self, message: String, refused: bool) -> Self {
        if let Some(restore) = &mut self.status.restore {
            (restore.says, restore.over) = (message, restore.over || refused);
        }
        self
    }

    /// Records that an upgrade request was refused or has an unknown outcome.
    #[must_use]
    pub fn with_upgrade_error(mut self, message: String) -> Self {
        if let Some(upgrade) = &mut self.status.upgrade {
            (upgrade.says, upgrade.failed) = (message.clone(), message);
        }
        self
    }

    /// Records the ID of the restore that the member has started.
    #[must_use]
    pub fn with_restore_id(mut self, id: &str) -> Self {
        if let Some(restore) = &mut self.status.restore {
            id.clone_into(&mut restore.number);
        }
        self
    }

    /// Records that a switchover request was refused or has an unknown outcome.
    #[must_use]
    pub fn with_switchover_error(mut self, message: String) -> Self {
        if let Some(switchover) = &mut self.status.switchover {
            switchover.says = message;
        }
        self
    }
}

#[cfg(test)]
pub(crate) mod tests;
