//! Errors of backups and restores.

use std::io;
use std::path::{Path, PathBuf};

/// Each message names what failed and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration or the request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The repository rejected the request. A retry will not help.
    #[error("{store}: {why}")]
    Refused {
        /// The repository URL.
        store: String,
        /// The cause and the remedy.
        why: String,
    },
    /// The object exists with other contents. Nothing is overwritten.
    #[error("{store}: {name} already exists with other contents: give each cluster its own path, and stop the other writer")]
    Taken {
        /// The repository URL.
        store: String,
        name: String,
    },
    /// The repository is full, possibly only for now.
    #[error("{store}: the repository is full: add space, or shorten the retention (backup.keep)")]
    Full {
        /// The repository URL.
        store: String,
    },
    /// The repository is unreachable or slow, possibly only for now.
    #[error("{store}: {why}")]
    Away {
        /// The repository URL.
        store: String,
        why: String,
    },
    /// A required object does not exist.
    #[error("{store} lacks {name}: it was deleted, or never finished; take another backup")]
    Missing {
        /// The repository URL.
        store: String,
        name: String,
    },
    /// An object cannot be read.
    #[error("{name} in the repository cannot be read: {why}")]
    Damaged { name: String, why: String },
    /// Another copy of the cluster has written to this backup history.
    #[error("the backup history has forked: {}", .0.reason)]
    Forked(Box<crate::fork::Fork>),
    /// An operation on a local file or directory failed.
    #[error("cannot {what} {}: {source}", .path.display())]
    Local {
        /// The failed action.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl Error {
    /// Whether a retry may succeed without an operator's help.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Away { .. } | Self::Full { .. })
    }

    pub(crate) fn local(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Local { what: action, path: path.to_owned(), source }
    }

    pub(crate) fn damaged(name: &str, reason: impl ToString) -> Self {
        Self::Damaged { name: name.to_owned(), why: reason.to_string() }
    }
}
