//! Searches a cluster's backup histories for a base backup and log that reach the recovery target without damaged objects.

use anyhow::{bail, ensure};
use regent_archive::layout::split_history_id;
use regent_archive::{
    BackupHistory, BaseId, Damage, HistoryPlan, HistoryRecord, HistorySelector, Outline, RecoveryTarget, Repository, Span,
    Unreplayable, selection,
};
use regent_core::Reason;

use crate::repository::forks;

const MAX_LISTED_HISTORIES: usize = 5;

pub(in crate::restore) struct SearchRequest {
    pub(in crate::restore) target: RecoveryTarget,
    pub(in crate::restore) only_verified: bool,
    pub(in crate::restore) backup: Option<BaseId>,
    /// Objects that earlier attempts could not download, each with its backup history ID.
    pub(in crate::restore) damaged: Vec<(String, Damage)>,
}

/// The result of searching one history.
pub(super) struct SearchResult {
    pub(super) candidate: HistoryPlan,
    pub(super) backups: BackupHistory,
    /// Warnings about skipped backups, and about WAL or binlog that is unusable after a gap.
    pub(super) shortfalls: Vec<String>,
    /// Damage that does not affect the result.
    pub(super) other_damage: Option<String>,
    pub(super) unreplayable: Vec<Unreplayable>,
    /// The histories of earlier clusters that reach the target too, and whose data the selected cluster never had.
    pub(super) rivals: Vec<HistoryRecord>,
}

/// The recovery target cannot be reached from the backups.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(in crate::restore) struct Unrestorable {
    message: String,
    /// The backup history that failed, if only one was a candidate.
    pub(in crate::restore) backups: Option<BackupHistory>,
}

impl SearchRequest {
    pub(in crate::restore) fn of(target: RecoveryTarget) -> Self {
        Self { target, only_verified: false, backup: None, damaged: Vec::new() }
    }
}

pub(super) async fn search(
    store: &Repository,
    cluster: &str,
    selector: &HistorySelector,
    request: &SearchRequest,
) -> anyhow::Result<SearchResult> {
    let all = store.histories(cluster).await?;
    let reason =
        format!("{} has no backups of a cluster '{cluster}': check the URL and the name (--from in a restore)", store.url());
    ensure!(!all.is_empty(), Reason::NoBaseBackup.tag(reason));
    let (mut selected, mut others): (Vec<&HistoryRecord>, Vec<&HistoryRecord>) =
        all.iter().partition(|history| selector.matches(&history.id));
    if let (HistorySelector::Founding(id), true) = (selector, selected.is_empty()) {
        let reason = format!("{} has no backup history '{id}' of a cluster '{cluster}'{}", store.url(), list_others(&others));
        bail!(Reason::NoBaseBackup.tag(reason));
    }
    // Search the current history first. It usually reaches the target, and then no other history is read.
    selected.sort_by_key(|history| !selector.is_current(&history.id));
    let mut found = Vec::new();
    for history in selected {
        if matches!(selector, HistorySelector::Founding(_))
            || forks::surviving_fork(store, cluster, &history.id).await? == history.id
        {
            found.push(search_with_parents((store, cluster), history, &all, request).await?);
            if selector.is_current(&history.id) && found.last().is_some_and(|found| found.candidate.found.is_ok()) {
                break;
            }
        } else {
            others.push(history);
        }
    }
    let reaching = found.iter().filter(|found| found.candidate.found.is_ok());
    let mut rivals: Vec<HistoryRecord> = reaching.map(|found| found.candidate.founding.clone()).collect();
    let chosen = choose_history(found, selector, request, &list_others(&others))?;
    remove_ancestors((store, cluster), &all, &chosen.candidate.founding, &mut rivals).await?;
    Ok(SearchResult { rivals, ..chosen })
}

/// Warns if the cluster had other data at the time `target`, from a restore that was undone later.
pub(super) async fn undone_at(
    store: &Repository,
    chosen: &HistoryRecord,
    target: &RecoveryTarget,
) -> anyhow::Result<Option<String>> {
    let RecoveryTarget::At(at) = *target else { return Ok(None) };
    let same_cluster = |other: &HistoryRecord| split_history_id(&other.id).0 == split_history_id(&chosen.id).0;
    for other in store.histories(&chosen.cluster).await?.iter().rev() {
        if same_cluster(other) && chosen.at < other.at && other.at <= at {
            let end = BackupHistory::open(store, &other.cluster, &other.id).outline().await?.overview().log_end;
            if end >= Some(at) {
                return Ok(Some(format!("at that time, the cluster had other data too: --backup-history {}", other.id)));
            }
        }
    }
    Ok(None)
}

