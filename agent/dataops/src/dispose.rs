//! Disposal: deletes one cluster's backups that exceed the maximum age. Used by `regent dispose` and the archiver.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::bail;
use jiff::{SignedDuration, Timestamp};
use regent_archive::layout::split_history_id;
use regent_archive::{BackupHistory, Disposable, DisposalLog, Error, Repository, StoreSettings};
use regent_core::Reason;
use regent_journal::disposal::{Disposal, parse_deadline};
use regent_journal::{Entry, Event};
use regent_node::clock::unix_ms;

const DAY_MS: u64 = 86_400_000;
/// How far the last backup may be past its maximum age before `regent dispose` suspects a clock jump. A daily run would have
/// deleted the backup within this time.
const MAX_OVERDUE: SignedDuration = SignedDuration::from_hours(48);

// Arguments of `regent dispose`.
#[derive(clap::Args)]
pub struct Args {
    /// Use this backup repository. For a cluster on Kubernetes, append /NAMESPACE.
    #[arg(long, value_name = "URL")]
    store: String,
    /// Read the repository's options from this file, one `name = value` per line.
    #[arg(long, value_name = "FILE")]
    store_options: Option<PathBuf>,
    /// Delete backups of the cluster with this name.
    #[arg(long, value_name = "NAME")]
    cluster: String,
    /// Select the cluster with this ID. Required if several clusters had the name.
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Delete what is older than this number of days, such as 90d.
    #[arg(long, value_name = "DAYS", value_parser = parse_deadline)]
    older_than: u32,
    /// Also delete younger incremental backups, if their full backup is past the deadline.
    #[arg(long)]
    with_dependents: bool,
    /// Delete the last backup from a file:// repository, even if it is so far past the deadline that the clock may be wrong.
    #[arg(long)]
    trust_clock: bool,
    /// Show what would be deleted, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) struct DisposalRun<'a> {
    pub(crate) store: &'a Repository,
    pub(crate) cluster: &'a str,
    pub(crate) histories: &'a [String],
    /// The backup history to which this process archives.
    pub(crate) active_history: Option<&'a str>,
    /// Recorded as the member name in the disposal records.
    pub(crate) author: &'a str,
    pub(crate) max_age_days: u32,
    pub(crate) dry_run: bool,
    pub(crate) with_dependents: bool,
    pub(crate) trusts_clock: bool,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    crate::command::block_on(async {
        let settings = StoreSettings { store: args.store.clone(), options_file: args.store_options.clone(), key_file: None };
        let store = &Repository::open(&settings)?;
        let all = store.histories(&args.cluster).await?.into_iter().map(|record| record.id).collect();
        let run = DisposalRun {
            store,
            cluster: &args.cluster,
            histories: &Vec::from_iter(select_histories(all, args.cluster_id.as_deref())?),
            active_history: None,
            author: "regent dispose",
            max_age_days: args.older_than,
            dry_run: args.dry_run,
            with_dependents: args.with_dependents,
            trusts_clock: args.trust_clock || !store.is_directory(),
        };
        let (disposals, is_empty) = run.apply(Timestamp::now()).await?;
        if args.json {
            println!("{:#}", serde_json::json!({ "dry_run": args.dry_run, "disposals": disposals, "empty": is_empty }));
            return Ok(());
        }
        for disposal in &disposals {
            println!("{} {}.", if args.dry_run { "Would delete" } else { "Deleted" }, disposal.scope());
        }
        if is_empty {
            println!("No backup of this cluster {}.", if args.dry_run { "would remain" } else { "remains" });
        } else if disposals.is_empty() {
            println!("Nothing is due for disposal.");
        }
        Ok(())
    })
}

