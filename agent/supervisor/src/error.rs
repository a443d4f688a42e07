//! Supervisor errors.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::protocol::{Refusal, RefusalKind};

/// A failure, in words that an operator can act on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An option is wrong.
    #[error("{0}")]
    Options(String),
    /// A system call on a path failed.
    #[error("{doing} {}: {source}", path.display())]
    Path {
        /// What was tried: a bare verb.
        doing: &'static str,
        /// On what.
        path: PathBuf,
        /// The system's answer.
        source: io::Error,
    },
    /// A system call failed.
    #[error("{doing}: {source}")]
    System {
        /// What was tried.
        doing: &'static str,
        /// The system's answer.
        source: io::Error,
    },
    /// It is not allowed now; nothing has changed.
    #[error("{0}")]
    Refused(String),
    /// The data are another cluster's or another engine's; nothing has changed.
    #[error("{0}")]
    Foreign(String),
    /// A program is missing; nothing has changed.
    #[error("{0}")]
    Missing(String),
}

// === impl Error ===

impl Error {
    /// For `map_err` on calls about a path.
    pub(crate) fn path<E: Into<io::Error>>(doing: &'static str, path: &Path) -> impl FnOnce(E) -> Self {
        move |source| Self::Path { doing, path: path.to_path_buf(), source: source.into() }
    }

    /// What the agent is told.
    pub(crate) fn refusal(&self) -> Refusal {
        let kind = match self {
            Self::Foreign(_) => RefusalKind::Foreign,
            Self::Missing(_) => RefusalKind::Missing,
            Self::Path { source, .. } | Self::System { source, .. } => kind_of(source),
            Self::Options(_) | Self::Refused(_) => RefusalKind::Other,
        };
        Refusal { kind, words: self.to_string() }
    }

    /// For `map_err` on other calls.
    pub(crate) fn system<E: Into<io::Error>>(doing: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Self::System { doing, source: source.into() }
    }
}

fn kind_of(error: &io::Error) -> RefusalKind {
    match Errno::from_io_error(error) {
        Some(Errno::NOSPC | Errno::DQUOT) => RefusalKind::DiskFull,
        Some(Errno::IO | Errno::ROFS) => RefusalKind::DiskFailed,
        _ => RefusalKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_volume_says_is_told_apart_from_other_failures() {
        let failed = |errno: Errno| Error::path::<io::Error>("write", Path::new("/data"))(errno.into()).refusal().kind;
        assert_eq!([Errno::NOSPC, Errno::DQUOT].map(failed), [RefusalKind::DiskFull; 2]);
        assert_eq!([Errno::IO, Errno::ROFS].map(failed), [RefusalKind::DiskFailed; 2]);
        assert_eq!([Errno::ACCESS, Errno::NOENT].map(failed), [RefusalKind::Other; 2]);
    }
}
