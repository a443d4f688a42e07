//! Moves a copy's PostgreSQL tablespaces into `pg_tblspc/<OID>`, because their original locations hold the live data. All
//! functions block.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use regent_engine::temporary::COPIED_TABLESPACES;
use regent_supervisor::external_dirs::{ORIGINAL_LOCATIONS, original_locations};
use regent_sys::fs::{self, OpenOptions};
use rustix::fs::OFlags;

/// Without this setting, a standby refuses a directory in `pg_tblspc`. It goes into `postgresql.conf`, which every replica clones.
const ALLOW_IN_PLACE: &str = "\n# Added by Regent: restored tablespaces lie in pg_tblspc.\nallow_in_place_tablespaces = on\n";

/// Replaces the tablespace links of a fresh `pg_basebackup` with the tablespaces themselves.
pub(super) fn move_inside(data: &Path) -> anyhow::Result<()> {
    let copied = data.join(COPIED_TABLESPACES);
    if !copied.exists() {
        return Ok(());
    }
    let mut locations = BTreeMap::new();
    for entry in fs::read_dir(data.join("pg_tblspc"))?.collect::<Result<Vec<_>, _>>()? {
        let (link, oid) = (entry.path(), entry.file_name().to_string_lossy().parse());
        let (Ok(target), Ok(oid)) = (fs::read_link(&link), oid) else { continue };
        // Ignore the start of the link's target, because the copy has been renamed since the link was made.
        let original: PathBuf = target.iter().skip_while(|name| *name != COPIED_TABLESPACES).skip(1).collect();
        anyhow::ensure!(original.iter().all(|name| name != ".."), "{} leads out of the copy", link.display());
        anyhow::ensure!(!original.as_os_str().is_empty(), "tablespace {} was created during the copy", target.display());
        locations.insert(original, (oid, link));
    }
    // Move the deepest locations first, because one may lie inside another.
    for (original, (_, link)) in locations.iter().rev() {
        let moved = fs::remove_file(link).and_then(|()| fs::rename(copied.join(original), link));
        moved.with_context(|| format!("cannot relocate tablespace /{}", original.display()))?;
    }
    fs::remove_dir_all(&copied)?;
    record(data, locations.into_iter().map(|(original, (oid, _))| (oid, Path::new("/").join(original))).collect())
}

/// Redirects the tablespaces that WAL replay will create into `pg_tblspc`.
pub fn redirect_wal(data: &Path) -> anyhow::Result<()> {
    record(data, regent_archive::wal_edit::relocate_tablespaces(&data.join("pg_wal"))?)
}

/// Records the original locations of tablespaces in `pg_tblspc`, and lets the server accept them there.
pub fn record(data: &Path, new: BTreeMap<u32, PathBuf>) -> anyhow::Result<()> {
    if new.is_empty() {
        return Ok(());
    }
    let mut all = original_locations(data)?;
    all.extend(new);
    write(data, ORIGINAL_LOCATIONS, OpenOptions::new().write(true).truncate(true), &serde_json::to_vec(&all)?)?;
    if fs::read(data.join("postgresql.conf")).is_ok_and(|text| text.ends_with(ALLOW_IN_PLACE.as_bytes())) {
        return Ok(());
    }
    write(data, "postgresql.conf", OpenOptions::new().append(true), ALLOW_IN_PLACE.as_bytes())
}

fn write(data: &Path, name: &str, options: &mut fs::OpenOptions, bytes: &[u8]) -> anyhow::Result<()> {
    let (path, owner) = (data.join(name), fs::metadata(data)?);
    let opened = options.create(true).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(&path);
    let written = opened.and_then(|mut file| {
        fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        file.write_all(bytes).and_then(|()| file.sync_all())
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}
