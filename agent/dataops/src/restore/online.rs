//! Restores a backup next to the data of a running member. The cluster keeps serving, and swaps it in when it is ready.
//!
//! ```text
//!   <data>.restored   ready, position verified        <data>.life-0   the pre-restore data
//! ```

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_archive::Agent;
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId, Reason};
use regent_engine::{Secret, relocates_data};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::plan::RestorePlan;
use super::rollback::BEFORE_SUFFIX;
use super::target::{TargetDir, check_binary_version, check_space};
use super::{Args, TargetArgs};
use crate::free_space::SpaceBudget;
use crate::scratch::{clear, remove_siblings};

const READY_SUFFIX: &str = ".restored";
/// Marks pre-restore data. It is followed by the data's incarnation number, which changes with each restore.
const RETAINED_SUFFIX: &str = ".life-";
/// Marks a directory that is being deleted, so that it is never mistaken for data.
const TRASH_SUFFIX: &str = ".gone-";
/// How many PostgreSQL timeline IDs above the primary's are reserved for failovers that happen before the restored data is
/// swapped in. The restored data gets a higher timeline ID, so that the IDs do not collide.
const TIMELINE_GAP: u32 = 64;

/// Whether pre-restore data from an online restore exists.
pub(crate) fn has_retained_data(data: &Path) -> bool {
    !siblings(data, RETAINED_SUFFIX).is_empty()
}

/// The entries that match `<data><suffix>*`.
fn siblings(data: &Path, suffix: &str) -> Vec<PathBuf> {
    let prefix = with_suffix(data, suffix);
    let Some((dir, prefix)) = prefix.parent().zip(prefix.file_name().and_then(|name| name.to_str())) else { return Vec::new() };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(|name| name.starts_with(prefix)))
        .map(|entry| entry.path())
        .collect()
}

/// Restores into `<data>.restored`. A dry run only checks. A failure leaves nothing behind.
pub(super) async fn prepare(
    config: &Config,
    me: MemberId,
    plan: &mut RestorePlan,
    password: &Secret,
    args: &Args,
) -> anyhow::Result<()> {
    check_preconditions(config)?;
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    super::rollback::warn_of_wal_link(data);
    let ready = ready_dir(data);
    let budget = SpaceBudget::of(&ready, &[data])?;
    if args.dry_run {
        check_space(&budget, plan)?;
        check_binary_version(config, &plan.base.manifest.server_version)?;
        // Only warn: `regentctl restore` begins with a dry run, and an earlier failure must not prevent another attempt.
        if let Err(failure) = plan.check_last_failure().await {
            println!("  WARNING  {failure:#}");
        }
        println!("Nothing was changed: this was a dry run.");
        return Ok(());
    }
    if config.engine == EngineKind::Postgres {
        let timeline = |view: &ClusterView| view.members.iter().filter_map(|member| member.held.as_ref()?.timeline()).max();
        let view = crate::local_agent::await_view(config, |view| timeline(view).is_some()).await?;
        plan.max_reserved_timeline = timeline(&view).map_or(0, |timeline| timeline.saturating_add(TIMELINE_GAP));
    }
    discard(config, me).await?;
    check_space(&budget, plan)?;
    let position = TargetDir::scratch(&ready, budget)
        .replacing(config, args.hold_events)
        .restore(config, me, plan, password)
        .await?
        .print_notes();
    remove_siblings(&ready, data);
    println!("Ready and verified: the restored copy is at position {position}.");
    Ok(())
}

/// The directory that holds the restored copy until the member makes it its data directory.
pub(crate) fn ready_dir(data: &Path) -> PathBuf {
    with_suffix(data, READY_SUFFIX)
}

/// Fails if rollback data already exists, or if a parameter puts files outside the data directory.
pub(crate) fn check_preconditions(config: &Config) -> anyhow::Result<()> {
    let database = config
        .database
        .as_ref()
        .with_context(|| Reason::WrongMember.tag("a witness has no database: restore on another member"))?;
    let data = &database.data_dir;
    let before = Some(with_suffix(data, BEFORE_SUFFIX)).filter(|before| before.exists());
    if let Some(retained) = siblings(data, RETAINED_SUFFIX).into_iter().next().or(before) {
        let retained = retained.display();
        anyhow::bail!(
            Reason::OperationPending
                .tag(format!("{retained} is kept from an earlier restore: confirm it with --done, or roll it back with --undo"))
        );
    }
    if let Some(name) = database.server_settings.keys().find(|name| relocates_data(name)) {
        anyhow::bail!(
            "{name} puts files outside of the data directory: restore with all members stopped (regent restore --in-place)"
        );
    }
    Ok(())
}

/// With `--done`, deletes the pre-restore data. With `--undo`, only checks that a rollback to that data is possible.
pub(super) async fn confirm_or_undo(config: &Config, action: &TargetArgs) -> anyhow::Result<()> {
    let database = config.database.as_ref().context("a witness has no database")?;
    let data = &database.data_dir;
    let (retained, trash) = (siblings(data, RETAINED_SUFFIX), siblings(data, TRASH_SUFFIX));
    ensure!(
        !retained.is_empty() || (action.done && !trash.is_empty()),
        Reason::NoRollbackData.tag("this member has no pre-restore data")
    );
    if !action.done {
        ensure!(action.undo, "pass --done or --undo");
        retained.iter().try_for_each(|retained| crate::postgres_binaries::check_rollback_binaries(config, retained, data))?;
        println!("The pre-restore data replace the current data.");
        return Ok(());
    }
    let current = Agent::new(config.listen.host, config.listen.api)?.cluster().await?.life;
    let local = fs::read_to_string(data.join(".regent-life")).ok().and_then(|text| text.trim().parse::<u64>().ok());
    ensure!(
        data.exists() && local.is_none_or(|number| number == current),
        "the retained data are the cluster's current data, and are put back automatically: retry after that"
    );
    for path in retained {
        // Rename first: a half-deleted database must never be used for a rollback.
        let Some((stem, number)) = path.file_name().and_then(|name| name.to_str()?.rsplit_once(RETAINED_SUFFIX)) else {
            continue;
        };
        let trash = path.with_file_name(format!("{stem}{TRASH_SUFFIX}{number}"));
        fs::rename(&path, &trash).with_context(|| format!("cannot rename {} to {}", path.display(), trash.display()))?;
    }
    for path in siblings(data, TRASH_SUFFIX) {
        tokio::task::spawn_blocking(move || super::rollback::remove(&path)).await??;
    }
    println!("Deleted the replaced data. The live data are unchanged.");
    Ok(())
}

/// Removes restored data that was never swapped in.
pub(crate) async fn discard(config: &Config, me: MemberId) -> anyhow::Result<()> {
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    let ready = &ready_dir(data);
    if ready.exists() {
        // Mark the copy as unfinished first, so that it is never swapped in while partly deleted.
        let mark = fs::create(with_suffix(ready, ".unfinished")).context("cannot mark the data for deletion")?;
        mark.sync_all()?;
    }
    let server = TemporaryServer::open(config, me, ready, "r").await?;
    clear(&server, ready).await?;
    server.close().await?;
    remove_siblings(ready, data);
    Ok(())
}
