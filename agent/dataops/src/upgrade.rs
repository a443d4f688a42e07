//! `regent upgrade`: PostgreSQL major version upgrades.
//!
//! The upgrade always works on a copy. `--rehearse` copies the running server and reports timings. A real upgrade copies the
//! stopped data directory, moves the result into place and keeps the original. In both modes, the old binaries first make the
//! copy a standalone server. The new binaries then run `pg_upgrade`, and the result is started and checked.
//!
//! The argument of `--follow` is the last epoch in which the upgraded member was primary. A member that has seen a later epoch
//! refuses to set its data aside, because the upgraded data may lack later writes.

mod incremental_copy;
mod online;
mod tablespaces;
mod workspace;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
pub(crate) use online::{discard, run_step};
use regent_core::member::Record;
use regent_core::{ClusterState, EngineKind, MemberId, Reason};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_node::state::configuration;
use regent_node::state::record::RecordFile;
use regent_sys::file::with_suffix;
use regent_sys::fs;
use workspace::Workspace;

use crate::postgres_binaries::BinaryDirs;
use crate::restore::tablespace_mapping::Mapping;
use crate::restore::{BEFORE_SUFFIX, RollbackData, check_all_stopped, check_stopped};

// Arguments of `regent upgrade`.
#[derive(clap::Args)]
pub struct Args {
    /// Read this member's configuration file.
    #[arg(long, env = "REGENT_CONFIG")]
    config: PathBuf,
    #[command(flatten)]
    wish: UpgradeAction,
    /// Test the upgrade on a copy while the cluster keeps serving. Report incompatibilities and the time needed.
    #[arg(long, requires = "to")]
    rehearse: bool,
    /// Upgrade the tablespace from OLDDIR into the empty NEWDIR instead of the data directory. May be repeated.
    #[arg(long, value_name = "OLDDIR=NEWDIR", conflicts_with_all = ["rehearse", "follow", "done", "undo"])]
    tablespace_mapping: Vec<Mapping>,
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct UpgradeAction {
    /// Upgrade with the binaries in this directory, such as /usr/lib/postgresql/18/bin. Except with --rehearse, Regent must be
    /// stopped on all members.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Set this member's data aside so that it clones the upgraded database. Run on each other member, with the epoch that --to
    /// printed.
    #[arg(long, value_name = "EPOCH")]
    follow: Option<u64>,
    /// Confirm the upgrade and delete this member's pre-upgrade data. After this, --undo is no longer possible.
    #[arg(long)]
    done: bool,
    /// Roll back to this member's pre-upgrade data. Regent must be stopped on all members.
    #[arg(long)]
    undo: bool,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let config = Config::load(&args.config)?;
    ensure!(
        config.engine == EngineKind::Postgres,
        "{} opens the data of an older major version directly: upgrade its servers one after the other, the primary last",
        config.engine
    );
    crate::command::block_on(async {
        match &args.wish {
            UpgradeAction { to: Some(dir), .. } => {
                let binaries = BinaryDirs::find(&config, dir)?;
                let me = own_id(&config)?;
                if args.rehearse {
                    rehearse(&config, me, &binaries).await
                } else {
                    upgrade(&config, me, &binaries, &args.tablespace_mapping).await
                }
            }
            UpgradeAction { follow: Some(epoch), .. } => set_aside_data(&config, *epoch).await,
            UpgradeAction { done: confirm, .. } => crate::restore::confirm_or_undo(&config, *confirm).await,
        }
    })
}

async fn rehearse(config: &Config, me: MemberId, binaries: &BinaryDirs) -> anyhow::Result<()> {
    RollbackData::for_new_restore(config)?;
    let workspace = Workspace::new(config, me, binaries)?;
    let started = Instant::now();
    let result = async {
        workspace.copy_running_server().await?;
        let copied = started.elapsed();
        workspace.upgrade(true).await?;
        anyhow::Ok(copied)
    };
    let result = result.await;
    workspace.clear()?;
    let copied = result.context("the rehearsal failed, and nothing was changed")?;
    let upgraded = started.elapsed().saturating_sub(copied);
    println!(
        "The data can be upgraded. That took {:.1} s here, after a copy of {:.1} s; copying a stopped server's files takes less.",
        upgraded.as_secs_f64(),
        copied.as_secs_f64()
    );
    Ok(())
}

async fn upgrade(config: &Config, me: MemberId, binaries: &BinaryDirs, mappings: &[Mapping]) -> anyhow::Result<()> {
    ensure!(
        config.is_bootstrap_member(),
        Reason::WrongMember.tag(format!(
            "{} is not listed in `members`: switch over to a member that is, and upgrade there",
            config.member.name
        ))
    );
    check_all_stopped(config).await?;
    let rollback = RollbackData::for_new_restore(config)?;
    let record = RecordFile::new(&config.directory, &config.cluster, me.0).read().map_err(anyhow::Error::msg)?;
    let epoch = last_primary_epoch(&record)?;
    let state = keep_settings(config, me)?;
    let others = state.members.iter().filter(|(id, _)| **id != me);
    check_stopped(others.map(|(_, other)| (other.name.as_str(), other.api_address.as_str()))).await?;
    let workspace = Workspace::new(config, me, binaries)?;
    // The supervisor's lock gives exclusive access to the data.
    let lock = TemporaryServer::open(config, me, workspace.data(), "a")
        .await
        .with_context(|| Reason::StillRunning.tag("stop Regent on this member first"))?;
    let started = Instant::now();
    let result = workspace.upgrade_stopped_server(mappings).await.context("the data are unchanged");
    let notes = result.or_else(|error| workspace.clear().and(Err(error)))?;
    let replaced = crate::restore::local_cluster_id(config);
    rollback.set_aside()?;
    if let Err(error) = workspace.move_result_to(workspace.data()) {
        rollback.roll_back()?;
        return Err(error);
    }
    replaced.into_iter().for_each(|cluster_id| crate::repository::related::write_predecessor(workspace.data(), cluster_id, true));
    lock.close().await?;
    workspace.clear()?;
    println!(
        "Upgraded in {:.1} s. The old data are kept in {}.",
        started.elapsed().as_secs_f64(),
        with_suffix(workspace.data(), BEFORE_SUFFIX).display()
    );
    notes.iter().for_each(|note| println!("note: {note}"));
    println!("1. On all members, in the configuration file: supervisor.command: [{}]", binaries.new.join("postgres").display());
    println!(
        "   Under systemd, also run `systemctl edit regent-supervisor` and set Environment=SERVER={}",
        binaries.new.join("postgres").display()
    );
    println!("2. On each of the others: regent upgrade --config … --follow {epoch}");
    println!("3. Start Regent on this member, then on the others: they clone the data.");
    println!("4. Check the data. To confirm: regent upgrade --config … --done on each member.");
    println!("   To roll back: stop all members, and run regent upgrade --config … --undo on each.");
    println!("   Put the old binary back in supervisor.command and, under systemd, in Environment=SERVER=. Then start all.");
    println!("5. In each database: ANALYZE");
    Ok(())
}

/// Returns this member's ID, from the Raft directory if possible. A member that joined after the bootstrap has no ID in its
/// configuration, or a stale one.
fn own_id(config: &Config) -> anyhow::Result<MemberId> {
    let admitted = regent_consensus::Identity::read(&config.directory.join("raft"))?.filter(|identity| identity.admitted);
    Ok(admitted.map(|identity| identity.member).or_else(|| config.configured_id()).unwrap_or(MemberId(1)))
}

/// The epoch in which this member was primary. Fails if it knows of a later primary.
fn last_primary_epoch(record: &Record) -> anyhow::Result<u64> {
    match record.appointed {
        Some((epoch, _)) if epoch == record.newest => Ok(epoch.0),
        _ => bail!(Reason::WrongMember.tag(format!(
            "another member was primary last (epoch {}) and has the latest data: upgrade there, or start all members and switch \
             over to this one",
            record.newest.0
        ))),
    }
}

/// Saves the cluster settings for the bootstrap of the upgraded cluster, which any member may lead. Returns the Raft state.
fn keep_settings(config: &Config, me: MemberId) -> anyhow::Result<ClusterState> {
    // Read the Raft log as the agent's user, because that user owns its files and the log store opens them by path.
    let raft = fs::pin(config.directory.join("raft")).context("cannot open the Raft log")?;
    fs::as_owner_of(&fs::metadata(&raft)?, || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let state = runtime.block_on(regent_consensus::last_state(raft.as_ref(), me, &config.cluster));
        let state = state.with_context(|| format!("cannot read the Raft log in {}", config.directory.display()))?;
        configuration::write_json(&config.directory.join(configuration::UPGRADE_SETTINGS_FILE), &state.settings)?;
        Ok(ClusterState::clone(&state))
    })?
}

