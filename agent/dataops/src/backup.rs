//! `regent backup`: takes a base backup of the local server, or on a backup host of a replica's.

pub(crate) mod base;
mod copy_limits;
mod donor;
pub(crate) mod heartbeat;
pub(crate) mod parameters;
mod remote;
pub(crate) mod report;
pub(crate) mod start_time;
pub(crate) mod stream;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::{Agent, Founding, Place, Store, founding_id};
use regent_core::Reason;
use regent_engine::Donor;
use regent_node::config::Config;
use regent_node::config::source::Source;
use regent_supervisor::cluster_marker;

use crate::command::{StoreArgs, block_on};
use crate::free_space;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    store: StoreArgs,
    /// Take a full backup, even if `backup.full_every_days` allows an incremental one.
    #[arg(long)]
    full: bool,
}

/// `regent backup`.
pub fn run(args: &Args) -> anyhow::Result<()> {
    block_on(async {
        let mut config = args.source.load_for_backups()?;
        if args.full
            && let Some(days) = config.backup.as_mut().and_then(|backup| backup.full_every_days.as_mut())
        {
            *days = 0;
        }
        backup(args, &config).await.inspect_err(|error| report::leave_failure(config.exchange(), error))
    })
}

async fn backup(args: &Args, config: &Config) -> anyhow::Result<()> {
    if let Some(why) = config.base_backup_refusal().filter(|_| config.witness) {
        anyhow::bail!(Reason::WrongMember.tag(why));
    }
    let database = config.database.as_ref().with_context(|| Reason::WrongMember.tag("a witness has no database to back up"))?;
    let store = Store::open(&args.store.settings(config)?)?.with_limits(config.backup_limits());
    store.check().await?;
    let id = (!config.witness).then(|| cluster_id(&database.data_dir)).transpose()?;
    let view = Agent::new(config.listen.host, config.listen.api)?.cluster().await?;
    let me = view.named(&config.member.name).filter(|_| !view.cluster_id.is_empty());
    let me = me.context("this member has not joined its cluster yet")?.id;
    let id = founding_id(id.as_ref().unwrap_or(&view.cluster_id), view.life);
    let founding = Founding { cluster: config.cluster.clone(), id, engine: config.engine, at: Timestamp::now() };
    let place = Place::open(&store, &founding.cluster, &founding.id);
    place.found(&founding).await?;
    let (donor, me) = if config.witness {
        remote::donor(&view, config.engine, me)?
    } else {
        let bytes = free_space::size_of(&database.data_dir, config.engine).ok();
        (Donor { member: me, host: "127.0.0.1".to_owned(), port: database.port, bytes, keeps_log: true, stream: None }, me)
    };
    let made = base::make(config, me, &donor, &place).await;
    report::leave(config.exchange(), &store);
    made.map(drop)
}

fn cluster_id(data: &std::path::Path) -> anyhow::Result<String> {
    let id = cluster_marker::read(data).with_context(|| format!("cannot read the cluster marker in {}", data.display()))?;
    id.with_context(|| format!("{} has no cluster marker: this member is not a primary or replica yet", data.display()))
}
