//! Searches the backup histories of a cluster for a way to the recovery target that avoids damaged objects.

use anyhow::{bail, ensure};
use regent_archive::{Answer, BaseId, Damage, Founding, Outline, Place, Span, Store, Whose, Wish, lives};
use regent_core::Reason;

use crate::repository::forks;

/// Of other histories so many are named.
const NAMED: usize = 5;

/// What the operator has asked for.
pub(in crate::restore) struct Request {
    pub(in crate::restore) wish: Wish,
    pub(in crate::restore) only_verified: bool,
    pub(in crate::restore) backup: Option<BaseId>,
    /// What earlier attempts could not download, by history.
    pub(in crate::restore) damaged: Vec<(String, Damage)>,
}

/// What one history has for a request.
pub(super) struct Found {
    pub(super) answer: Answer,
    pub(super) place: Place,
    /// Why the answer is not the one that an intact repository would give.
    pub(super) shortfalls: Vec<String>,
    /// Damage that does not concern the answer.
    pub(super) elsewhere: Option<String>,
}

/// The backups cannot give what was asked for.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(in crate::restore) struct Unrestorable {
    message: String,
    /// The history at fault, if that is clear.
    pub(in crate::restore) place: Option<Place>,
}

impl Request {
    pub(in crate::restore) fn of(wish: Wish) -> Self {
        Self { wish, only_verified: false, backup: None, damaged: Vec::new() }
    }
}

pub(super) async fn search(store: &Store, cluster: &str, whose: &Whose, request: &Request) -> anyhow::Result<Found> {
    let all = store.foundings(cluster).await?;
    let why =
        format!("{} has no backups of a cluster '{cluster}': check the URL and the name (--from in a restore)", store.url());
    ensure!(!all.is_empty(), Reason::NoBaseBackup.tag(why));
    let (mut meant, mut others): (Vec<&Founding>, Vec<&Founding>) = all.iter().partition(|history| whose.may_be(&history.id));
    if let (Whose::Founding(id), true) = (whose, meant.is_empty()) {
        let why = format!("{} has no backup history '{id}' of a cluster '{cluster}'{}", store.url(), named(&others));
        bail!(Reason::NoBaseBackup.tag(why));
    }
    // Mostly the cluster's current history answers, and nothing else is read.
    meant.sort_by_key(|history| !whose.is_first(&history.id));
    let mut found = Vec::new();
    for history in meant {
        if matches!(whose, Whose::Founding(_)) || forks::kept(store, cluster, &history.id).await? == history.id {
            found.push(ask_with_parents((store, cluster), history, &all, request).await?);
            if whose.is_first(&history.id) && found.last().is_some_and(|found| found.answer.found.is_ok()) {
                break;
            }
        } else {
            others.push(history);
        }
    }
    choose(found, whose, request, &named(&others))
}

fn choose(mut all: Vec<Found>, whose: &Whose, request: &Request, others: &str) -> anyhow::Result<Found> {
    let newest = all.iter().map(|found| found.answer.last).max();
    let is_meant = |Answer { founding, last, .. }: &Answer| match request.wish {
        Wish::At(at) => founding.at <= at && Some(at) <= *last,
        _ => Some(*last) == newest,
    };
    // It would have answered, but for damage: another history is not taken in its place.
    let is_damaged = |found: &Found| found.answer.found.is_err() && !found.shortfalls.is_empty() && is_meant(&found.answer);
    if let Some(damaged) = all.iter().position(is_damaged).filter(|_| request.backup.is_none()) {
        all = vec![all.swap_remove(damaged)];
    }
    match lives::choose(all.iter().map(|found| found.answer.clone()).collect(), whose, &request.wish) {
        Ok(chosen) => {
            all.retain(|found| found.answer.founding == chosen.founding);
            Ok(all.swap_remove(0))
        }
        Err(refusal) => {
            let refusal = refusal.to_string();
            let causes = all.iter().flat_map(|found| &found.shortfalls).filter(|cause| !refusal.contains(*cause));
            let message = causes.fold(refusal.clone(), |message, cause| format!("{message}; {cause}")) + others;
            Err(Unrestorable { message, place: all.pop().filter(|_| all.is_empty()).map(|found| found.place) }.into())
        }
    }
}