impl DisposalRun<'_> {
    /// Returns what was deleted from each backup history, and whether no backup remains.
    pub(crate) async fn apply(&self, now: Timestamp) -> anyhow::Result<(Vec<Disposal>, bool)> {
        // The deadline must have passed on both the local and the repository's clock. Reading the latter requires a write.
        let now = if self.dry_run { now } else { now.min(self.store.clock(self.cluster).await?) };
        let cutoff = now.checked_sub(SignedDuration::from_hours(24 * i64::from(self.max_age_days))).unwrap_or(Timestamp::MIN);
        let mut planned = Vec::new();
        for history in self.histories {
            let backups = BackupHistory::open(self.store, self.cluster, history);
            planned.push(Box::pin(backups.disposable(cutoff, self.active_history == Some(history))).await);
        }
        self.check_safeguards(&planned.iter().flatten().collect::<Vec<_>>(), cutoff, now)?;
        let is_empty = planned.iter().flatten().all(|plan| !plan.leaves_bases && plan.log_since.is_none());
        let (mut disposals, mut failure) = (Vec::new(), None);
        for (history, plan) in self.histories.iter().zip(planned) {
            // Continue after an error, so that a damaged history does not keep the other histories' backups past the maximum age.
            match async { self.apply_to_history(history, &plan?, cutoff, now).await }.await {
                Ok(disposal) => disposals.extend(disposal),
                Err(error) => failure = Some(anyhow::Error::from(error).context(format!("backup history {history}"))),
            }
        }
        failure.map_or(Ok((disposals, is_empty)), Err)
    }

    /// Refuses to delete incremental backups that are younger than the maximum age, unless `with_dependents` is set. Also refuses
    /// to delete the last backup after a suspected clock jump, unless `trusts_clock` is set.
    fn check_safeguards(&self, planned: &[&Disposable], cutoff: Timestamp, now: Timestamp) -> anyhow::Result<()> {
        let (days, mut reasons) = (self.max_age_days, Vec::new());
        let dependents: Vec<String> = planned.iter().flat_map(|plan| &plan.dependents).map(ToString::to_string).collect();
        if !dependents.is_empty() && !self.with_dependents {
            reasons.push(format!(
                "these backups are younger than {days} days, but need a full backup that is older: {}. Add --with-dependents to \
                 delete them too",
                dependents.join(", ")
            ));
        }
        let newest = planned.iter().filter_map(|plan| plan.newest_backup_time).max().filter(|_| !self.trusts_clock);
        if let Some(newest) = newest.filter(|newest| cutoff.duration_since(*newest) > MAX_OVERDUE) {
            reasons.push(format!(
                "this would delete the last backup, of {newest:.0}, and a directory cannot confirm this host's clock. If it is \
                 {now:.0} now, add --trust-clock"
            ));
        }
        anyhow::ensure!(reasons.is_empty(), Reason::InvalidRequest.tag(format!("nothing was deleted: {}", reasons.join("; "))));
        Ok(())
    }

    async fn apply_to_history(
        &self,
        history: &str,
        plan: &Disposable,
        cutoff: Timestamp,
        now: Timestamp,
    ) -> Result<Option<Disposal>, Error> {
        let (backups, log) =
            (BackupHistory::open(self.store, self.cluster, history), DisposalLog::open(self.store, self.cluster));
        let mut disposal = Disposal {
            history: history.to_owned(),
            after_days: self.max_age_days,
            bases: plan.bases.iter().map(ToString::to_string).collect(),
            dumps: plan.dumps.iter().map(ToString::to_string).collect(),
            log_objects: plan.log_objects,
            bytes: plan.bytes,
            overdue_ms: plan.log_since.map(unix_ms).filter(|since_ms| since_ms + DAY_MS < unix_ms(cutoff)),
            finished: false,
        };
        let is_notable = !plan.is_empty() || disposal.overdue_ms.is_some();
        if is_notable && !self.dry_run {
            if !plan.is_empty() {
                self.write_record(&log, unix_ms(now), &disposal).await?;
                backups.dispose(plan).await?;
            }
            disposal.finished = true;
            // If nothing was deleted but expired WAL or binlog remains, record that at most daily.
            if !plan.is_empty() || log.list(unix_ms(now).saturating_sub(DAY_MS) * 1000).await?.is_empty() {
                self.write_record(&log, unix_ms(now), &disposal).await?;
            }
        }
        Ok(is_notable.then_some(disposal))
    }

    async fn write_record(&self, log: &DisposalLog, at_ms: u64, disposal: &Disposal) -> Result<(), Error> {
        let seq = log.list(at_ms * 1000).await?.pop().unwrap_or(at_ms * 1000).saturating_add(1);
        let event = Event::Disposal(disposal.clone());
        log.put(seq, &Entry { member: self.author.to_owned(), seq, at_ms, summary: event.summary(), event }).await
    }
}

