//! Takes tablespaces through a major upgrade. Their original directories are only read, so a rollback finds them unchanged.
//!
//! As in a restore, the copies are directories in `pg_tblspc`. `pg_upgrade` accepts only links there, so they move into
//! [`LINKED_DIR`] while it runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_node::config::Config;
use regent_node::server::temporary::record_tablespaces;
use regent_supervisor::external_dirs::original_locations;
use regent_sys::fs;

use super::workspace::{copy, create_dir_like};

/// Inside the copy of the old data, where the sandbox lets `pg_upgrade` write.
const LINKED_DIR: &str = "regent_upgrade_tablespaces";

/// The entries of `pg_tblspc` by OID.
fn list(data: &Path) -> anyhow::Result<BTreeMap<u32, PathBuf>> {
    let entries = fs::read_dir(data.join("pg_tblspc"))?.collect::<Result<Vec<_>, _>>()?;
    Ok(entries.iter().filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect())
}

/// The directory in `tablespace` that belongs to the major version of `data`.
fn version_dir(tablespace: &Path, data: &Path) -> anyhow::Result<PathBuf> {
    let prefix = format!("PG_{}_", fs::read_to_string(data.join("PG_VERSION"))?.trim());
    let entries = fs::read_dir(tablespace).with_context(|| format!("cannot read {}", tablespace.display()))?;
    let found: Vec<_> = entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix)).collect();
    ensure!(found.len() == 1, "the tablespace {} must have exactly one directory {prefix}*", tablespace.display());
    Ok(tablespace.join(found[0].file_name()))
}

/// The incremental copy of an online upgrade does not include tablespaces.
pub(super) fn require_none(data: &Path) -> anyhow::Result<()> {
    ensure!(list(data)?.is_empty(), "there are tablespaces: move their contents to pg_default, and drop them");
    Ok(())
}

/// Replaces each tablespace link in `old_copy` with a copy of that tablespace of `data`.
pub(super) fn copy_inside(config: &Config, data: &Path, old_copy: &Path) -> anyhow::Result<()> {
    let mut locations = BTreeMap::new();
    for (oid, link) in list(data)? {
        let Ok(location) = fs::read_link(&link) else { continue };
        let inside = old_copy.join(link.strip_prefix(data)?);
        fs::remove_file(&inside)?;
        create_dir_like(&inside, old_copy)?;
        copy(config, &[&version_dir(&link, data)?], &inside)?;
        locations.insert(oid, location);
    }
    record_tablespaces(old_copy, locations)
}

pub(super) fn link_for_pg_upgrade(old_copy: &Path) -> anyhow::Result<()> {
    let linked = old_copy.join(LINKED_DIR);
    create_dir_like(&linked, old_copy)?;
    for (oid, inside) in list(old_copy)? {
        let location = linked.join(oid.to_string());
        fs::rename(&inside, &location)?;
        fs::symlink(&location, &inside)?;
    }
    Ok(())
}

/// Replaces the links that `pg_upgrade` has created with the upgraded tablespaces. It preserves their OIDs.
pub(super) fn move_into(upgraded: &Path, old_copy: &Path) -> anyhow::Result<()> {
    for (oid, link) in list(upgraded)? {
        let location = old_copy.join(LINKED_DIR).join(oid.to_string());
        ensure!(fs::read_link(&link)?.ends_with(oid.to_string()), "pg_upgrade has changed the OID of a tablespace to {oid}");
        let files = version_dir(&location, upgraded)?;
        fs::remove_file(&link)?;
        create_dir_like(&link, upgraded)?;
        fs::rename(&files, link.join(files.strip_prefix(&location)?))?;
    }
    record_tablespaces(upgraded, original_locations(old_copy)?)
}
