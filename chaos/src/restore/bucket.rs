//! Controls the fake S3 server, `chaos/blackbox/bucket.py`.

use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context as _, Result};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BucketMode {
    Healthy,
    /// Every request fails with 503.
    Unavailable,
    Slow,
    /// Uploads are stored, but every second reply is lost.
    LostReplies,
    /// Uploads fail with 507, as if the storage were full.
    Full,
}

/// The S3 server. It stops on drop.
pub(super) struct Bucket {
    pub(super) options_file: PathBuf,
    server: Child,
    /// The server's standard input and output. Unlike a pipe, a socket has a read timeout.
    control: UnixStream,
}

impl BucketMode {
    pub(super) const ALL: [Self; 5] = [Self::Healthy, Self::Unavailable, Self::Slow, Self::LostReplies, Self::Full];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Healthy => "S3 healthy",
            Self::Unavailable => "S3 down",
            Self::Slow => "S3 slow",
            Self::LostReplies => "replies lost",
            Self::Full => "S3 full",
        }
    }
}

impl Bucket {
    pub(super) const URL: &str = "s3://bucket/regent";

    /// Returns once the server listens and has written its options file into `dir`.
    pub(super) fn start(dir: &Path) -> Result<Self> {
        let (control, remote) = UnixStream::pair()?;
        control.set_read_timeout(Some(COMMAND_TIMEOUT))?;
        let server = Command::new("python3")
            .args(["-I", concat!(env!("CARGO_MANIFEST_DIR"), "/blackbox/bucket.py")])
            .arg(dir)
            .stdin(OwnedFd::from(remote.try_clone()?))
            .stdout(OwnedFd::from(remote))
            .spawn()
            .context("start the S3 server with python3")?;
        let bucket = Self { options_file: dir.join("options"), server, control };
        bucket.set_mode(BucketMode::Healthy)?;
        Ok(bucket)
    }

    pub(super) fn set_mode(&self, mode: BucketMode) -> Result<()> {
        self.send(&format!("mode {mode:?}"))
    }

    /// Writes all objects to files, for debugging.
    pub(super) fn save(&self, dir: &Path) -> Result<()> {
        self.send(&format!("save {}", dir.display()))
    }

    fn send(&self, command: &str) -> Result<()> {
        let confirmed = writeln!(&self.control, "{command}").and_then(|()| (&self.control).read_exact(&mut [0; "ok\n".len()]));
        confirmed.with_context(|| format!("send `{command}` to the S3 server"))
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        let _exited = self.server.kill().and_then(|()| self.server.wait());
    }
}
