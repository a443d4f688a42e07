//! Supervisor errors.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::protocol::{Refusal, RefusalKind};

/// A failure, with a message that an operator can act on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An option is wrong.
    #[error("{0}")]
    Options(String),
    /// A system call on a path failed.
    #[error("cannot {doing} {}: {source}", path.display())]
    Path {
        /// The attempted operation, as a bare verb.
        doing: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A system call failed.
    #[error("cannot {doing}: {source}")]
    System {
        /// The attempted operation.
        doing: &'static str,
        source: io::Error,
    },
    /// The request is not allowed now. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The data belong to another cluster or engine. Nothing was changed.
    #[error("{0}")]
    Foreign(String),
    /// A binary is missing. Nothing was changed.
    #[error("{0}")]
    Missing(String),
}

impl Error {
    /// For `map_err` on system calls that take a path.
    pub(crate) fn path<E: Into<io::Error>>(doing: &'static str, path: &Path) -> impl FnOnce(E) -> Self {
        move |source| Self::Path { doing, path: path.to_path_buf(), source: source.into() }
    }

    /// Converts the error into a reply for the agent.
    pub(crate) fn to_refusal(&self) -> Refusal {
        let kind = match self {
            Self::Foreign(_) => RefusalKind::Foreign,
            Self::Missing(_) => RefusalKind::Missing,
            Self::Path { source, .. } | Self::System { source, .. } => kind_of(source),
            Self::Options(_) | Self::Refused(_) => RefusalKind::Other,
        };
        Refusal { kind, words: self.to_string() }
    }

    /// For `map_err` on system calls that involve no path.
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
    fn full_and_failed_disks_are_distinguished_from_other_errors() {
        let failed = |errno: Errno| Error::path::<io::Error>("write", Path::new("/data"))(errno.into()).to_refusal().kind;
        assert_eq!([Errno::NOSPC, Errno::DQUOT].map(failed), [RefusalKind::DiskFull; 2]);
        assert_eq!([Errno::IO, Errno::ROFS].map(failed), [RefusalKind::DiskFailed; 2]);
        assert_eq!([Errno::ACCESS, Errno::NOENT].map(failed), [RefusalKind::Other; 2]);
    }
}
