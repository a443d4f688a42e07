//! Errors of backups and restores.

use std::io;
use std::path::{Path, PathBuf};

/// A backup or a restore could not go on. Each message names the thing and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Settings, or what was asked for, cannot work.
    #[error("{0}")]
    Invalid(String),
    /// The store refuses, and would again.
    #[error("{store}: {why}")]
    Refused {
        /// Its URL.
        store: String,
        /// What it refuses, and the remedy.
        why: String,
    },
    /// A name is in use, with other contents: nothing is overwritten.
    #[error("{store}: {name} already exists with other contents: give each cluster its own path, and stop the other writer")]
    Taken {
        /// Its URL.
        store: String,
        /// The name in the store.
        name: String,
    },
    /// There may be room again.
    #[error("{store}: the repository is full: add space, or shorten the retention (backup.keep)")]
    Full {
        /// Its URL.
        store: String,
    },
    /// The store is away or slow: it may come back.
    #[error("{store}: {why}")]
    Away {
        /// Its URL.
        store: String,
        /// What happened.
        why: String,
    },
    /// Something that must be in the store is not.
    #[error("{store} lacks {name}: it was deleted, or never finished; take another backup")]
    Missing {
        /// The store's URL.
        store: String,
        /// Its name in the store.
        name: String,
    },
    /// Something in the store cannot be read.
    #[error("{name} in the repository cannot be read: {why}")]
    Damaged {
        /// Its name in the store.
        name: String,
        /// Why.
        why: String,
    },
    /// Another copy of the cluster has written to this backup history.
    #[error("the backup history has forked: {}", .0.why)]
    Forked(Box<crate::fork::Fork>),
    /// A local file or directory.
    #[error("{what} {}: {source}", .path.display())]
    Local {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
}

// === impl Error ===

impl Error {
    /// Whether the same may work later without anybody's help.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Away { .. } | Self::Full { .. })
    }

    pub(crate) fn local(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Local { what, path: path.to_owned(), source }
    }

    pub(crate) fn damaged(name: &str, why: impl ToString) -> Self {
        Self::Damaged { name: name.to_owned(), why: why.to_string() }
    }
}