/// Selects one cluster's backup histories. Several clusters may have used the same name.
fn select_histories(mut histories: BTreeSet<String>, cluster_id: Option<&str>) -> anyhow::Result<BTreeSet<String>> {
    histories.retain(|history| cluster_id.is_none_or(|id| split_history_id(history).0 == id));
    let ids: BTreeSet<&str> = histories.iter().map(|history| split_history_id(history).0).collect();
    let ids = Vec::from_iter(ids);
    match ids.len() {
        0 => bail!(Reason::InvalidRequest.tag("the repository has no such cluster: check --store, --cluster and --cluster-id")),
        1 => Ok(histories),
        _ => bail!(Reason::InvalidRequest.tag(format!("several clusters had this name, give --cluster-id: {}", ids.join(", ")))),
    }
}

#[cfg(test)]
mod tests {
    use regent_archive::{HistoryRecord, Manifest};
    use regent_core::{EngineKind, Position};

    use super::*;

    #[tokio::test]
    async fn clock_a_year_ahead_deletes_no_recent_backup() {
        let [repository, data] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let url = format!("file://{}", repository.path().display());
        let store = &Repository::open(&StoreSettings { store: url, ..StoreSettings::default() }).unwrap();
        let (backups, engine) = (BackupHistory::open(store, "shop", "id"), EngineKind::Mysql);
        let day = |number: i64| Timestamp::now() + SignedDuration::from_hours(24 * number);
        backups
            .initialize(&HistoryRecord { cluster: "shop".to_owned(), id: "id".to_owned(), engine, at: day(-91) })
            .await
            .unwrap();
        let mut bases = Vec::new();
        for manifest in [-91, -89].map(|number| Manifest::new(engine, Position::empty(engine), day(number))) {
            bases.push(backups.store_base(manifest, data.path(), &|_| ()).await.unwrap().to_string());
        }
        let run = DisposalRun {
            store,
            cluster: "shop",
            histories: &["id".to_owned()],
            active_history: None,
            author: "",
            max_age_days: 90,
            dry_run: false,
            with_dependents: false,
            trusts_clock: false,
        };
        assert_eq!(run.apply(day(365)).await.unwrap().0[0].bases, bases[..1]);
        // On a local disk the repository's clock is the host's, so it cannot reveal a clock jump.
        let shorter = DisposalRun { max_age_days: 30, ..run };
        assert!(shorter.apply(day(0)).await.unwrap_err().to_string().contains("--trust-clock"));
        assert_eq!(DisposalRun { trusts_clock: true, ..shorter }.apply(day(0)).await.unwrap().0[0].bases, bases[1..]);
    }

    #[test]
    fn other_cluster_with_the_same_name_is_never_selected() {
        let [own, other] = ["4f0c", "91ab"].map(|start| format!("{start}0000-0000-4000-8000-000000000001"));
        let mine = BTreeSet::from([own.clone(), format!("{own}-1")]);
        let all: BTreeSet<String> = mine.iter().cloned().chain([other]).collect();
        assert_eq!(select_histories(mine.clone(), None).unwrap(), mine);
        assert_eq!(select_histories(all.clone(), Some(&own)).unwrap(), mine);
        assert!(select_histories(all.clone(), None).is_err() && select_histories(all, Some("4f0c")).is_err());
    }
}