/// A fork has its past in the history that it left.
async fn ask_with_parents(
    (store, cluster): (&Store, &str),
    history: &Founding,
    all: &[Founding],
    request: &Request,
) -> anyhow::Result<Found> {
    let mut own = ask(Place::open(store, cluster, &history.id), history, request).await?;
    let mut child = own.place.clone();
    for _ in all {
        let Err(refusal) = &mut own.answer.found else { break };
        let Some(fork) = child.fork().await? else { break };
        let Some(parent) = all.iter().find(|parent| parent.id == fork.of) else { break };
        let mut found = ask(Place::open(store, cluster, &parent.id).before(&fork), parent, request).await?;
        match &found.answer.found {
            Ok(_) if request.wish != Wish::Latest => return Ok(found),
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
        child = found.place;
    }
    Ok(own)
}

async fn ask(place: Place, history: &Founding, request: &Request) -> anyhow::Result<Found> {
    request.damaged.iter().filter(|(id, _)| *id == history.id).for_each(|(_, damage)| place.avoid(damage));
    let (mut outline, scrub) = tokio::try_join!(place.outline(), place.last_scrub())?;
    let (all, mut shortfalls) = (outline.bases().to_vec(), Vec::new());
    for base in all.iter().filter(|base| request.backup.as_ref().is_some_and(|id| *id != base.id)) {
        outline.skip(base.id.clone(), "another backup was selected");
    }
    while let Ok(id) = Box::pin(outline.check(&request.wish, &scrub.damage)).await?
        && request.only_verified
        && all.iter().any(|base| base.id == id && base.verified.is_none())
    {
        shortfalls.push(format!("the backup {id} is not verified, and is skipped"));
        outline.skip(id, "it is not verified");
    }
    let mut answer = Box::pin(outline.answer(history.clone(), &request.wish)).await?;
    if let (Some(id), Err(refusal)) = (&request.backup, &mut answer.found) {
        refusal.why = match outline.unusable().find(|(unusable, _)| *unusable == id) {
            Some((_, why)) => Reason::BackupDamaged.tag(format!("the backup {id} cannot be restored: {why}")),
            None if all.iter().any(|base| base.id == *id) => format!("starting from {id}: {}", refusal.why),
            None => Reason::NoBaseBackup.tag(format!("there is no readable backup {id}: see `regent repository histories`")),
        };
    }
    let elsewhere = explain(&outline, &answer, request, &mut shortfalls);
    Ok(Found { answer, place, shortfalls, elsewhere })
}

/// Adds what stood in the way of the answer, and returns the other damage.
fn explain(outline: &Outline, answer: &Answer, request: &Request, shortfalls: &mut Vec<String>) -> Option<String> {
    let listed = |damage: Vec<&Damage>| (!damage.is_empty()).then(|| Damage::list(damage));
    let Ok((_, base)) = &answer.found else {
        shortfalls.extend(listed(outline.losses().rev().collect()));
        return None;
    };
    let would_fit = |id: BaseId| id > base.id && !matches!(request.wish, Wish::At(at) if id.time() > Some(at));
    let (newer, other) =
        outline.losses().rev().partition(|damage| request.backup.is_none() && damage.base().is_some_and(would_fit));
    shortfalls.extend(listed(newer).map(|damage| format!("falling back to the older backup {}: {damage}", base.id)));
    let lost = outline.out_of_reach().filter(|_| request.wish == Wish::Latest);
    shortfalls.extend(lost.map(|Span { from, to }| {
        format!("recovery ends at {from}: the archive from then to {to} follows a gap, and needs a base backup after the gap")
    }));
    listed(other).map(|damage| format!("this restore does not need the unreadable {damage}"))
}

/// Histories that are not meant, the newest first, for whoever means one of them.
fn named(others: &[&Founding]) -> String {
    if others.is_empty() {
        return String::new();
    }
    let names = others.iter().rev().take(NAMED).map(|founding| format!("{} (since {})", founding.id, founding.at));
    format!(
        "; other backup histories have this name, select one with --backup-history (--founding): {}",
        names.collect::<Vec<_>>().join(", ")
    )
}
