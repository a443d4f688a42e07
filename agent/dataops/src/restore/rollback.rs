//! Keeps the pre-restore data of an in-place restore until the user confirms the restore.
//!
//! ```text
//!   <data>, <directory>  ── set ──►  <data>.before, <directory>.before  ── done ──► removed
//!                        ◄─ undo ──
//! ```
//!
//! The restore bootstraps a new cluster, and no member may belong to both the old and the new one. All agents are therefore
//! stopped first, and each member sets its old directories aside.

mod homes;
mod witness;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::join_all;
use homes::Homes;
use regent_archive::Agent;
use regent_core::{MemberId, Reason};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_sys::file::with_suffix;
use regent_sys::fs;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::TargetArgs;
use super::history::cluster_id;

/// What is kept, beside each of the two.
pub(super) const BEFORE: &str = ".before";
/// An agent that runs takes a connection within this.
const ANSWERS: Duration = Duration::from_secs(2);

/// The two directories that make a member.
#[derive(Debug)]
pub(crate) struct RollbackData {
    data: PathBuf,
    directory: PathBuf,
    homes: Homes,
}

/// `--follow`, `--done`, `--undo`.
///
/// # Errors
/// Regent runs here, or there is nothing of that kind to do.
pub(super) async fn run(config: &Config, me: MemberId, wish: &TargetArgs) -> anyhow::Result<()> {
    if wish.done {
        ensure_all_followed(config).await?;
    }
    if config.witness {
        return witness::run(config, wish).await;
    }
    let aside = RollbackData::paths(config)?;
    if wish.done {
        aside.remove()?;
        println!("Deleted the data retained for rollback.");
        return Ok(());
    }
    if wish.undo {
        see_all_stopped(config).await?;
    }
    // Whoever has the supervisor's lock is alone with these directories.
    let alone = TemporaryServer::open(config, me, &aside.data, "a")
        .await
        .with_context(|| Reason::StillRunning.tag("stop Regent on this member first"))?;
    if wish.undo {
        aside.put_back()?;
        println!("This member is rolled back. Do the same on the others before you start any.");
    } else {
        RollbackData::of(config)?.set()?;
        println!(
            "Start Regent on this member: it clones the new database. Its previous data are kept in {}.",
            aside.kept()[0].display()
        );
    }
    Ok(alone.close().await?)
}

/// A member that missed `--follow` keeps the new cluster from starting, and may serve the old data instead.
async fn ensure_all_followed(config: &Config) -> anyhow::Result<()> {
    let Some(old) = &cluster_id(&with_suffix(&config.directory, BEFORE)) else { return Ok(()) };
    let asked = config.members.iter().map(|member| async move {
        let view = Agent::at(&member.api).ok()?.cluster().await.ok()?;
        (view.cluster_id == *old).then_some(member.name.as_str())
    });
    let stale: Vec<&str> = join_all(asked).await.into_iter().flatten().collect();
    ensure!(
        stale.is_empty() || cluster_id(&config.directory).as_ref() == Some(old),
        Reason::StillRunning
            .tag(format!("the previous cluster still runs on {}: stop Regent there and run --follow first", stale.join(", ")))
    );
    Ok(())
}

/// Fails while an agent of another member runs: it may serve the database that is to be replaced.
pub(crate) async fn see_all_stopped(config: &Config) -> anyhow::Result<()> {
    let others = config.members.iter().filter(|member| Some(member.id) != config.member.id);
    see_stopped(others.map(|member| (member.name.as_str(), member.api.as_str()))).await
}

/// The same of members by their names and the addresses of their API.
pub(crate) async fn see_stopped(others: impl Iterator<Item = (&str, &str)>) -> anyhow::Result<()> {
    let asked = others.map(|(name, api)| async move {
        let answers = timeout(ANSWERS, TcpStream::connect(api)).await.is_ok_and(|connected| connected.is_ok());
        answers.then_some(name)
    });
    let running: Vec<&str> = join_all(asked).await.into_iter().flatten().collect();
    ensure!(
        running.is_empty(),
        Reason::StillRunning.tag(format!("Regent still runs on {}: stop it on all members first", running.join(", ")))
    );
    Ok(())
}

// === impl RollbackData ===

impl RollbackData {
    fn paths(config: &Config) -> anyhow::Result<Self> {
        let database = config
            .database
            .as_ref()
            .with_context(|| Reason::WrongMember.tag("a witness has no database: run this on a database member"))?;
        Ok(Self { data: database.data_dir.clone(), directory: config.directory.clone(), homes: Homes::of(config)? })
    }

