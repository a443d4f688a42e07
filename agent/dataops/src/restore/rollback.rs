//! Keeps the pre-restore data of an in-place restore until the user confirms the restore.
//!
//! ```text
//!   <data>, <directory>  ── set aside ──►  <data>.before, <directory>.before  ── done ──► removed
//!                        ◄──── undo ─────
//! ```
//!
//! The restore bootstraps a new cluster, and no member may belong to both the old and the new one. All agents are therefore
//! stopped first, and each member sets its old directories aside.

mod external_dirs;
mod witness;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use external_dirs::ExternalDirs;
use futures_util::future::join_all;
use regent_archive::Agent;
use regent_core::{MemberId, Reason};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
pub(crate) use regent_supervisor::external_dirs::BEFORE_SUFFIX;
use regent_supervisor::external_dirs::copy_member_files;
use regent_sys::file::with_suffix;
use regent_sys::fs;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::TargetArgs;
use super::history::cluster_id;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A member's data directory and agent directory, which are retained and rolled back together.
#[derive(Debug)]
pub(crate) struct RollbackData {
    data_dir: PathBuf,
    agent_dir: PathBuf,
    external_dirs: ExternalDirs,
}

/// Runs `--follow` (set this member's data aside), `--done` (delete the pre-restore data) or `--undo` (move it back).
///
/// # Errors
/// Regent runs on this member, or the action does not apply.
pub(super) async fn run(config: &Config, me: MemberId, action: &TargetArgs) -> anyhow::Result<()> {
    if action.done {
        check_old_cluster_stopped(config).await?;
    }
    if config.witness {
        return witness::run(config, action).await;
    }
    let rollback = RollbackData::from_config_unchecked(config)?;
    if action.done {
        rollback.remove_retained()?;
        println!("Deleted the data retained for rollback.");
        return Ok(());
    }
    if action.undo {
        check_all_stopped(config).await?;
    }
    // The supervisor's lock gives exclusive access to these directories.
    let lock = TemporaryServer::open(config, me, &rollback.data_dir, "a")
        .await
        .with_context(|| Reason::StillRunning.tag("stop Regent on this member first"))?;
    if action.undo {
        rollback.roll_back()?;
        println!("This member is rolled back. Do the same on the others before you start any.");
    } else {
        RollbackData::for_new_restore(config)?.set_aside()?;
        println!(
            "Start Regent on this member: it clones the new database. Its previous data are kept in {}.",
            rollback.retained_dirs()[0].display()
        );
    }
    Ok(lock.close().await?)
}

/// Fails if a member still runs the old cluster because it missed `--follow`. It would block the new cluster, and may serve old
/// data.
async fn check_old_cluster_stopped(config: &Config) -> anyhow::Result<()> {
    let Some(old) = &cluster_id(&with_suffix(&config.directory, BEFORE_SUFFIX)) else { return Ok(()) };
    let probes = config.members.iter().map(|member| async move {
        let view = Agent::at(&member.api).ok()?.cluster().await.ok()?;
        (view.cluster_id == *old).then_some(member.name.as_str())
    });
    let stale: Vec<&str> = join_all(probes).await.into_iter().flatten().collect();
    ensure!(
        stale.is_empty() || cluster_id(&config.directory).as_ref() == Some(old),
        Reason::StillRunning
            .tag(format!("the previous cluster still runs on {}: stop Regent there and run --follow first", stale.join(", ")))
    );
    Ok(())
}

/// Fails while an agent of another member runs: it may serve the database that is to be replaced.
pub(crate) async fn check_all_stopped(config: &Config) -> anyhow::Result<()> {
    let others = config.members.iter().filter(|member| Some(member.id) != config.member.id);
    check_stopped(others.map(|member| (member.name.as_str(), member.api.as_str()))).await
}

/// Fails while the agent of any of these members, given as (name, API address), is running.
pub(crate) async fn check_stopped(others: impl Iterator<Item = (&str, &str)>) -> anyhow::Result<()> {
    let probes = others.map(|(name, api)| async move {
        let is_up = timeout(CONNECT_TIMEOUT, TcpStream::connect(api)).await.is_ok_and(|connected| connected.is_ok());
        is_up.then_some(name)
    });
    let running: Vec<&str> = join_all(probes).await.into_iter().flatten().collect();
    ensure!(
        running.is_empty(),
        Reason::StillRunning.tag(format!("Regent still runs on {}: stop it on all members first", running.join(", ")))
    );
    Ok(())
}

impl RollbackData {
    fn from_config_unchecked(config: &Config) -> anyhow::Result<Self> {
        let database = config
            .database
            .as_ref()
            .with_context(|| Reason::WrongMember.tag("a witness has no database: run this on a database member"))?;
        Ok(Self {
            data_dir: database.data_dir.clone(),
            agent_dir: config.directory.clone(),
            external_dirs: ExternalDirs::from_config(config)?,
        })
    }

    /// Locates the directories that a new restore or upgrade will set aside. Fails if rollback data from an earlier one exists.
    pub(crate) fn for_new_restore(config: &Config) -> anyhow::Result<Self> {
        let rollback = Self::from_config_unchecked(config)?;
        // Allow existing rollback data if a restore was interrupted, so that it can resume.
        let resumes = rollback.unfinished_marker().exists();
        if let Some(retained) = rollback.retained_dirs().into_iter().find(|retained| !resumes && retained.exists()) {
            bail!(pending_restore_error(&retained));
        }
        warn_of_wal_link(&rollback.data_dir);
        Ok(rollback)
    }

    fn unfinished_marker(&self) -> PathBuf {
        with_suffix(&self.data_dir, ".unfinished")
    }