async fn set_aside_data(config: &Config, epoch: u64) -> anyhow::Result<()> {
    let me = own_id(config)?;
    let record = RecordFile::new(&config.directory, &config.cluster, me.0).read().map_err(anyhow::Error::msg)?;
    ensure!(
        record.newest.0 <= epoch,
        "another member was primary after the upgraded one (epoch {}, not {epoch}): roll that upgrade back with --undo, and \
         upgrade on the last primary",
        record.newest.0
    );
    // A repeated command finds the directory set aside already.
    if config.directory.join("raft").exists() {
        keep_settings(config, me).with_context(|| Reason::StillRunning.tag("stop Regent on this member first"))?;
    }
    crate::restore::set_aside_data(config).await
}

#[cfg(test)]
mod tests {
    use regent_core::{Epoch, Nonce};

    use super::*;

    #[test]
    fn only_the_last_primary_can_be_upgraded() {
        let record = |newest, served: Option<u64>| Record {
            newest: Epoch(newest),
            appointed: served.map(|epoch| (Epoch(epoch), Nonce(1))),
            ..Record::default()
        };
        assert_eq!(last_primary_epoch(&record(7, Some(7))).ok(), Some(7));
        assert!(last_primary_epoch(&record(8, Some(7))).is_err_and(|error| error.to_string().contains("epoch 8")));
        assert!(last_primary_epoch(&record(3, None)).is_err());
    }
}