/// Removes from `rivals` the histories of the cluster of `chosen`, and of those that it was restored from.
async fn remove_ancestors(
    (store, cluster): (&Repository, &str),
    all: &[HistoryRecord],
    chosen: &HistoryRecord,
    rivals: &mut Vec<HistoryRecord>,
) -> anyhow::Result<()> {
    let mut cluster_id = split_history_id(&chosen.id).0.to_owned();
    // The bound ends a cycle.
    for _ in all {
        rivals.retain(|rival| split_history_id(&rival.id).0 != cluster_id);
        let first = all.iter().find(|history| split_history_id(&history.id).0 == cluster_id).filter(|_| !rivals.is_empty());
        let Some(first) = first else { break };
        let Some(predecessor) = BackupHistory::open(store, cluster, &first.id).predecessor().await? else { break };
        cluster_id = predecessor.cluster_id;
    }
    Ok(())
}

fn choose_history(
    mut all: Vec<SearchResult>,
    selector: &HistorySelector,
    request: &SearchRequest,
    others: &str,
) -> anyhow::Result<SearchResult> {
    let newest = all.iter().map(|found| found.candidate.last).max();
    let covers_target = |HistoryPlan { founding: record, last, .. }: &HistoryPlan| match request.target {
        RecoveryTarget::At(at) => record.at <= at && Some(at) <= *last,
        _ => Some(*last) == newest,
    };
    // If the history that covers the target fails because of damage, report that instead of restoring from another history.
    let is_damaged =
        |found: &SearchResult| found.candidate.found.is_err() && !found.shortfalls.is_empty() && covers_target(&found.candidate);
    if let Some(damaged) = all.iter().position(is_damaged).filter(|_| request.backup.is_none()) {
        all = vec![all.swap_remove(damaged)];
    }
    match selection::choose(all.iter().map(|found| found.candidate.clone()).collect(), selector, &request.target) {
        Ok(chosen) => {
            all.retain(|found| found.candidate.founding == chosen.founding);
            Ok(all.swap_remove(0))
        }
        Err(refusal) => {
            let refusal = refusal.to_string();
            let causes = all.iter().flat_map(|found| &found.shortfalls).filter(|cause| !refusal.contains(*cause));
            let message = causes.fold(refusal.clone(), |message, cause| format!("{message}; {cause}")) + others;
            Err(Unrestorable { message, backups: all.pop().filter(|_| all.is_empty()).map(|found| found.backups) }.into())
        }
    }
}

/// Searches `history`, then the histories that it forked from, which hold the backups from before the fork.
async fn search_with_parents(
    (store, cluster): (&Repository, &str),
    history: &HistoryRecord,
    all: &[HistoryRecord],
    request: &SearchRequest,
) -> anyhow::Result<SearchResult> {
    let mut own = search_history(BackupHistory::open(store, cluster, &history.id), history, request).await?;
    let Err(refusal) = &mut own.candidate.found else { return Ok(own) };
    for fork in store.fork_chain(cluster, &history.id).await? {
        let Some(parent) = all.iter().find(|parent| parent.id == fork.parent) else { break };
        let mut found =
            search_history(BackupHistory::open(store, cluster, &parent.id).before_fork(&fork), parent, request).await?;
        match &found.candidate.found {
            Ok(_) if request.target != RecoveryTarget::Latest => return Ok(found),
            Ok(_) if !own.shortfalls.is_empty() => break,
            Ok(_) => {
                found.shortfalls.push(format!("recovery ends at the fork: {} has no base backup yet", history.id));
                return Ok(found);
            }
            Err(earlier) => {
                (refusal.before, refusal.after) = (refusal.before.or(earlier.before), earlier.after.or(refusal.after))
            }
        }
        own.shortfalls.append(&mut found.shortfalls);
    }
    Ok(own)
}

