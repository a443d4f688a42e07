//! Locates the database server binaries.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use regent_core::EngineKind;

use super::command::run_verbose;

/// The location of the server binaries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Binaries {
    /// A root file system: servers run in it by chroot, as `regent-db`. Needs root.
    Rootfs(PathBuf),
    /// A directory that has the binaries, directly or in `bin`.
    Directory(PathBuf),
    /// `PATH`, and the directories in which distributions install servers.
    Path,
}

/// A server binary and how to run it.
#[derive(Clone, Debug)]
pub(crate) struct ServerBinary {
    /// Absolute path, inside the root file system if there is one.
    pub(crate) server: PathBuf,
    /// The root file system.
    pub(crate) root: Option<PathBuf>,
    /// The user to run as.
    pub(crate) user: Option<String>,
}

impl Binaries {
    /// Chooses the default binaries: the root file system in `REGENT_ROOTFS`, if that is set. Otherwise it builds a root file
    /// system when run as root, and uses the servers on `PATH` for other users.
    pub fn for_this_machine(engine: EngineKind) -> Result<Self> {
        if let Some(root) = std::env::var_os("REGENT_ROOTFS") {
            return Ok(Self::Rootfs(root.into()));
        }
        if rustix::process::getuid().is_root() {
            return Self::build(engine);
        }
        Self::Path.find_server(engine).map(|_| Self::Path)
    }

    /// The root file system of a version that `chaos/rootfs/versions.txt` lists.
    pub fn of_version(engine: EngineKind, version: &str) -> Result<Self> {
        let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("rootfs/versions.sh"));
        command.arg(engine.as_str()).env("REGENT_VERSIONS", format!("{engine}={version}"));
        let output = run_verbose(command).with_context(|| format!("build the root file system of {engine} {version}"))?;
        Ok(Self::Rootfs(output.trim().into()))
    }

    /// Builds the root file system of an engine, or finds the one that was built before.
    fn build(engine: EngineKind) -> Result<Self> {
        let script = match std::env::var_os("REGENT_ROOTFS_SCRIPT") {
            Some(script) => PathBuf::from(script),
            None if std::env::var_os("REGENT_VERSIONS").is_some() => {
                Path::new(env!("CARGO_MANIFEST_DIR")).join("rootfs/versions.sh")
            }
            None => Path::new(env!("CARGO_MANIFEST_DIR")).join("rootfs/build.sh"),
        };
        let mut command = Command::new(&script);
        command.arg(engine.as_str());
        let output = run_verbose(command)
            .with_context(|| format!("build the root file system of {engine}; or give the servers by --bin-dir"))?;
        Ok(Self::Rootfs(output.trim().into()))
    }

    pub(crate) fn find_server(&self, engine: EngineKind) -> Result<ServerBinary> {
        let names: &[&str] = match engine {
            EngineKind::Mysql => &["mysqld"],
            EngineKind::Mariadb => &["mariadbd", "mysqld"],
            EngineKind::Postgres => &["postgres"],
        };
        let root = if let Self::Rootfs(root) = self { Some(root.clone()) } else { None };
        let prefix = root.clone().unwrap_or_else(|| "/".into());
        let found = self
            .search_dirs(&prefix)
            .into_iter()
            .find_map(|dir| names.iter().map(|name| dir.join(name)).find(|path| path.is_file()));
        let Some(found) = found else {
            bail!("no {} of {engine} in {self}: install it, give its directory by --bin-dir, or run as root", names[0]);
        };
        let server = match &root {
            Some(root) => Path::new("/").join(found.strip_prefix(root).context("look inside the root file system")?),
            None => found.canonicalize().with_context(|| format!("resolve {}", found.display()))?,
        };
        let user = match (&root, rustix::process::getuid().is_root()) {
            (Some(_), _) => Some("regent-db".to_owned()),
            // Use the UID of `nobody`, because the servers refuse to run as root.
            (None, true) => Some("65534".to_owned()),
            (None, false) => None,
        };
        Ok(ServerBinary { server, root, user })
    }

    fn search_dirs(&self, prefix: &Path) -> Vec<PathBuf> {
        if let Self::Directory(dir) = self {
            return ["", "bin", "sbin", "libexec"].iter().map(|subdir| dir.join(subdir)).collect();
        }
        let mut dirs: Vec<PathBuf> = Vec::new();
        if *self == Self::Path {
            dirs.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
        }
        dirs.extend(["usr/sbin", "usr/bin", "usr/libexec", "usr/local/bin"].iter().map(|subdir| prefix.join(subdir)));
        let mut versions: Vec<(u32, PathBuf)> = std::fs::read_dir(prefix.join("usr/lib/postgresql"))
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path().join("bin"))))
            .collect();
        versions.sort();
        dirs.extend(versions.into_iter().rev().map(|(_, dir)| dir));
        dirs
    }
}

impl std::fmt::Display for Binaries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rootfs(dir) | Self::Directory(dir) => dir.display().fmt(f),
            Self::Path => f.write_str("PATH"),
        }
    }
}
