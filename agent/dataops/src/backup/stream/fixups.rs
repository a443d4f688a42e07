//! Changes that a restore makes to the files of a streamed backup, because an upload can only append. Blocking I/O.

use std::collections::BTreeMap;
use std::io::{self, Seek as _, SeekFrom};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_archive::paged::Sink;
use regent_node::server::temporary::record_tablespaces;
use regent_sys::fs::{self, OpenOptions};
use serde::{Deserialize, Serialize};

use crate::scratch::remove_all;

/// The backup's directory for the fixup list and the patch files. No database directory can have this name.
pub(super) const DIR: &str = ".regent-stream";
const LIST_FILE: &str = "fixups.json";

/// One change that a restore applies. Backups store it as JSON, so the format must stay compatible. Paths are relative to the
/// data directory.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Fixup {
    Overwrite { path: PathBuf, offset: u64, from: PathBuf },
    Tablespaces { original_locations: BTreeMap<u32, PathBuf> },
}

pub(super) fn store(sink: &mut Sink, fixups: &[Fixup]) -> anyhow::Result<()> {
    sink.folder(Path::new(DIR), 0o700)?;
    Ok(sink.file(&Path::new(DIR).join(LIST_FILE), 0o600, &*serde_json::to_vec(fixups)?)?)
}

/// Completes a streamed backup that was downloaded into `data`.
pub(crate) fn apply(data: &Path) -> anyhow::Result<()> {
    let list = data.join(DIR).join(LIST_FILE);
    let text = fs::read(&list).with_context(|| format!("cannot read {}", list.display()))?;
    for fixup in serde_json::from_slice::<Vec<Fixup>>(&text)? {
        fixup.apply(data).with_context(|| format!("cannot complete the streamed backup: {fixup:?}"))?;
    }
    Ok(remove_all(&data.join(DIR))?)
}

/// Removes the empty directories that `mariadb-backup --prepare` leaves for databases dropped during the backup. The directory of
/// a database that still exists is never empty, because it contains `db.opt`.
pub(crate) fn remove_dropped_databases(data: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data)? {
        let _only_if_empty = fs::remove_dir(entry?.path());
    }
    Ok(())
}

impl Fixup {
    fn apply(&self, data: &Path) -> anyhow::Result<()> {
        let inside = |path: &Path| checked_relative_path(path).map(|path| data.join(path));
        match self {
            Self::Overwrite { path, offset, from } => {
                let mut file = OpenOptions::new().write(true).open(inside(path)?)?;
                file.seek(SeekFrom::Start(*offset))?;
                io::copy(&mut fs::open(inside(from)?)?, &mut file)?;
                file.sync_all()?;
            }
            Self::Tablespaces { original_locations } => record_tablespaces(data, original_locations.clone())?,
        }
        Ok(())
    }
}

/// `path` without a leading `./`. Fails unless it names something inside the data directory.
pub(super) fn checked_relative_path(path: &Path) -> anyhow::Result<PathBuf> {
    let parts = || path.components().filter(|part| *part != Component::CurDir);
    let is_inside = parts().next().is_some() && parts().all(|part| matches!(part, Component::Normal(_)));
    ensure!(is_inside, "{} is not inside the data directory", path.display());
    Ok(parts().collect())
}