async fn search_history(
    backups: BackupHistory,
    history: &HistoryRecord,
    request: &SearchRequest,
) -> anyhow::Result<SearchResult> {
    request.damaged.iter().filter(|(id, _)| *id == history.id).for_each(|(_, damage)| backups.avoid(damage));
    let (mut outline, scrub) = tokio::try_join!(backups.outline(), backups.last_scrub())?;
    let (all, mut shortfalls) = (outline.bases().to_vec(), Vec::new());
    for base in all.iter().filter(|base| request.backup.as_ref().is_some_and(|id| *id != base.id)) {
        outline.skip(base.id.clone(), "another backup was selected");
    }
    while let Ok(id) = Box::pin(outline.check(&request.target, &scrub.damage)).await?
        && request.only_verified
        && all.iter().any(|base| base.id == id && base.verified.is_none())
    {
        shortfalls.push(format!("the backup {id} is not verified, and is skipped"));
        outline.skip(id, "it is not verified");
    }
    let mut candidate = Box::pin(outline.plan_restore(history.clone(), &request.target)).await?;
    if let (Some(id), Err(refusal)) = (&request.backup, &mut candidate.found) {
        refusal.why = match outline.unusable().find(|(unusable, _)| *unusable == id) {
            Some((_, reason)) => Reason::BackupDamaged.tag(format!("the backup {id} cannot be restored: {reason}")),
            None if all.iter().any(|base| base.id == *id) => format!("starting from {id}: {}", refusal.why),
            None => Reason::NoBaseBackup.tag(format!("there is no readable backup {id}: see `regent repository histories`")),
        };
    }
    let other_damage = explain_damage(&outline, &candidate, request, &mut shortfalls);
    let mut unreplayable = Vec::new();
    if let Ok((plan, _)) = &candidate.found {
        for record in outline.unreplayable_in(plan) {
            let is_earlier = Box::pin(backups.ends_before(plan, &record)).await.inspect_err(|error| {
                tracing::warn!(%error, record.transaction, "Cannot tell whether the target precedes an unreplayable transaction");
            });
            if !is_earlier.unwrap_or(false) {
                unreplayable.push(record);
            }
        }
    }
    Ok(SearchResult { candidate, backups, shortfalls, other_damage, unreplayable, rivals: Vec::new() })
}

/// Adds the damage and gaps that affected the result to `shortfalls`, and returns the other damage.
fn explain_damage(
    outline: &Outline,
    candidate: &HistoryPlan,
    request: &SearchRequest,
    shortfalls: &mut Vec<String>,
) -> Option<String> {
    let listed = |damage: Vec<&Damage>| (!damage.is_empty()).then(|| Damage::list(damage));
    let Ok((_, base)) = &candidate.found else {
        shortfalls.extend(listed(outline.harmful_damage().rev().collect()));
        return None;
    };
    let would_fit = |id: BaseId| id > base.id && !matches!(request.target, RecoveryTarget::At(at) if id.time() > Some(at));
    let (newer, other) =
        outline.harmful_damage().rev().partition(|damage| request.backup.is_none() && damage.base().is_some_and(would_fit));
    shortfalls.extend(listed(newer).map(|damage| format!("falling back to the older backup {}: {damage}", base.id)));
    let lost = outline.unrestorable_tail().filter(|_| request.target == RecoveryTarget::Latest);
    shortfalls.extend(lost.map(|Span { from, to }| {
        format!("recovery ends at {from}: the archive from then to {to} follows a gap, and needs a base backup after the gap")
    }));
    listed(other).map(|damage| format!("this restore does not need the unreadable {damage}"))
}

/// A message suffix that lists the unselected histories, newest first.
fn list_others(others: &[&HistoryRecord]) -> String {
    if others.is_empty() {
        return String::new();
    }
    let names = others.iter().rev().take(MAX_LISTED_HISTORIES).map(|record| describe_history(record));
    format!(
        "; other backup histories have this name, select one with --backup-history (on Kubernetes, with ?founding=ID in the URL of \
         `from`): {}",
        names.collect::<Vec<_>>().join(", ")
    )
}

pub(super) fn describe_history(record: &HistoryRecord) -> String {
    format!("{} (since {})", record.id, record.at)
}
