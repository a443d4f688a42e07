//! `--tablespace-mapping`: moves restored or upgraded tablespaces out of the data directory.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, ensure};
use regent_node::config::Config;
use regent_supervisor::external_dirs::original_locations;
use regent_sys::fs;

/// The original location of a tablespace, and its new one.
#[derive(Clone, Debug)]
pub(crate) struct Mapping {
    old: PathBuf,
    new: PathBuf,
}

impl FromStr for Mapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (old, new) =
            text.split_once("=/").filter(|(old, _)| old.starts_with('/')).ok_or("write two absolute paths as OLDDIR=NEWDIR")?;
        Ok(Self { old: old.into(), new: Path::new("/").join(new) })
    }
}

/// Refuses a new location that is not an empty directory, and a location that two mappings name.
pub(crate) fn check(mappings: &[Mapping]) -> anyhow::Result<()> {
    for (index, Mapping { old, new }) in mappings.iter().enumerate() {
        let is_empty = fs::read_dir(new).is_ok_and(|all| all.flatten().all(|entry| entry.file_name() == "lost+found"));
        ensure!(is_empty, "--tablespace-mapping: {} must be an empty directory", new.display());
        let is_repeated = mappings[..index].iter().any(|other| other.old == *old || other.new == *new);
        ensure!(!is_repeated, "--tablespace-mapping: {} or {} is named twice", old.display(), new.display());
    }
    Ok(())
}

/// Refuses an old location that appears in neither the base backup nor the WAL in `data`.
pub(crate) fn check_old_locations(data: &Path, mappings: &[Mapping]) -> anyhow::Result<()> {
    if !mappings.is_empty() {
        regent_node::server::temporary::redirect_wal(data)?;
    }
    let known: Vec<PathBuf> = original_locations(data)?.into_values().collect();
    for Mapping { old, .. } in mappings {
        ensure!(
            known.contains(old),
            "--tablespace-mapping: the database has no tablespace in {}, only in {known:?}",
            old.display()
        );
    }
    Ok(())
}

/// Moves the mapped tablespaces of a stopped server. Returns a note on each tablespace's location.
pub(crate) fn apply(config: &Config, data: &Path, mappings: &[Mapping]) -> anyhow::Result<Vec<String>> {
    check(mappings)?;
    let mut notes = Vec::new();
    for (oid, old) in original_locations(data)? {
        let inside = data.join(format!("pg_tblspc/{oid}"));
        if inside.symlink_metadata().is_ok_and(|meta| meta.is_dir()) {
            let new = mappings.iter().find(|mapping| mapping.old == old).map(|mapping| &mapping.new);
            new.map(|new| {
                move_tablespace(config, &inside, new).with_context(|| format!("cannot move a tablespace to {}", new.display()))
            })
            .transpose()?;
            let now = new.map_or_else(|| format!("pg_tblspc/{oid} of the data directory"), |new| new.display().to_string());
            notes.push(format!("the tablespace from {} is now in {now}", old.display()));
        }
    }
    Ok(notes)
}

fn move_tablespace(config: &Config, inside: &Path, new: &Path) -> anyhow::Result<()> {
    let owner = fs::metadata(fs::pin(inside)?)?;
    fs::chown(new, Some(owner.uid()), Some(owner.gid()))?;
    for entry in fs::read_dir(inside)? {
        // `mv` works across file systems, and preserves owners and modes.
        let moved = crate::server_user::host_tool(config, "mv")?.arg("--").arg(entry?.path()).arg(new).output()?;
        ensure!(moved.status.success(), "{}", String::from_utf8_lossy(&moved.stderr).trim());
    }

    rustix::fs::syncfs(fs::open(new)?)?;
    fs::remove_dir(inside)?;
    fs::symlink(new, inside)?;
    Ok(fs::open(inside.with_file_name(""))?.sync_all()?)
}
