//! The supervisor's command-line options.

use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The options of `regent supervise`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The unix socket that the agent connects to.
    pub socket: PathBuf,
    /// The server's data directory. Its parent must be on the same volume and belong to this member alone: copies are made
    /// beside it.
    pub data_dir: PathBuf,
    /// Where sockets, FIFOs and short-lived secrets live; best on a tmpfs.
    pub run_dir: PathBuf,
    /// The user of the server and the tools: a name, or `uid[:gid]`. `None`: the supervisor's user.
    pub user: Option<String>,
    /// The agent's user, if it differs from the supervisor's: a name, or `uid[:gid]`. Without root, the two must share a group.
    #[serde(default)]
    pub agent: Option<String>,
    /// The root directory of the server and the tools. Needs root privileges.
    pub root: Option<PathBuf>,
    /// The server's program and its first arguments; [`crate::protocol::Start`] appends to them.
    pub command: Vec<String>,
    pub namespace: Namespace,
}

/// Whether the server gets a PID namespace of its own, in which nothing can outlive the supervisor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Namespace {
    /// If the operating system permits it.
    #[default]
    Auto,
    Never,
}

impl Options {
    /// Validates the options without any I/O.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let paths = [("socket", &self.socket), ("data directory", &self.data_dir), ("run directory", &self.run_dir)];
        for (label, path) in paths.into_iter().chain(self.root.as_ref().map(|root| ("root", root))) {
            if !is_plain_absolute(path) {
                return Err(Error::Options(format!("the {label} must be an absolute path without '..': {}", path.display())));
            }
            if path.to_str().is_none() {
                return Err(Error::Options(format!("the {label} must be valid UTF-8: {}", path.display())));
            }
        }
        if self.data_dir.file_name().is_none() || self.data_dir.parent() == Some(Path::new("/")) {
            return Err(Error::Options("the data directory must be at least two levels below /".to_owned()));
        }
        if self.command.first().is_none_or(String::is_empty) {
            return Err(Error::Options("specify which server to supervise: regent supervise … -- mysqld …".to_owned()));
        }
        Ok(())
    }

    /// The directory that holds the data directory and its copies.
    pub(crate) fn data_parent(&self) -> &Path {
        self.data_dir.parent().expect("check() has seen that the data directory has a parent")
    }

    /// `<data directory><suffix>`, beside the data directory.
    pub(crate) fn sibling(&self, suffix: &str) -> PathBuf {
        let mut name = self.data_dir.as_os_str().to_owned();
        name.push(suffix);
        PathBuf::from(name)
    }

    /// Translates a path under the server's root directory into one for this process.
    pub(crate) fn host_path(&self, path: &Path) -> PathBuf {
        match &self.root {
            Some(root) => root.join(path.strip_prefix("/").unwrap_or(path)),
            None => path.to_path_buf(),
        }
    }

    /// Whether the path is lexically inside the run directory.
    pub(crate) fn in_run_dir(&self, path: &Path) -> bool {
        is_plain_absolute(path) && path != self.run_dir && path.starts_with(&self.run_dir)
    }
}

/// Absolute and without `.`, `..`.
fn is_plain_absolute(path: &Path) -> bool {
    path.is_absolute() && path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)))
}

/// Relative and without `.`, `..`.
pub(crate) fn is_plain_relative(path: &Path) -> bool {
    path.components().next().is_some() && path.components().all(|part| matches!(part, Component::Normal(_)))
}
