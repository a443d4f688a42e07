//! Remembers the mount point of the data volume. Without its volume a member looks empty, and would clone onto the root disk.

use std::io;
use std::path::{Path, PathBuf};

use regent_core::{Reason, mounts};
use regent_sys::file::write_private;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

const FILE: &str = "data-mount.json";

/// Checks that the data volume is still mounted at its recorded mount point. All checks do blocking I/O.
#[derive(Clone, Debug)]
pub struct DataMount {
    file: PathBuf,
    data_dir: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct MountRecord {
    data_dir: PathBuf,
    mount_point: PathBuf,
    /// The nonce of a supervisor that started without the volume. Its mount namespace is private, so it never sees a later mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    refused_supervisor: Option<u64>,
}

impl DataMount {
    pub fn new(agent_directory: &Path, data_dir: &Path) -> Self {
        Self { file: agent_directory.join(FILE), data_dir: data_dir.to_owned() }
    }

    /// Why the data directory must not be used, or `None` if it is usable. `supervisor` is the random ID (nonce) of the connected
    /// supervisor process. If `supervisor` is `None`, the check does not update the stored record.
    pub fn problem(&self, supervisor: Option<u64>) -> Option<String> {
        let cause = self.check(supervisor).unwrap_or_else(|error| Some(format!("cannot check the data volume: {error}")))?;
        let hint = format!("If you moved the data on purpose, delete {} first", self.file.display());
        Some(Reason::VolumeNotMounted.tag(format!("{cause}: mount it and restart the supervisor. {hint}")))
    }

    /// Records the current mount point, unless one is already recorded.
    pub fn record_if_missing(&self) {
        if let (Ok(None), Ok(current)) = (self.read(), self.current_mount_point()) {
            self.write(current, None);
        }
    }

    fn check(&self, supervisor: Option<u64>) -> io::Result<Option<String>> {
        let Some(stored) = self.read()? else {
            if supervisor.is_some() {
                self.record_if_missing();
            }
            return Ok(None);
        };
        let current = self.current_mount_point()?;
        let was_refused = supervisor.is_some() && supervisor == stored.refused_supervisor;
        let cause = match current.starts_with(&stored.mount_point) {
            false => Some("is not mounted"),
            true => was_refused.then_some("was not mounted when the supervisor started"),
        };
        match (supervisor, cause) {
            (Some(_), Some(_)) => self.write(stored.mount_point.clone(), supervisor),
            (Some(_), None) if current != stored.mount_point => self.write(current, None),
            _ => {}
        }
        Ok(cause.map(|cause| format!("the data volume {} {cause}", stored.mount_point.display())))
    }

    fn current_mount_point(&self) -> io::Result<PathBuf> {
        // The directory may be missing, or inaccessible to the agent's user. Symbolic links are resolved as far as possible.
        let resolve = |ancestor: &Path| Some(fs::canonicalize(ancestor).ok()?.join(self.data_dir.strip_prefix(ancestor).ok()?));
        let path = self.data_dir.ancestors().find_map(resolve).unwrap_or_else(|| self.data_dir.clone());
        Ok(mounts::mount_point(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?), &path))
    }

    /// Ignores a record for a different `data_dir`, because a changed configuration means that the data were moved deliberately.
    fn read(&self) -> io::Result<Option<MountRecord>> {
        match fs::read(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_slice::<MountRecord>(&text?)?).filter(|stored| stored.data_dir == self.data_dir)),
        }
    }

    fn write(&self, mount_point: PathBuf, refused_supervisor: Option<u64>) {
        let stored = MountRecord { data_dir: self.data_dir.clone(), mount_point, refused_supervisor };
        if let Err(error) = serde_json::to_vec(&stored).map_err(io::Error::from).and_then(|text| write_private(&self.file, text))
        {
            tracing::warn!(%error, file = %self.file.display(), "Cannot record the mount point of the data volume");
        }
    }
}
