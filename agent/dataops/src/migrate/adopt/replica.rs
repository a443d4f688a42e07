//! Handles the existing replicas of an adopted primary. They are stopped and their data directories are renamed, with the
//! contents unchanged. Their members then clone from the cluster.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use regent_core::Reason;
use regent_engine::SourceProfile;
use regent_node::config::{Config, Database};
use regent_node::pod::existing_data::SET_ASIDE_NAME;
use regent_sys::fs;

use super::{AdoptArgs, check_stop_flags, data_dir, mounts, old_server};

/// If the data directory is the root of a volume, its files move into this subdirectory. It is renamed once all have moved.
const STAGING_DIR: &str = "before-regent.part";

pub(super) fn set_aside(args: &AdoptArgs, config: &Config, database: &Database) -> anyhow::Result<()> {
    let from = args.from.clone().unwrap_or_else(|| database.data_dir.clone());
    let from =
        fs::canonicalize(&from).with_context(|| format!("{}: specify the old data directory with --from", from.display()))?;
    ensure!(
        !config.directory.join("raft").exists(),
        Reason::AlreadyBootstrapped.tag(format!(
            "this member belongs to a cluster already (there is a Raft log in {}): nothing was changed",
            config.directory.display()
        ))
    );
    let Some(server) = old_server::find(&from) else {
        bail!(
            Reason::SourceNotEligible
                .tag(format!("no server runs on {}, so its replication source is unknown: start it as usual", from.display()))
        );
    };
    let old = server.inspect(config.engine, args.login.as_deref(), args.password_file.as_deref())?.heritage;
    if old.upstream.is_empty() {
        bail!(Reason::SourceNotEligible.tag(format!(
            "the server on {} is not a replica, so it may hold data that no other has. Adopt it if the others are its replicas; \
             otherwise make it a replica of the adopted server, or move its data away yourself",
            from.display()
        )));
    }
    if let Some(reason) = set_aside_blocker(&old) {
        bail!(Reason::SourceNotEligible.tag(format!(
            "the server on {} replicates from {}, but {reason}; nothing was changed",
            from.display(),
            old.upstream
        )));
    }
    if let Some(finding) = mounts::check_overlayfs(&from) {
        bail!(Reason::SourceNotEligible.tag(format!("{finding}; nothing was changed")));
    }
    let aside = unused_path(&from)?;
    println!("The server on {} is a replica of {}.", from.display(), old.upstream);
    if args.dry_run {
        println!("It would be stopped, and its data set aside in {}.", aside.display());
        return Ok(());
    }
    if let Some(finding) = check_stop_flags(args, &server).filter(|finding| finding.refuses) {
        bail!("{finding}; nothing was changed");
    }
    println!("stopping it …");
    server.stop(config.engine, args.stop_unit.as_deref())?;
    move_aside(&from, &aside)?;
    println!("Its data are in {}, unchanged; remove them once all members are healthy.", aside.display());
    println!("Adopt {} on its own host, then start this member: it clones the data.", old.upstream);
    println!(
        "To roll back before the cluster accepts writes: move the data back to {}, and start the old server.",
        from.display()
    );
    Ok(())
}

/// Why this replica's data or service may still be needed, with the remedy.
fn set_aside_blocker(old: &SourceProfile) -> Option<String> {
    if old.writable {
        return Some(
            "it is writable, and may hold data that no other has: stop all writes to it, SET GLOBAL read_only = 1, and try again"
                .to_owned(),
        );
    }
    let followers = old.followers.join(", ");
    (!followers.is_empty()).then(|| format!("others replicate from it: {followers}. Stop them or set them aside first"))
}

/// Renames the data directory to an unused path, and returns that path.
pub(super) fn move_to_unused_path(from: &Path) -> anyhow::Result<PathBuf> {
    let aside = unused_path(from)?;
    move_aside(from, &aside)?;
    Ok(aside)
}

/// Whether [`move_to_unused_path`] was interrupted in the root of this volume, which then no longer looks like a data directory.
pub(super) fn is_interrupted(volume: &Path) -> bool {
    volume.join(STAGING_DIR).exists()
}

/// An unused path: `from` with a suffix, or a subdirectory if `from` is a mount point.
fn unused_path(from: &Path) -> anyhow::Result<PathBuf> {
    let is_root = mounts::is_mount_point(from);
    let name = |number: u32| match (is_root, number) {
        (true, 1) => from.join(SET_ASIDE_NAME),
        (true, number) => from.join(format!("{SET_ASIDE_NAME}-{number}")),
        (false, 1) => PathBuf::from(format!("{}.{SET_ASIDE_NAME}", from.display())),
        (false, number) => PathBuf::from(format!("{}.{SET_ASIDE_NAME}-{number}", from.display())),
    };
    (1..100).map(name).find(|path| !path.exists()).context("there are too many directories that were set aside: remove some")
}

fn move_aside(from: &Path, aside: &Path) -> anyhow::Result<()> {
    let (mut source, mut parent) = (from.to_owned(), from.parent().context("the data directory has no parent")?);
    if aside.starts_with(from) {
        // Moves file by file. An interrupted attempt resumes in the staging directory.
        (source, parent) = (from.join(STAGING_DIR), from);
        data_dir::move_contents(from, &source)?;
    }
    fs::rename(&source, aside).with_context(|| format!("cannot rename {} to {}", source.display(), aside.display()))?;
    fs::open(parent)?.sync_all().with_context(|| format!("cannot sync {}", parent.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writable_or_cascading_replica_is_not_set_aside() {
        let replica = SourceProfile { upstream: "db1".to_owned(), ..SourceProfile::default() };
        assert_eq!(set_aside_blocker(&replica), None);
        assert!(
            set_aside_blocker(&SourceProfile { writable: true, ..replica.clone() })
                .is_some_and(|reason| reason.contains("read_only"))
        );
        assert!(
            set_aside_blocker(&SourceProfile { followers: vec!["db3".to_owned()], ..replica })
                .is_some_and(|reason| reason.contains("db3"))
        );
    }

    #[test]
    fn interrupted_move_in_a_volume_root_is_resumed() {
        let volume = tempfile::tempdir().unwrap();
        let (root, aside) = (volume.path(), volume.path().join(SET_ASIDE_NAME));
        for name in ["shop", "regent-agent", STAGING_DIR] {
            fs::create_dir(root.join(name)).unwrap();
        }
        fs::write(root.join(STAGING_DIR).join("ibdata1"), "moved before the interruption").unwrap();
        assert!(is_interrupted(root));
        move_aside(root, &aside).unwrap();
        assert!(aside.join("ibdata1").exists() && aside.join("shop").exists() && !is_interrupted(root));
        assert!(root.join("regent-agent").exists());
    }

    #[test]
    fn data_is_set_aside_under_an_unused_name() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        for expected in ["data.before-regent", "data.before-regent-2"] {
            fs::create_dir(&data).unwrap();
            fs::write(data.join("ibdata1"), "").unwrap();
            let aside = unused_path(&data).unwrap();
            assert_eq!(aside, dir.path().join(expected));
            move_aside(&data, &aside).unwrap();
            assert!(aside.join("ibdata1").exists() && !data.exists());
        }
    }
}
