//! `regent upgrade`: PostgreSQL major version upgrades.
//!
//! The upgrade always works on a copy. `--rehearse` copies the running server and reports timings. A real upgrade copies the
//! stopped data directory, moves the result into place and keeps the original. In both, the old binaries first detach the copy
//! from its history. The new binaries then run `pg_upgrade`, and the result is started and checked.
//!
//! The other members are given the last epoch that the upgraded member served, so one that may hold later writes keeps its data.

mod incremental_copy;
mod running;
mod work;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use regent_archive::Agent;
use regent_core::member::Record;
use regent_core::settings::Durability;
use regent_core::{EngineKind, MemberId, Reason};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_node::state::record::RecordFile;
use regent_sys::file::with_suffix;
use regent_sys::fs;
pub(crate) use running::{forget, running};
use work::Work;

use crate::postgres_binaries::Programs;
use crate::restore::{RollbackData, see_all_stopped, see_stopped};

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

/// Runs the command.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let config = Config::load(&args.config)?;
    ensure!(
        config.engine == EngineKind::Postgres,
        "{} opens the data of an older major version directly: upgrade its servers one after the other, the primary last",
        config.engine
    );
    crate::command::block_on(async {
        match &args.wish {
            UpgradeAction { to: Some(folder), .. } => {
                let programs = Programs::find(&config, folder)?;
                let me = own_id(&config)?;
                if args.rehearse { rehearse(&config, me, &programs).await } else { upgrade(&config, me, &programs).await }
            }
            UpgradeAction { follow: Some(epoch), .. } => follow(&config, *epoch).await,
            UpgradeAction { done, .. } => crate::restore::end(&config, *done).await,
        }
    })
}

async fn rehearse(config: &Config, me: MemberId, programs: &Programs) -> anyhow::Result<()> {
    RollbackData::of(config)?;
    let live = Agent::new(config.listen.host, config.listen.api)?.settings().await?;
    see_durability(config, live.durability, live.required_acks)?;
    let work = Work::new(config, me, programs)?;
    let begun = Instant::now();
    let done = async {
        work.copy_of_server().await?;
        let copied = begun.elapsed();
        work.upgrade(true).await?;
        anyhow::Ok(copied)
    };
    let done = done.await;
    work.clear()?;
    let copied = done.context("the rehearsal failed, and nothing was changed")?;
    let upgraded = begun.elapsed().saturating_sub(copied);
    println!(
        "The data can be upgraded. That took {:.1} s here, after a copy of {:.1} s; copying a stopped server's files takes less.",
        upgraded.as_secs_f64(),
        copied.as_secs_f64()
    );
    Ok(())
}

async fn upgrade(config: &Config, me: MemberId, programs: &Programs) -> anyhow::Result<()> {
    ensure!(
        config.is_first(),
        Reason::WrongMember.tag(format!(
            "{} is not listed in `members`: switch over to a member that is, and upgrade there",
            config.member.name
        ))
    );
    see_all_stopped(config).await?;
    let aside = RollbackData::of(config)?;
    let record = RecordFile::new(&config.directory, &config.cluster, me.0).read().map_err(anyhow::Error::msg)?;
    let epoch = last_epoch(&record)?;
    see_settings(config, me).await?;
    let work = Work::new(config, me, programs)?;
    // Whoever has the supervisor's lock is alone with the data.
    let alone = TemporaryServer::open(config, me, work.data(), "a")
        .await
        .with_context(|| Reason::StillRunning.tag("stop Regent on this member first"))?;
    let begun = Instant::now();
    let done = async {
        work.copy_of_files()?;
        work.upgrade(false).await
    };
    if let Err(error) = done.await {
        work.clear()?;
        return Err(error.context("the data are unchanged"));
    }
    aside.set()?;
    if let Err(error) = work.put(work.data()) {
        aside.put_back()?;
        return Err(error);
    }
    alone.close().await?;
    work.clear()?;
    println!(
        "Upgraded in {:.1} s. The old data are kept in {}.",
        begun.elapsed().as_secs_f64(),
        with_suffix(work.data(), ".before").display()
    );
    println!("1. On all members, in the configuration file: supervisor.command: [{}]", programs.new.join("postgres").display());
    println!(
        "   Under systemd, also run `systemctl edit regent-supervisor` and set Environment=SERVER={}",
        programs.new.join("postgres").display()
    );
    println!("2. On each of the others: regent upgrade --config … --follow {epoch}");
    println!("3. Start Regent on this member, then on the others: they clone the data.");
    println!("4. Check the data. To confirm: regent upgrade --config … --done on each member.");
    println!("   To roll back: stop all members, and run regent upgrade --config … --undo on each.");
    println!("   Put the old binary back in supervisor.command and, under systemd, in Environment=SERVER=. Then start all.");
    println!("5. In each database: ANALYZE");
    Ok(())
}

