//! `regent restore`: bootstraps a cluster from a base backup and the WAL or binlog archive, up to a recovery target.
//!
//! The command first checks the target against the backup catalog, then the destination: empty, enough disk space, right version.
//! It downloads the base backup and the archive and replays them on a temporary server. It verifies the position reached, sets
//! the current passwords and stops the server cleanly. `regent run` then starts it like any bootstrap member.
//!
//! The data directory counts as empty until the last step, so an interrupted restore never serves incomplete data.

mod bootstrap;
mod contents;
mod drill;
mod history;
mod logins;
mod online;
mod partial;
mod plan;
pub mod rebuild;
mod replay;
mod rollback;
pub mod snapshot;
pub(crate) mod tablespace_mapping;
mod target;
mod temporary;
mod unreplayable;
pub mod verify;

use anyhow::{Context as _, bail, ensure};
use bootstrap::Choice;
pub(crate) use drill::record_failure;
pub(crate) use history::local_cluster_id;
use logins::Accounts;
pub(crate) use online::{check_preconditions, discard, has_retained_data, ready_dir};
use partial::{OnlyArgs, PartialRequest};
use plan::{RestorePlan, SearchRequest};
use regent_archive::layout::split_history_id;
use regent_archive::{BaseId, RecoveryTarget, Repository};
use regent_core::backup::UpgradeStep;
use regent_core::{MemberId, Reason};
use regent_engine::Secret;
use regent_kube::PodEvent;
use regent_node::config::Config;
use regent_node::config::source::ConfigSource;
use regent_node::pod;

use crate::backup::identity::current_history;
use crate::command::{StoreArgs, block_on, cancellable};

const EXAMPLES: &str = "Examples:
  regent restore --at '2026-11-21 10:59:59 Europe/Berlin' --in-place
  regent restore --config new.yaml --from shop --store s3://backups/regent --latest --hold-events
  regent restore --drill";

// Arguments of `regent restore`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pub(crate) source: ConfigSource,
    #[command(flatten)]
    pub(crate) wish: TargetArgs,
    /// Restore once, and only on the bootstrap member. Runs in a pod before its agent starts.
    #[arg(long, hide = true, requires = "kubernetes")]
    founds: bool,
    /// Restore on behalf of `regent init`. The superuser gets the configured password, and the application keeps its own.
    #[arg(long, hide = true, requires = "from", conflicts_with_all = ["in_place", "founds"])]
    rebuilds: bool,
    /// Replace this member's existing database, and keep the old data until --done or --undo. Regent must be stopped on all
    /// members.
    #[arg(long)]
    in_place: bool,
    /// Restore next to the data of a running member, on behalf of `regentctl restore`.
    #[arg(long, hide = true, conflicts_with_all = ["in_place", "founds"])]
    pub(crate) beside: bool,
    /// Exit when this parent process exits.
    #[arg(long, hide = true, value_name = "PID")]
    pub(crate) bound_to: Option<u32>,
    /// Replace the database that has this system identifier.
    #[arg(long, hide = true, requires = "beside")]
    system_id: Option<String>,
    /// Show what would be restored, and fail if the restore would be refused. With --only this restores a temporary copy.
    #[arg(long, conflicts_with_all = ["follow", "done", "undo", "forget", "drill"])]
    pub(crate) dry_run: bool,
    /// Disable all scheduled events and pg_cron jobs in the restored data, and print how to enable each.
    #[arg(long, conflicts_with = "drill")]
    hold_events: bool,
    /// Leave out this transaction (a GTID) if it cannot be replayed. Its changes are then lost. May be repeated.
    #[arg(long, value_name = "TRANSACTION", conflicts_with_all = ["follow", "done", "undo", "drill"])]
    skip_transaction: Vec<String>,
    /// Restore the tablespace from OLDDIR into the empty NEWDIR instead of the data directory (PostgreSQL). May be repeated.
    #[arg(long, value_name = "OLDDIR=NEWDIR", conflicts_with = "drill")]
    tablespace_mapping: Vec<tablespace_mapping::Mapping>,
    /// Start from a verified base backup, even if that means replaying more WAL or binlog.
    #[arg(long, conflicts_with_all = ["follow", "done", "undo", "drill"])]
    verified: bool,
    /// Start from this base backup instead of the newest that fits. `regent repository histories` shows the IDs.
    #[arg(long, value_name = "ID", conflicts_with_all = ["follow", "done", "undo", "drill"])]
    backup: Option<BaseId>,
    /// Restore the backups of a cluster with this other name.
    #[arg(long, value_name = "CLUSTER")]
    from: Option<String>,
    /// Restore from this backup history, if a cluster of this name was bootstrapped more than once. A refused restore lists the
    /// IDs.
    #[arg(long = "backup-history", value_name = "ID", visible_alias = "founding")]
    founding: Option<String>,
    #[command(flatten)]
    only: OnlyArgs,
    #[command(flatten)]
    store: StoreArgs,
}