    /// What would be set aside.
    ///
    /// # Errors
    /// Something is kept from an earlier restore.
    pub(crate) fn of(config: &Config) -> anyhow::Result<Self> {
        let aside = Self::paths(config)?;
        // One that was interrupted goes on.
        let begun = aside.unfinished().exists();
        if let Some(kept) = aside.kept().into_iter().find(|kept| !begun && kept.exists()) {
            bail!(earlier_restore(&kept));
        }
        Ok(aside)
    }

    fn unfinished(&self) -> PathBuf {
        with_suffix(&self.data, ".unfinished")
    }

    fn kept(&self) -> [PathBuf; 2] {
        [&self.data, &self.directory].map(|path| with_suffix(path, BEFORE))
    }

    /// What is being removed.
    fn gone(&self) -> [PathBuf; 2] {
        [&self.data, &self.directory].map(|path| with_suffix(path, ".before-gone"))
    }

    /// The directory of the agent goes first: without it nobody takes this member for one of the old cluster.
    pub(crate) fn set(&self) -> anyhow::Result<()> {
        let [data, directory] = self.kept();
        for (from, to) in [(&self.directory, &directory), (&self.data, &data)] {
            if to.exists() {
                continue;
            }
            if let Err(error) = rename(from, to) {
                rename(&directory, &self.directory)?;
                return Err(error);
            }
        }
        self.homes.set_aside()
    }

    /// What was restored goes, and what was before comes back.
    pub(crate) fn put_back(&self) -> anyhow::Result<()> {
        let kept = self.kept();
        ensure!(
            !self.gone().iter().any(|gone| gone.exists()),
            Reason::OperationPending.tag("--done has begun to delete the pre-restore data: repeat --done")
        );
        ensure!(kept.iter().any(|kept| kept.exists()), Reason::NoRollbackData.tag("there are no pre-restore data"));
        self.homes.put_back()?;
        for (kept, path) in kept.iter().zip([&self.data, &self.directory]) {
            if kept.exists() {
                remove(path)?;
                rename(kept, path)?;
            }
        }
        match fs::remove_file(self.unfinished()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error).context("cannot finish the restore"),
            _ => Ok(()),
        }
    }

    fn remove(&self) -> anyhow::Result<()> {
        let (kept, gone) = (self.kept(), self.gone());
        ensure!(kept.iter().chain(&gone).any(|path| path.exists()), Reason::NoRollbackData.tag("there are no pre-restore data"));
        ensure!(
            self.data.exists(),
            Reason::OperationPending.tag(format!(
                "{} is missing: start Regent so that it clones the database, or roll back with --undo",
                self.data.display()
            ))
        );
        ensure!(
            !self.unfinished().exists(),
            Reason::OperationPending.tag("the restore was interrupted: repeat it, or roll back with --undo")
        );
        // At once: half a database is nothing to go back to.
        for (kept, gone) in kept.iter().zip(&gone).filter(|(kept, _)| kept.exists()) {
            remove(gone)?;
            rename(kept, gone)?;
        }
        self.homes.remove_kept()?;
        gone.iter().try_for_each(|gone| remove(gone))
    }
}

fn earlier_restore(kept: &Path) -> String {
    let remedy = "confirm it with --done, or roll it back with --undo";
    Reason::OperationPending.tag(format!("{} is kept from an earlier restore: {remedy}", kept.display()))
}

/// Done, too, where there is none.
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
    fn what_a_member_had_comes_back_whole_or_goes_when_somebody_says_so() {
        let dir = tempfile::tempdir().expect("a directory");
        let aside = RollbackData { data: dir.path().join("data"), directory: dir.path().join("agent"), homes: Homes::default() };
        let make = |text: &str| {
            for path in [&aside.data, &aside.directory] {
                fs::create_dir_all(path).expect("made");
                fs::write(path.join("file"), text).expect("written");
            }
        };
        let holds = || [&aside.data, &aside.directory].map(|path| fs::read_to_string(path.join("file")).ok());
        assert!(aside.put_back().is_err() && aside.remove().is_err(), "there is nothing");
        make("old");
        aside.set().expect("set aside");
        assert_eq!(holds(), [None, None]);
        make("restored");
        aside.put_back().expect("put back");
        assert_eq!(holds(), [Some("old".to_owned()), Some("old".to_owned())]);
        aside.set().expect("set aside again");
        make("restored");
        fs::write(aside.unfinished(), "").expect("a mark");
        assert!(aside.remove().is_err(), "half a restore is no reason to let the whole data go");
        fs::remove_file(aside.unfinished()).expect("finished");
        aside.remove().expect("let go");
        assert_eq!(holds(), [Some("restored".to_owned()), Some("restored".to_owned())]);
        assert!(aside.kept().iter().all(|kept| !kept.exists()));
    }
}
