//! `regent backup`: takes a base backup of the local server.

pub(crate) mod base;
pub(crate) mod heartbeat;
pub(crate) mod parameters;
pub(crate) mod report;
pub(crate) mod start_time;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::{Agent, Founding, Place, Store, founding_id};
use regent_core::Reason;
use regent_engine::Donor;
use regent_node::config::Config;
use regent_node::config::source::Source;

use crate::command::{StoreArgs, block_on};
use crate::free_space;
use crate::progress::ProgressReport;

/// In the data directory: the identity of the cluster whose data they are.
pub(crate) const OWNER: &str = ".regent-cluster";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    store: StoreArgs,
}

/// `regent backup`.
pub fn run(args: &Args) -> anyhow::Result<()> {
    block_on(async {
        let config = args.source.load()?;
        backup(args, &config).await.inspect_err(|error| report::leave_failure(config.exchange(), error))
    })
}

/// Of this member's own server, while it serves or follows.
async fn backup(args: &Args, config: &Config) -> anyhow::Result<()> {
    let database = config.database.as_ref().with_context(|| Reason::WrongMember.tag("a witness has no database to back up"))?;
    let store = Store::open(&args.store.settings(config)?)?;
    store.check().await?;
    let owner = database.data_dir.join(OWNER);
    let id = std::fs::read_to_string(&owner)
        .with_context(|| format!("cannot read {}: this member is not a primary or replica yet", owner.display()))?;
    let view = Agent::new(config.listen.host, config.listen.api)?.cluster().await?;
    let id = founding_id(id.trim(), view.life);
    let founding = Founding { cluster: config.cluster.clone(), id, engine: config.engine, at: Timestamp::now() };
    let place = Place::open(&store, &founding.cluster, &founding.id);
    place.found(&founding).await?;
    let me = view.named(&config.member.name).map(|member| member.id);
    let me = me.context("this member has not joined its cluster yet")?;
    let bytes = free_space::size_of(&database.data_dir, config.engine).ok();
    let donor = Donor { member: me, host: "127.0.0.1".to_owned(), port: database.port, bytes, keeps_log: true, stream: None };
    let teller = ProgressReport::new("uploading the backup");
    let made = base::make(config, me, &donor, &place, &|progress| teller.tell(progress)).await;
    report::leave(config.exchange(), &store);
    teller.done(&made?.to_string());
    Ok(())
}