    fn retained_dirs(&self) -> [PathBuf; 2] {
        [&self.data_dir, &self.agent_dir].map(|path| with_suffix(path, BEFORE_SUFFIX))
    }

    /// The directories' names while they are being deleted.
    fn trash_dirs(&self) -> [PathBuf; 2] {
        [&self.data_dir, &self.agent_dir].map(|path| with_suffix(path, ".before-gone"))
    }

    /// Renames both directories to `<name>.before`, and sets the files outside the data directory aside too. The agent directory
    /// moves first: without it, this member no longer belongs to the old cluster.
    pub(crate) fn set_aside(&self) -> anyhow::Result<()> {
        let [data, directory] = self.retained_dirs();
        for (from, to) in [(&self.agent_dir, &directory), (&self.data_dir, &data)] {
            if to.exists() {
                continue;
            }
            if let Err(error) = rename(from, to) {
                rename(&directory, &self.agent_dir)?;
                return Err(error);
            }
        }
        self.external_dirs.set_aside()
    }

    /// Gives the restored data the files that belong to this member, and not to a backup.
    pub(super) fn keep_member_files(&self) -> anyhow::Result<()> {
        Ok(copy_member_files(&self.retained_dirs()[0], &self.data_dir)?)
    }

    /// Deletes the restored data, and moves the pre-restore data back.
    pub(crate) fn roll_back(&self) -> anyhow::Result<()> {
        let retained = self.retained_dirs();
        ensure!(
            !self.trash_dirs().iter().any(|trash| trash.exists()),
            Reason::OperationPending.tag("--done has begun to delete the pre-restore data: repeat --done")
        );
        ensure!(retained.iter().any(|retained| retained.exists()), Reason::NoRollbackData.tag("there are no pre-restore data"));
        self.external_dirs.roll_back()?;
        for (retained, path) in retained.iter().zip([&self.data_dir, &self.agent_dir]) {
            if retained.exists() {
                remove(path)?;
                rename(retained, path)?;
            }
        }
        match fs::remove_file(self.unfinished_marker()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error).context("cannot finish the restore"),
            _ => Ok(()),
        }
    }

    fn remove_retained(&self) -> anyhow::Result<()> {
        let (retained, trash) = (self.retained_dirs(), self.trash_dirs());
        ensure!(
            retained.iter().chain(&trash).any(|path| path.exists()),
            Reason::NoRollbackData.tag("there are no pre-restore data")
        );
        ensure!(
            self.data_dir.exists(),
            Reason::OperationPending.tag(format!(
                "{} is missing: start Regent so that it clones the database, or roll back with --undo",
                self.data_dir.display()
            ))
        );
        ensure!(
            !self.unfinished_marker().exists(),
            Reason::OperationPending.tag("the restore was interrupted: repeat it, or roll back with --undo")
        );
        // Rename first: a half-deleted database must never be used for a rollback.
        for (retained, trash) in retained.iter().zip(&trash).filter(|(retained, _)| retained.exists()) {
            remove(trash)?;
            rename(retained, trash)?;
        }
        self.external_dirs.remove_retained(&trash[0])?;
        trash.iter().try_for_each(|trash| remove(trash))
    }
}

/// The data that are kept for a rollback need the linked directory, so the new data cannot take it over as a clone does.
pub(super) fn warn_of_wal_link(data: &Path) {
    if let Ok(dir) = fs::read_link(data.join("pg_wal")) {
        let remedy = "after --done, stop this member, and move and link pg_wal again";
        println!("  WARNING  the new data have their WAL on the data volume, not in {}: {remedy}", dir.display());
    }
}

fn pending_restore_error(retained: &Path) -> String {
    let remedy = "confirm it with --done, or roll it back with --undo";
    Reason::OperationPending.tag(format!("{} is kept from an earlier restore: {remedy}", retained.display()))
}

/// Succeeds if `from` does not exist.
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))
        }
        _ => Ok(()),
    }
}

pub(super) fn remove(dir: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_data_is_rolled_back_or_deleted_on_confirmation() {
        let dir = tempfile::tempdir().expect("a directory");
        let rollback = RollbackData {
            data_dir: dir.path().join("data"),
            agent_dir: dir.path().join("agent"),
            external_dirs: ExternalDirs::default(),
        };
        let create = |text: &str| {
            for path in [&rollback.data_dir, &rollback.agent_dir] {
                fs::create_dir_all(path).expect("create the directory");
                fs::write(path.join("file"), text).expect("written");
            }
        };
        let contents = || [&rollback.data_dir, &rollback.agent_dir].map(|path| fs::read_to_string(path.join("file")).ok());
        assert!(rollback.roll_back().is_err() && rollback.remove_retained().is_err(), "there is no retained data yet");
        create("old");
        rollback.set_aside().expect("set aside");
        assert_eq!(contents(), [None, None]);
        create("restored");
        rollback.roll_back().expect("roll back");
        assert_eq!(contents(), [Some("old".to_owned()), Some("old".to_owned())]);
        rollback.set_aside().expect("move the data aside again");
        create("restored");
        fs::write(rollback.unfinished_marker(), "").expect("write the marker");
        assert!(rollback.remove_retained().is_err(), "retained data is kept while the restore is incomplete");
        fs::remove_file(rollback.unfinished_marker()).expect("remove the marker");
        rollback.remove_retained().expect("delete the retained data");
        assert_eq!(contents(), [Some("restored".to_owned()), Some("restored".to_owned())]);
        assert!(rollback.retained_dirs().iter().all(|retained| !retained.exists()));
    }
}
