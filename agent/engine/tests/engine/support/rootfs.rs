//! The root file systems in which servers run, and a directory in them for each test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use regent_core::EngineKind;

use super::files::{create_dir, with_suffix};

/// A directory for one test inside the root file system; removed at the end unless `REGENT_KEEP` is set.
pub(crate) struct TestDir {
    pub(super) rootfs: PathBuf,
    pub(super) chroot_dir: PathBuf,
    pub(super) kind: EngineKind,
    /// Whether the root file system is removed on drop too.
    owns_rootfs: bool,
}

impl TestDir {
    /// A fresh directory named after the test and this process.
    pub(crate) fn new(kind: EngineKind, test: &str) -> Arc<Self> {
        let rootfs = rootfs(kind);
        let chroot_dir = PathBuf::from(format!("/regent/{test}-{}", std::process::id()));
        let dir = Self { rootfs, chroot_dir, kind, owns_rootfs: false };
        let path = dir.real_path(&dir.chroot_dir);
        if path.exists() {
            fs::remove_dir_all(&path).expect("remove what an earlier run left");
        }
        create_dir(&path);
        Arc::new(dir)
    }

    /// Simulates another machine, with the same paths and binaries but its own files.
    pub(crate) fn another_machine(&self) -> Arc<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let rootfs = with_suffix(&self.rootfs, &format!(".{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed)));
        let _old = fs::remove_dir_all(&rootfs);
        fs::create_dir(&rootfs).expect("a second root file system");
        for entry in fs::read_dir(&self.rootfs).expect("list the first root file system").flatten() {
            let is_private = ["proc", "regent", "tmp"].iter().any(|name| entry.file_name() == *name);
            if is_private {
                fs::create_dir(rootfs.join(entry.file_name())).expect("an empty directory");
                continue;
            }
            // Hard links take no disk space.
            let linked = Command::new("cp").arg("-al").arg(entry.path()).arg(&rootfs).status().expect("run cp");
            assert!(linked.success(), "cp {}: {linked}", entry.path().display());
        }
        create_dir(&rootfs.join("tmp"));
        let dir = Self { rootfs, chroot_dir: self.chroot_dir.clone(), kind: self.kind, owns_rootfs: true };
        create_dir(&dir.real_path(&dir.chroot_dir));
        Arc::new(dir)
    }

    /// Creates a directory for the server's user, and returns its path in the chroot.
    pub(crate) fn subdir(&self, name: &str) -> PathBuf {
        let dir = self.chroot_dir.join(name);
        create_dir(&self.real_path(&dir));
        dir
    }

    /// Maps a path in the chroot to the path that the test sees.
    pub(crate) fn real_path(&self, path: &Path) -> PathBuf {
        self.rootfs.join(path.strip_prefix("/").expect("an absolute path"))
    }

    /// The path of a binary in the chroot.
    pub(crate) fn binary(&self, name: &str) -> PathBuf {
        let mut dirs = ["/usr/sbin", "/usr/bin", "/usr/local/bin"].map(PathBuf::from).to_vec();
        if let Ok(versions) = fs::read_dir(self.rootfs.join("usr/lib/postgresql")) {
            dirs.extend(versions.flatten().map(|v| Path::new("/usr/lib/postgresql").join(v.file_name()).join("bin")));
        }
        let found = dirs.into_iter().map(|dir| dir.join(name)).find(|path| {
            // A symlink may dangle outside the chroot, so it is enough that it exists.
            self.real_path(path).symlink_metadata().is_ok()
        });
        found.unwrap_or_else(|| panic!("the root file system {} has no {name}", self.rootfs.display()))
    }

    /// The highest major version in a directory of the root file system.
    pub(super) fn newest_version(&self, dir: &str) -> Option<u32> {
        let names = fs::read_dir(self.rootfs.join(dir)).ok()?.flatten();
        names.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).max()
    }

    /// Runs `binary` in the chroot as the server's user. The process dies with the thread that starts it.
    pub(super) fn command(&self, binary: &Path) -> Command {
        let mut command = Command::new("chroot");
        command.arg(&self.rootfs).args(["setpriv", "--reuid=999", "--regid=999", "--clear-groups", "--pdeathsig=KILL", "--"]);
        command.arg(binary).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("LC_ALL", "C.UTF-8").env("TZ", "UTC");
        command
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        if std::env::var_os("REGENT_KEEP").is_none() {
            let path = if self.owns_rootfs { self.rootfs.clone() } else { self.real_path(&self.chroot_dir) };
            let _ = fs::remove_dir_all(path);
        }
    }
}

/// Builds or finds the engine's root file system, in the version that `REGENT_VERSIONS` names. Panics if it is unavailable.
fn rootfs(kind: EngineKind) -> PathBuf {
    let default = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../chaos/rootfs/versions.sh");
    let script = std::env::var_os("REGENT_ROOTFS_SCRIPT").map_or_else(default, PathBuf::from);
    let output = Command::new(&script).arg(kind.as_str()).stderr(Stdio::inherit()).output().expect("run the script");
    assert!(output.status.success(), "{} {kind} failed: {}", script.display(), output.status);
    PathBuf::from(String::from_utf8_lossy(&output.stdout).trim())
}
