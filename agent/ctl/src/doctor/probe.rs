//! Runs a port probe ([`regent_sys::port`]) with a deadline.

use std::io;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

/// Only Linux can hide the probe from the server without privileges.
pub(super) const IS_SUPPORTED: bool = cfg!(target_os = "linux");

/// Succeeds if any address of `host:port` listens.
pub(super) async fn connect(address: &str, max_wait: Duration) -> io::Result<()> {
    let (address, (sender, result)) = (address.to_owned(), oneshot::channel());
    // The kernel holds the ACK for 200 ms only, so the reset must not wait for other tasks.
    std::thread::Builder::new().spawn(move || sender.send(regent_sys::port::probe(&address, max_wait)))?;
    timeout(max_wait, result).await.map_err(|_| io::ErrorKind::TimedOut)?.map_err(io::Error::other)?
}
