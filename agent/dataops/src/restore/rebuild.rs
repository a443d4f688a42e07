//! Tells `regent init` what a repository has, before the host has any configuration.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::{SignedDuration, Timestamp};
use regent_archive::layout::split_history_id;
use regent_archive::{BackupHistory, HistorySelector, Key, Repository, StoreSettings};
use regent_core::{MemberId, Reason};
use regent_engine::Secret;
use regent_node::config::Config;
use regent_node::state::saved_configuration::{BackupSource, HOST, SavedConfiguration};
use tokio::time::{Instant, sleep};

use super::TargetArgs;
use super::plan::{RestorePlan, SearchRequest};
use crate::command::{StoreArgs, block_on};

/// The archiver of an idle cluster uploads once a minute, at the end of an interval.
const IDLE_SILENCE: Duration = Duration::from_secs(70);
const DEFAULT_INTERVAL_S: u64 = 5;
const POLL_INTERVAL: Duration = Duration::from_secs(5);

// Arguments of `regent backup-source`.
#[derive(clap::Args)]
pub struct Args {
    /// Plan a restore to the end of the archive.
    #[arg(long)]
    latest: bool,
    /// Plan a restore to this time.
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Plan a restore of everything before this transaction.
    #[arg(long, value_name = "TRANSACTION")]
    before: Option<String>,
    /// Read the backups of the cluster with this name.
    #[arg(long, value_name = "CLUSTER", requires = "url")]
    from: String,
    /// Read this backup history.
    #[arg(long, value_name = "ID")]
    backup_history: Option<String>,
    /// Fail if a cluster of this name still archives.
    #[arg(long)]
    require_lost: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// Prints a [`BackupSource`] as JSON.
pub fn run(args: &Args) -> anyhow::Result<()> {
    block_on(async {
        let settings = args.store.explicit_settings().context("pass --store")?;
        let target =
            TargetArgs { latest: args.latest, at: args.at.clone(), before: args.before.clone(), ..TargetArgs::default() };
        let request = SearchRequest::of(target.recovery_target()?.context("pass a recovery target")?);
        let selector = args.backup_history.clone().map_or(HistorySelector::Named, HistorySelector::Founding);
        let store = Repository::open(&settings)?;
        let plan = RestorePlan::create(&store, &args.from, &selector, &request).await?;
        plan.check_unambiguous("with --backup-history")?;
        let configuration = newest_configuration((&store, &settings), &plan).await?;
        if args.require_lost {
            require_silence(&store, &args.from, interval_s(configuration.as_ref())).await?;
        }
        println!("{}", serde_json::json!(BackupSource::new(&plan.base.manifest, configuration)));
        Ok(())
    })
}

/// Whatever the recovery target is, because an earlier configuration may have tokens that were revoked.
async fn newest_configuration(
    (store, settings): (&Repository, &StoreSettings),
    plan: &RestorePlan,
) -> anyhow::Result<Option<SavedConfiguration>> {
    let (name, cluster_id, mut newest) = (&plan.record.cluster, split_history_id(&plan.record.id).0, None);
    let mut end = Timestamp::MIN;
    for record in store.histories(name).await?.iter().filter(|record| split_history_id(&record.id).0 == cluster_id) {
        let history = BackupHistory::open(store, name, &record.id);
        end = history.outline().await?.overview().log_end.map_or(end, |own| own.max(end));
        match history.configuration().await {
            Ok(found) => newest = newest.max(found),
            Err(error) if regent_archive::Damage::from_error(&error).is_some() => eprintln!("WARNING: {error}"),
            Err(error) => return Err(error.into()),
        }
    }
    let key = settings.key_file.as_deref().map(Key::read).transpose()?;
    newest.map(|(_, stored)| SavedConfiguration::open(&stored, name, key.as_ref(), end)).transpose()
}

fn interval_s(configuration: Option<&SavedConfiguration>) -> Option<u64> {
    let keys = ["backup.interval_s".to_owned(), format!("{HOST}backup.interval_s")];
    keys.iter().find_map(|key| configuration?.values.get(key)?.parse().ok())
}

/// Waits until nothing has been archived under the cluster's name for longer than an idle cluster pauses. Fails if something is.
pub(super) async fn require_silence(store: &Repository, cluster: &str, interval_s: Option<u64>) -> anyhow::Result<()> {
    let silence = IDLE_SILENCE + Duration::from_secs(interval_s.unwrap_or(DEFAULT_INTERVAL_S).min(3600));
    let last = archive_end(store, cluster).await?;
    let age = last.map_or(SignedDuration::MAX, |last| Timestamp::now().duration_since(last));
    let wait = silence.saturating_sub(age.try_into().unwrap_or_default());
    if !wait.is_zero() {
        eprintln!("{cluster} has archived a moment ago. Waiting up to {} s to make sure that it is gone.", wait.as_secs() + 1);
    }
    let deadline = Instant::now() + wait;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let message = format!("{cluster} is still running and archiving: stop it for good, or restore a copy under another name");
        ensure!(archive_end(store, cluster).await? <= last, Reason::AlreadyBootstrapped.tag(message));
    }
    Ok(())
}

async fn archive_end(store: &Repository, cluster: &str) -> anyhow::Result<Option<Timestamp>> {
    let mut end = None;
    for history in store.histories(cluster).await? {
        end = end.max(BackupHistory::open(store, cluster, &history.id).outline().await?.overview().log_end);
    }
    Ok(end)
}

pub(super) fn superuser_password(config: &Config, me: MemberId) -> anyhow::Result<Secret> {
    let settings = config.engine_config(me).map_err(anyhow::Error::msg)?;
    settings.and_then(|settings| settings.root_password).context("`database.root_password_file` is not set")
}
