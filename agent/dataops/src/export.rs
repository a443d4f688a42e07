//! The destination of exported data: standard output, or a new file that appears only when it is complete.

use std::io::IsTerminal as _;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_core::Reason;
use regent_sys::fs::{self, File, Pinned};
use tempfile::NamedTempFile;

pub(crate) enum Export {
    Stdout(File),
    /// Only its owner can read the file. The directory stays open, because the temporary path leads through it.
    File {
        partial: NamedTempFile,
        path: PathBuf,
        _directory: Pinned,
    },
}

impl Export {
    /// `None` and `-` mean standard output. Whatever the process prints from then on goes to standard error.
    pub(crate) fn create(file: Option<&Path>) -> anyhow::Result<Self> {
        let Some(file) = file.filter(|file| *file != Path::new("-")) else {
            let refusal = "an export is not written to a terminal: name a file, or redirect the output";
            ensure!(!std::io::stdout().is_terminal(), Reason::InvalidRequest.tag(refusal));
            let output = std::io::stdout().as_fd().try_clone_to_owned()?;
            rustix::stdio::dup2_stdout(std::io::stderr())?;
            return Ok(Self::Stdout(output.into()));
        };
        ensure!(!file.exists(), Reason::InvalidRequest.tag(format!("{} already exists: choose another file", file.display())));
        let (path, context) = (std::path::absolute(file)?, || format!("cannot write {}", file.display()));
        let directory = fs::pin(path.parent().with_context(context)?).with_context(context)?;
        Ok(Self::File { partial: NamedTempFile::new_in(&directory).with_context(context)?, path, _directory: directory })
    }

    pub(crate) fn output(&self) -> std::io::Result<File> {
        match self {
            Self::Stdout(output) => output.try_clone(),
            Self::File { partial, .. } => partial.as_file().try_clone(),
        }
    }

    pub(crate) fn finish(self) -> anyhow::Result<()> {
        let Self::File { partial, path, _directory } = self else { return Ok(()) };
        let context = || format!("cannot write {}", path.display());
        partial.as_file().sync_all().with_context(context)?;
        let target = partial.path().with_file_name(path.file_name().with_context(context)?);
        partial.persist_noclobber(target).map(drop).map_err(|failed| failed.error).with_context(context)
    }
}