#[derive(Default, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct TargetArgs {
    /// Restore to the end of the WAL or binlog archive.
    #[arg(long)]
    latest: bool,
    /// Test the backups: restore everything into a temporary copy, compare a sample with the primary, and record the outcome.
    #[arg(long, conflicts_with = "in_place")]
    drill: bool,
    /// Restore exactly the transactions committed before this time, such as 2026-11-21T10:00:00Z or "2026-11-21 11:00:00+01".
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Restore everything before this transaction: a GTID, or a PostgreSQL transaction ID or LSN.
    #[arg(long, value_name = "TRANSACTION")]
    before: Option<String>,
    /// Set this member's data aside so that it clones the restored database. Run on each other member after --in-place.
    #[arg(long)]
    follow: bool,
    /// Confirm an in-place restore and delete this member's pre-restore data. After this, --undo is no longer possible.
    #[arg(long)]
    done: bool,
    /// Roll back an in-place restore to this member's pre-restore data. Regent must be stopped on all members.
    #[arg(long)]
    undo: bool,
    /// Delete the copy that was restored next to a running member's data.
    #[arg(long, hide = true)]
    pub(crate) forget: bool,
    /// Upgrade a running member's data to the major version of its pod's image.
    #[arg(long, hide = true, value_name = "STEP")]
    pub(crate) upgrade: Option<UpgradeStep>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    if !args.founds {
        return block_on(restore(args));
    }
    block_on(async {
        if !pod::needs_bootstrap().await? {
            println!(
                "Nothing is restored: the cluster is already bootstrapped, or this member has data or joins an existing cluster."
            );
            return pod::share_state_dir();
        }
        let restored = async {
            let is_wanted = args.from.is_some() || cancellable(Box::pin(bootstrap::should_restore(&args.source.load()?))).await?;
            if is_wanted { restore(args).await } else { Ok(()) }
        };
        let restored = restored.await.and_then(|()| pod::share_state_dir());
        if let Err(error) = &restored {
            pod::record_event(PodEvent::warning("RestoreFailed", "Restore", format!("{error:#}"))).await;
        }
        restored
    })
}

async fn restore(args: &Args) -> anyhow::Result<()> {
    let recovery_target = args.wish.recovery_target()?;
    let config = if args.wish.drill { args.source.load_for_backups() } else { args.source.load() }?;
    let me = config.configured_id().unwrap_or(MemberId(1));
    let Some(recovery_target) = recovery_target else {
        if args.beside {
            return online::confirm_or_undo(&config, &args.wish).await;
        }
        return rollback::run(&config, me, &args.wish).await;
    };
    ensure!(
        !(config.witness && args.in_place),
        Reason::WrongMember.tag("a witness has no database: restore on a database member, then run --follow here")
    );
    if args.beside && !args.dry_run {
        crate::local_agent::await_leader(&config).await?;
    }
    let mut only = args.only.to_request(&config, args.hold_events)?;
    let mut request =
        SearchRequest { only_verified: args.verified, backup: args.backup.clone(), ..SearchRequest::of(recovery_target) };
    if args.wish.drill {
        let drilled = Box::pin(run_drill(args, &config, me, &request)).await;
        return drilled.inspect_err(|error| crate::backup::report::save_failure(config.exchange(), error));
    }
    // Each attempt excludes one more damaged object, so the loop terminates.
    loop {
        let mut plan = plan_restore(args, &config, &request).await?;
        if args.dry_run && only.is_none() {
            Box::pin(plan.warn_if_coarse()).await;
        }
        println!("{plan}");
        let Err(error) = Box::pin(execute(args, &config, me, only.as_mut(), &mut plan)).await else { return Ok(()) };
        let damaged = target::damage_in(&error).filter(|damage| damage.is_data()).map(|damage| (plan.record.id, damage));
        let Some(damaged) = damaged.filter(|damaged| !request.damaged.contains(damaged)) else { return Err(error) };
        println!("WARNING: {error:#}. Planning the restore again without it.");
        request.damaged.push(damaged);
    }
}