/// Whoever has joined has no id in the settings, or an old one.
fn own_id(config: &Config) -> anyhow::Result<MemberId> {
    let taken = regent_consensus::Identity::read(&config.directory.join("raft"))?.filter(|identity| identity.admitted);
    Ok(taken.map(|identity| identity.member).or_else(|| config.written_id()).unwrap_or(MemberId(1)))
}

/// The epoch that this member has served, if nobody has served after it, as far as it knows.
fn last_epoch(record: &Record) -> anyhow::Result<u64> {
    match record.appointed {
        Some((epoch, _)) if epoch == record.newest => Ok(epoch.0),
        _ => bail!(Reason::WrongMember.tag(format!(
            "another member was primary last (epoch {}) and has the latest data: upgrade there, or start all members and switch \
             over to this one",
            record.newest.0
        ))),
    }
}

/// The new cluster is founded by the file: what people have changed since must stand there, and nobody may serve beside it.
async fn see_settings(config: &Config, me: MemberId) -> anyhow::Result<()> {
    // The log store opens its files by path, and they belong to the agent's user.
    let raft = fs::pin(config.directory.join("raft")).context("cannot open the Raft log")?;
    let known = fs::as_owner_of(&fs::metadata(&raft)?, || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let known = runtime.block_on(regent_consensus::last_state(raft.as_ref(), me, &config.cluster));
        known.with_context(|| format!("cannot read the Raft log in {}", config.directory.display()))
    })??;
    see_durability(config, known.settings.durability, known.settings.required_acks)?;
    let others = known.members.iter().filter(|(id, _)| **id != me);
    see_stopped(others.map(|(_, other)| (other.name.as_str(), other.api_address.as_str()))).await
}

fn see_durability(config: &Config, durability: Durability, required_acks: u32) -> anyhow::Result<()> {
    ensure!(
        (durability, required_acks) == (config.settings.durability, config.settings.required_acks),
        "the new cluster begins with the file's `settings`: write there on all members what counted last: durability {durability:?}, required_acks {required_acks}"
    );
    Ok(())
}

async fn follow(config: &Config, epoch: u64) -> anyhow::Result<()> {
    let me = own_id(config)?;
    let record = RecordFile::new(&config.directory, &config.cluster, me.0).read().map_err(anyhow::Error::msg)?;
    ensure!(
        record.newest.0 <= epoch,
        "another member was primary after the upgraded one (epoch {}, not {epoch}): roll that upgrade back with --undo, and \
         upgrade on the last primary",
        record.newest.0
    );
    crate::restore::follow(config).await
}

#[cfg(test)]
mod tests {
    use regent_core::{Epoch, Nonce};

    use super::*;

    #[test]
    fn only_whoever_served_last_has_everything() {
        let record = |newest, served: Option<u64>| Record {
            newest: Epoch(newest),
            appointed: served.map(|epoch| (Epoch(epoch), Nonce(1))),
            ..Record::default()
        };
        assert_eq!(last_epoch(&record(7, Some(7))).ok(), Some(7));
        assert!(last_epoch(&record(8, Some(7))).is_err_and(|error| error.to_string().contains("epoch 8")));
        assert!(last_epoch(&record(3, None)).is_err());
    }
}
