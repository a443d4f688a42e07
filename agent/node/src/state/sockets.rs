//! Unix sockets in the exchange directory, and messages of one JSON line on them.
//!
//! The other side can write to that directory, so a socket is reached through a handle and never through a link. That also lifts
//! the limit on the length of its path.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use regent_core::verify::VerifyRequest;
use regent_sys::fs::{self, Permissions};
use rustix::fs::{FileType, Mode, OFlags};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// The archiver listens here for a [`regent_core::task::Task`].
pub const TASKS: &str = "tasks.sock";
/// The agent listens here for a [`DrillRequest`], and replies with a [`regent_core::verify::Reply`].
pub const DRILLS: &str = "drills.sock";
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// What a restore drill asks of the primary.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DrillRequest {
    Verify(Box<VerifyRequest>),
    /// Archive what has been written, ahead of schedule.
    Upload,
}

/// Replaces any earlier socket of this name. The directory's group may connect.
pub fn listen(exchange: &Path, name: &str) -> io::Result<UnixListener> {
    let directory = fs::open(exchange)?.into();
    let path = proc_path(&directory).join(name);
    fs::if_exists(fs::remove_file(exchange.join(name)))?;
    let listener = UnixListener::bind(&path)?;
    #[expect(clippy::disallowed_methods, reason = "the path is that of a handle")]
    std::fs::set_permissions(proc_path(&open_socket(&path)?), Permissions::from_mode(0o660))?;
    Ok(listener)
}

/// Connects, and sends `request`.
pub async fn call(exchange: &Path, name: &str, request: &impl Serialize) -> io::Result<UnixStream> {
    let socket = open_socket(&exchange.join(name))?;
    let mut stream = UnixStream::connect(proc_path(&socket)).await?;
    send(&mut stream, request).await.map(|()| stream)
}

pub async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&[serde_json::to_vec(message)?, vec![b'\n']].concat()).await
}

/// Anything that follows the message may be lost.
pub async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MAX_MESSAGE_BYTES)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

fn open_socket(path: &Path) -> io::Result<OwnedFd> {
    #[expect(clippy::disallowed_methods, reason = "it follows no link, and opens nothing for reading")]
    let handle = rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    let status = rustix::fs::fstat(&handle)?;
    let is_socket = FileType::from_raw_mode(status.st_mode) == FileType::Socket && status.st_nlink == 1;
    is_socket.then_some(handle).ok_or_else(|| io::Error::other("it is not a socket"))
}

fn proc_path(handle: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_works_below_a_long_path_but_not_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let exchange = dir.path().join("x".repeat(200));
        fs::create_dir(&exchange).unwrap();
        let listener = listen(&exchange, TASKS).unwrap();
        let _caller = call(&exchange, TASKS, &"one\nline").await.unwrap();
        assert_eq!(receive::<String>(&mut listener.accept().await.unwrap().0).await.unwrap(), "one\nline");
        fs::symlink(TASKS, exchange.join(DRILLS)).unwrap();
        assert!(call(&exchange, DRILLS, &"").await.is_err());
    }
}