async fn run_drill(args: &Args, config: &Config, me: MemberId, request: &SearchRequest) -> anyhow::Result<()> {
    let plan = plan_restore(args, config, request).await;
    if let Err(error) = &plan {
        drill::record_unrestorable(&config.member.name, error).await;
    }
    let plan = plan?;
    println!("{plan}");
    let is_own = args.from.is_none() && args.founding.is_none() && args.store.explicit_settings().is_none();
    let report = match is_own {
        true => Box::pin(drill::run_and_compare(config, me, plan, async || plan_restore(args, config, request).await)).await,
        false => drill::run(config, me, &plan).await,
    };
    println!("{}", report?);
    Ok(())
}

async fn execute(
    args: &Args,
    config: &Config,
    me: MemberId,
    only: Option<&mut PartialRequest>,
    plan: &mut RestorePlan,
) -> anyhow::Result<()> {
    if let Some(only) = only {
        return only.run(config, me, plan, &app_password(config, me)?, args.dry_run).await;
    }
    if args.beside {
        let backup_id = &plan.base.manifest.system_id;
        if let Some(live_id) = args.system_id.as_ref().filter(|live_id| !backup_id.is_empty() && *live_id != backup_id) {
            bail!(Reason::BackupIncompatible.tag(format!(
                "the backup is from another database with this name, or from another major version ({backup_id}, now {live_id}): \
                 restore it into a new cluster"
            )));
        }
        return online::prepare(config, me, plan, &app_password(config, me)?, args).await;
    }
    let target = target::check(config, plan, args).await;
    if args.dry_run {
        let checked = target.and_then(|_| target::check_binary_version(config, &plan.base.manifest.server_version));
        checked.and(plan.check_last_failure().await).context("this was a dry run, and the restore would fail")?;
        println!("Nothing was changed: this was a dry run.");
        return Ok(());
    }
    let replaced = history::local_cluster_id(config).filter(|_| args.in_place).map(|cluster_id| (cluster_id, true));
    let password = if args.rebuilds { rebuild::superuser_password(config, me) } else { app_password(config, me) }?;
    let target = target?.with_accounts(bootstrap_accounts(args, config, plan).await?);
    let position = target.restore(config, me, plan, &password).await?.print_notes();
    let is_lost = args.rebuilds && plan.record.cluster == config.cluster || args.founds && args.from.is_none();
    let (predecessor, is_replaced) = replaced.unwrap_or_else(|| (split_history_id(&plan.record.id).0.to_owned(), is_lost));
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    crate::repository::related::write_predecessor(data, predecessor, is_replaced);
    println!("Restored and verified: the database is at position {position}.");
    let others = if args.in_place { "after `regent restore --follow` there" } else { "with empty data directories" };
    if !args.founds && !args.rebuilds {
        println!("Start Regent on this member now, then on the others, {others}: they clone the data.");
        println!("The cluster waits for all of its `members`. Remove a lost one from that list on each host first.");
    }
    Ok(())
}

async fn bootstrap_accounts(args: &Args, config: &Config, plan: &RestorePlan) -> anyhow::Result<Accounts> {
    if args.founds && Choice::read().is_some() {
        return Ok(Accounts::OfNewDatabase);
    }
    let application = config.database.as_ref().and_then(|database| database.application.as_ref());
    let application = application.map_or("", |application| &application.user);
    let store = Repository::open(&args.store.settings(config)?)?;
    Accounts::recorded(&store, plan, if args.rebuilds { regent_engine::superuser(config.engine) } else { application }).await
}

/// Whether the target may be a past time that the archive has not reached yet.
fn is_beyond_archive(request: &SearchRequest, error: &anyhow::Error) -> bool {
    matches!(request.target, RecoveryTarget::At(at) if at <= jiff::Timestamp::now())
        && drill::causes(error).has(Reason::TargetOutOfRange)
}

