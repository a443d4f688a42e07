//! Restores a backup next to the data of a running member. The cluster keeps serving, and swaps it in when it is ready.
//!
//! ```text
//!   <data>.restored   ready, position verified        <data>.life-0   the pre-restore data
//! ```

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_archive::Agent;
use regent_core::{MemberId, Position, Reason};
use regent_engine::{Secret, parts_data};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::plan::RestorePlan;
use super::rollback::BEFORE;
use super::target::{Target, check_program, see_room};
use super::{Args, TargetArgs};
use crate::free_space::SpaceBudget;
use crate::scratch::{clear, sweep};

const READY: &str = ".restored";
/// Behind it stands the life whose data they are.
const KEPT: &str = ".life-";
/// What is being removed: nothing takes it for data.
const GONE: &str = ".gone-";
/// Failovers may use up so many timelines until the backup is taken in.
const LEFT_OUT: u32 = 64;

/// Whether something is kept of the time before a restore that was made while the cluster ran.
pub(crate) fn keeps(data: &Path) -> bool {
    !beside_with(data, KEPT).is_empty()
}

/// Directories beside `data` whose names go on with `end`.
fn beside_with(data: &Path, end: &str) -> Vec<PathBuf> {
    let start = with_suffix(data, end);
    let Some((folder, start)) = start.parent().zip(start.file_name().and_then(|name| name.to_str())) else { return Vec::new() };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(|name| name.starts_with(start)))
        .map(|entry| entry.path())
        .collect()
}

/// Makes it, or says only what would be.
///
/// # Errors
/// What stands against it, or failed: nothing of it is left then.
pub(super) async fn make(
    config: &Config,
    me: MemberId,
    choice: &mut RestorePlan,
    made: &Secret,
    args: &Args,
) -> anyhow::Result<()> {
    see_fit(config)?;
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    let ready = ready_place(data);
    let room = SpaceBudget::of(&ready, &[data])?;
    if args.dry_run {
        see_room(&room, choice)?;
        check_program(config, &choice.base.manifest.server_version)?;
        // `regentctl restore` begins with a dry run, and an earlier failure must not forbid another attempt.
        if let Err(failure) = choice.check_last_failure().await {
            println!("  WARNING  {failure:#}");
        }
        println!("Nothing was changed: this was a dry run.");
        return Ok(());
    }
    let view = Agent::new(config.listen.host, config.listen.api)?.cluster().await?;
    let held = view.members.iter().find(|member| Some(member.id) == view.primary).and_then(|member| member.held.as_ref());
    choice.above = held.and_then(Position::timeline).map_or(0, |timeline| timeline.saturating_add(LEFT_OUT));
    forget(config, me).await?;
    see_room(&room, choice)?;
    let held = Target::scratch(&ready, room).holding_events(args.hold_events).restore(config, me, choice, made).await?.report();
    sweep(&ready, data);
    println!("Ready and verified: the restored copy is at position {held}.");
    Ok(())
}

/// Where data lie that a member is to take in.
pub(crate) fn ready_place(data: &Path) -> PathBuf {
    with_suffix(data, READY)
}

/// Refuses where something is kept already, or the data lie in more than one place.
///
/// # Errors
/// What is in the way, and what takes it away.
pub(crate) fn see_fit(config: &Config) -> anyhow::Result<()> {
    let database = config
        .database
        .as_ref()
        .with_context(|| Reason::WrongMember.tag("a witness has no database: restore on another member"))?;
    let data = &database.data_dir;
    let before = Some(with_suffix(data, BEFORE)).filter(|before| before.exists());
    if let Some(kept) = beside_with(data, KEPT).into_iter().next().or(before) {
        let kept = kept.display();
        anyhow::bail!(
            Reason::OperationPending
                .tag(format!("{kept} is kept from an earlier restore: confirm it with --done, or roll it back with --undo"))
        );
    }
    if let Some(name) = database.server_settings.keys().find(|name| parts_data(name)) {
        anyhow::bail!(
            "{name} puts files outside of the data directory: restore with all members stopped (regent restore --in-place)"
        );
    }
    Ok(())
}

/// `--done` and `--undo`.
///
/// # Errors
/// There is nothing of that kind to do.
pub(super) async fn end(config: &Config, wish: &TargetArgs) -> anyhow::Result<()> {
    let database = config.database.as_ref().context("a witness has no database")?;
    let data = &database.data_dir;
    let (kept, gone) = (beside_with(data, KEPT), beside_with(data, GONE));
    ensure!(
        !kept.is_empty() || (wish.done && !gone.is_empty()),
        Reason::NoRollbackData.tag("this member has no pre-restore data")
    );
    if !wish.done {
        ensure!(wish.undo, "pass --done or --undo");
        kept.iter().try_for_each(|kept| crate::postgres_binaries::see_served(config, kept, data))?;
        println!("The pre-restore data replace the current data.");
        return Ok(());
    }
    let counts = Agent::new(config.listen.host, config.listen.api)?.cluster().await?.life;
    let here = fs::read_to_string(data.join(".regent-life")).ok().and_then(|text| text.trim().parse::<u64>().ok());
    ensure!(
        data.exists() && here.is_none_or(|life| life == counts),
        "the retained data are the cluster's current data, and are put back automatically: retry after that"
    );
    for path in kept {
        // At once: half a database is nothing to go back to.
        let Some((of, life)) = path.file_name().and_then(|name| name.to_str()?.rsplit_once(KEPT)) else { continue };
        let gone = path.with_file_name(format!("{of}{GONE}{life}"));
        fs::rename(&path, &gone).with_context(|| format!("cannot rename {} to {}", path.display(), gone.display()))?;
    }
    for path in beside_with(data, GONE) {
        tokio::task::spawn_blocking(move || super::rollback::remove(&path)).await??;
    }
    println!("Deleted the replaced data. The live data are unchanged.");
    Ok(())
}

/// Removes what lies ready, and was not taken in.
///
/// # Errors
/// It cannot be removed.
pub(crate) async fn forget(config: &Config, me: MemberId) -> anyhow::Result<()> {
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    let ready = &ready_place(data);
    if ready.exists() {
        // What is removed in part must not be taken in.
        let mark = fs::create(with_suffix(ready, ".unfinished")).context("cannot mark the data for deletion")?;
        mark.sync_all()?;
    }
    let server = TemporaryServer::open(config, me, ready, "r").await?;
    clear(&server, ready).await?;
    server.close().await?;
    sweep(ready, data);
    Ok(())
}
