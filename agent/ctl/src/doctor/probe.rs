//! Runs a port probe ([`regent_sys::port`]) with a deadline.

use std::io;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

/// Only Linux lets an unprivileged process test a port without the server accepting a connection.
pub(super) const IS_SUPPORTED: bool = cfg!(target_os = "linux");

/// Succeeds if any address of `host:port` listens.
pub(super) async fn connect(address: &str, max_wait: Duration) -> io::Result<()> {
    let (address, (sender, result)) = (address.to_owned(), oneshot::channel());
    // The probe delays the last ACK of the TCP handshake and resets the connection, so that the server never accepts it. The
    // kernel sends that ACK after 200 ms. Use a separate thread, so that other tasks cannot delay the reset that long.
    std::thread::Builder::new().spawn(move || sender.send(regent_sys::port::probe(&address, max_wait)))?;
    timeout(max_wait, result).await.map_err(|_| io::ErrorKind::TimedOut)?.map_err(io::Error::other)?
}