/// Finds the backup for a recovery target.
async fn plan_restore(args: &Args, config: &Config, request: &SearchRequest) -> anyhow::Result<RestorePlan> {
    let limits = if args.wish.drill { config.backup_limits() } else { config.restore_limits() };
    let store = Repository::open(&args.store.settings(config)?)?.with_limits(limits);
    let cluster = args.from.as_deref().unwrap_or(&config.cluster);
    // A drill tests the backup history that this member writes to, even if that history has an unresolved fork.
    let own = if args.wish.drill && args.from.is_none() { current_history(config).await } else { None };
    let selector = history::selector(config, args.from.as_deref(), args.founding.as_deref().or(own.as_deref())).await;
    let mut plan = match RestorePlan::create(&store, cluster, &selector, request).await {
        // The archive lags by up to an interval, and by up to a minute on an idle cluster.
        Err(error) if args.from.is_none() && is_beyond_archive(request, &error) && contents::upload_now(config).await.is_ok() => {
            RestorePlan::create(&store, cluster, &selector, request).await?
        }
        plan => plan?,
    };
    let engine = plan.base.manifest.engine;
    ensure!(
        engine == config.engine,
        Reason::BackupIncompatible
            .tag(format!("the backups of {cluster} are of {engine}, but `{}` sets `engine: {}`", args.source, config.engine))
    );
    plan.check_settings(config)?;
    plan.allow_skips(&args.skip_transaction)?;
    if !args.wish.drill && Choice::read() != Some(Choice::Clone) {
        plan.check_unambiguous(if args.founds { "by ?founding=ID in the URL of `from`" } else { "with --backup-history" })?;
    }
    // A drill finds out whether the record is right. A pod has no other way to try.
    if !args.wish.drill && !args.founds {
        plan.check_replayable()?;
    }
    Ok(plan)
}

/// The password that the application account gets in the restored data.
fn app_password(config: &Config, me: MemberId) -> anyhow::Result<Secret> {
    let engine = config.engine_config(me).map_err(anyhow::Error::msg)?.context("a witness has no database")?;
    Ok(engine.application.map_or_else(|| Secret::new(""), |application| application.password))
}

impl TargetArgs {
    /// `None`: nothing is to be restored.
    fn recovery_target(&self) -> anyhow::Result<Option<RecoveryTarget>> {
        match (&self.at, &self.before) {
            (Some(at), _) => Ok(Some(RecoveryTarget::At(crate::target_time::parse(at).context("--at")?))),
            (_, Some(transaction)) => Ok(Some(RecoveryTarget::Before(transaction.clone()))),
            _ => Ok((self.latest || self.drill).then_some(RecoveryTarget::Latest)),
        }
    }
}

// A major upgrade also uses these, because it keeps the previous data for rollback as an in-place restore does.
pub(crate) use rollback::{BEFORE_SUFFIX, RollbackData, check_all_stopped, check_stopped};

/// `--follow`: sets this member's data aside, so that it clones the new database.
///
/// # Errors
/// Regent runs on this member, or rollback data already exists.
pub(crate) async fn set_aside_data(config: &Config) -> anyhow::Result<()> {
    rollback::run(config, config.configured_id().unwrap_or(MemberId(1)), &TargetArgs { follow: true, ..TargetArgs::default() })
        .await
}

/// Deletes the rollback data if `confirm` is set. Otherwise rolls back to it.
///
/// # Errors
/// There is no rollback data, an agent that must be stopped still runs, or an interrupted step must be repeated first.
pub(crate) async fn confirm_or_undo(config: &Config, confirm: bool) -> anyhow::Result<()> {
    rollback::run(
        config,
        config.configured_id().unwrap_or(MemberId(1)),
        &TargetArgs { done: confirm, undo: !confirm, ..TargetArgs::default() },
    )
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_time_needs_a_time_zone() {
        let read = |at: &str| TargetArgs { at: Some(at.to_owned()), ..TargetArgs::default() }.recovery_target();
        let noon = RecoveryTarget::At("2026-11-21T11:00:00Z".parse().expect("a valid timestamp"));
        assert_eq!(read("2026-11-21 12:00:00+01").expect("a valid timestamp"), Some(noon));
        assert!(read("2026-11-21 12:00:00").is_err_and(|error| format!("{error:#}").contains("time zone")));
    }
}
