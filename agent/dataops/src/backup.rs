//! `regent backup`: takes a base backup of the local server. On a dedicated backup host, it backs up a replica.

pub(crate) mod base;
mod copy_limits;
mod donor;
pub(crate) mod heartbeat;
pub(crate) mod identity;
pub(crate) mod keyring;
mod logical;
pub(crate) mod parameters;
mod remote;
pub(crate) mod report;
pub(crate) mod start_time;
pub(crate) mod stream;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::{Agent, BackupHistory, HistoryRecord, Repository, StoreSettings, Task, fork};
use regent_core::{MemberId, Reason};
use regent_engine::Donor;
use regent_node::config::Config;
use regent_node::config::source::ConfigSource;
use regent_node::state::backup_history;
use regent_supervisor::cluster_marker;

use crate::command::{Cancelled, StoreArgs, block_on};
use crate::{free_space, scratch};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: ConfigSource,
    #[command(flatten)]
    store: StoreArgs,
    /// Take a full backup, even if `backup.full_every_days` allows an incremental one.
    #[arg(long)]
    full: bool,
    /// Exit when this parent process exits.
    #[arg(long, hide = true, value_name = "PID")]
    bound_to: Option<u32>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    regent_node::server::temporary::bind_to_parent(args.bound_to)?;
    block_on(async {
        let mut config = args.source.load_for_backups()?;
        if args.full
            && let Some(days) = config.backup.as_mut().and_then(|backup| backup.full_every_days.as_mut())
        {
            *days = 0;
        }
        backup(args, &config).await.inspect_err(|error| report::save_failure(config.exchange(), error))
    })
}

/// The source server and the destination of a base backup or a dump.
struct Endpoints {
    store: Repository,
    history_id: String,
    history: BackupHistory,
    donor: Donor,
    member_id: MemberId,
}

async fn backup(args: &Args, config: &Config) -> anyhow::Result<()> {
    let Endpoints { store, history_id, history, donor, member_id: me } =
        resolve_endpoints(&args.store.settings(config)?, config).await?;
    scratch::check_unused(config, scratch::BACKUP_SUFFIX)?;
    let result = base::create(config, me, &donor, &history).await;
    report::save_requests(config.exchange(), &store);
    let current = identity::current_history(config).await.filter(|current| *current != history_id);
    if let (Ok(base), Some(fork)) = (&result, current.filter(|current| fork::root(current) == fork::root(&history_id))) {
        history.delete_base(base).await?;
        anyhow::bail!(Reason::BackupForked.tag(format!("the cluster moved to the backup history {fork} meanwhile: try again")));
    }
    report::record_outcome(&history, Task::Backup, config, result.as_ref().err()).await;
    result.map(drop)
}

/// `regent dump create`.
pub(crate) async fn dump(source: &ConfigSource) -> anyhow::Result<()> {
    let config = &source.load_for_backups()?;
    let backup = config.backup.as_ref().with_context(|| Reason::ConfigInvalid.tag("a dump needs the `backup` section"))?;
    let Endpoints { history, donor, member_id: me, .. } = resolve_endpoints(&backup.settings(), config).await?;
    scratch::check_unused(config, scratch::BACKUP_SUFFIX)?;
    let result = logical::create(config, me, &donor, &history).await;
    if !result.as_ref().is_err_and(anyhow::Error::is::<Cancelled>) {
        report::record_outcome(&history, Task::Dump, config, result.as_ref().err()).await;
    }
    result
}

async fn resolve_endpoints(settings: &StoreSettings, config: &Config) -> anyhow::Result<Endpoints> {
    if let Some(reason) = config.base_backup_refusal().filter(|_| config.witness) {
        anyhow::bail!(Reason::WrongMember.tag(reason));
    }
    let database = config.database.as_ref().with_context(|| Reason::WrongMember.tag("a witness has no database to back up"))?;
    let store = Repository::open(settings)?.with_limits(config.backup_limits());
    store.check().await?;
    let id = (!config.witness).then(|| cluster_id(&database.data_dir)).transpose()?;
    let view = Agent::new(config.listen.host, config.listen.api)?.cluster().await?;
    let me = view.named(&config.member.name).filter(|_| !view.cluster_id.is_empty());
    let me = me.context("this member has not joined its cluster yet")?.id;
    let id = backup_history::current(config.exchange(), id.as_ref().unwrap_or(&view.cluster_id), view.life);
    let record = HistoryRecord { cluster: config.cluster.clone(), id, engine: config.engine, at: Timestamp::now() };
    let history = BackupHistory::open(&store, &record.cluster, &record.id);
    history.initialize(&record).await?;
    let (donor, me) = if config.witness {
        remote::select_donor(&view, config.engine, me)?
    } else {
        let bytes = Some(free_space::copy_size(&database.data_dir, config.engine)?);
        (Donor { member: me, host: "127.0.0.1".to_owned(), port: database.port, bytes, keeps_log: true, stream: None }, me)
    };
    Ok(Endpoints { store, history_id: record.id, history, donor, member_id: me })
}

fn cluster_id(data: &std::path::Path) -> anyhow::Result<String> {
    let id = cluster_marker::read(data).with_context(|| format!("cannot read the cluster marker in {}", data.display()))?;
    id.with_context(|| format!("{} has no cluster marker: this member is not a primary or replica yet", data.display()))
}
