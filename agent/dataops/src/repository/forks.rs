//! Lists the backup histories, and records which fork an operator keeps. A history forks when two copies of a cluster write to it.

use std::fmt;

use anyhow::ensure;
use jiff::Timestamp;
use regent_archive::{Damage, HistoryRecord, Repository, Span, fork};
use regent_core::Reason;
use regent_core::backup::BaseStatus;
use serde::Serialize;

use super::listing::{backup_statuses, summary_line};
use super::location::{Location, LocationArgs};

#[derive(clap::Args)]
pub(super) struct ListArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args)]
pub(super) struct ResolveArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Keep the history with this ID. Its other forks then expire like backups from before a restore.
    #[arg(long, value_name = "ID")]
    keep: String,
    /// Show what would be abandoned, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct History {
    id: String,
    /// When the history was created.
    since: Timestamp,
    /// This member writes to this history.
    own: bool,
    abandoned: bool,
    /// Why this history forked from its parent.
    forked: Option<String>,
    archived_until: Option<Timestamp>,
    /// The time ranges that can be restored.
    window: Vec<Span>,
    bases: Vec<BaseStatus>,
    damage: Vec<Damage>,
}

/// Returns the one fork of `history` that is not abandoned. Fails if an operator has yet to choose among several.
pub(crate) async fn surviving_fork(store: &Repository, cluster: &str, history: &str) -> anyhow::Result<String> {
    let mut open = store.open_forks(cluster, history).await?;
    let reason = format!(
        "two copies of the cluster have written to this repository, so select one with --backup-history: {}. \
         `regent repository histories` describes them",
        open.join(", ")
    );
    ensure!(open.len() <= 1, Reason::BackupForked.tag(reason));
    Ok(open.pop().unwrap_or_else(|| history.to_owned()))
}

pub(super) async fn list(args: &ListArgs) -> anyhow::Result<()> {
    let (location, mut all) = (args.location.open().await?, Vec::new());
    for record in location.histories().await? {
        all.push(describe(&location, record).await?);
    }
    if args.json {
        println!("{:#}", serde_json::json!({ "histories": all }));
    } else {
        all.iter().for_each(|history| print!("{history}"));
    }
    Ok(())
}

async fn describe(location: &Location, HistoryRecord { id, at, .. }: HistoryRecord) -> anyhow::Result<History> {
    let backups = location.history(&id);
    backups.assume_damaged(&backups.last_scrub().await?.damage);
    let mut outline = backups.outline().await?;
    if backups.is_encrypted() {
        outline.skip_undecryptable();
    }
    let overview = outline.overview();
    Ok(History {
        since: at,
        own: location.own_history_id.as_ref() == Some(&id),
        abandoned: !location.store.open_forks(&location.cluster, &id).await?.contains(&id),
        forked: backups.fork().await?.map(|fork| fork.reason),
        archived_until: overview.log_end,
        bases: backup_statuses(&overview, ""),
        window: overview.window,
        damage: overview.damage,
        id,
    })
}

pub(super) async fn resolve(args: &ResolveArgs) -> anyhow::Result<()> {
    let (location, keep) = (args.location.open().await?, &args.keep);
    location.select_histories(Some(keep)).await?;
    let mut others = location.store.open_forks(&location.cluster, keep).await?;
    others.retain(|id| id != keep);
    if others.is_empty() {
        println!("{keep} has no other open fork. Nothing was changed.");
        return Ok(());
    }
    if let Some(own) = location.own_history_id.as_ref().filter(|own| *own != keep && fork::root(own) == fork::root(keep)) {
        println!("WARNING: this member writes to {own}, and not to the history that you keep.");
    }
    if args.dry_run {
        println!("Would keep {keep}, and abandon {}. Nothing was changed: this was a dry run.", others.join(", "));
        return Ok(());
    }
    location.history(keep).set_abandoned(false).await?;
    for id in &others {
        location.history(id).set_abandoned(true).await?;
    }
    location.request_rescan();
    println!("Kept {keep}, and abandoned {}. No backup was deleted.", others.join(", "));
    Ok(())
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let marks = [(self.own, ", this member writes here"), (self.abandoned, ", abandoned")];
        let marks: String = marks.into_iter().filter_map(|(applies, mark)| applies.then_some(mark)).collect();
        writeln!(f, "{}, since {:.0}{marks}", self.id, self.since)?;
        self.forked.iter().try_for_each(|reason| writeln!(f, "  forked      {reason}"))?;
        self.archived_until.iter().try_for_each(|until| writeln!(f, "  archived    until {until:.0}"))?;
        self.window.iter().try_for_each(|span| writeln!(f, "  restorable  {} to {}", span.from, span.to))?;
        self.bases.iter().try_for_each(|base| writeln!(f, "  backup      {}", summary_line(base)))?;
        self.damage.iter().try_for_each(|damage| writeln!(f, "  DAMAGED     {damage}"))
    }
}
