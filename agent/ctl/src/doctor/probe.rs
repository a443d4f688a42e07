//! A TCP port probe that the listening program does not see.
//!
//! MySQL and MariaDB count a connection that ends before the login toward `max_connect_errors`, and then block the host. So the
//! probe holds back the last ACK of the TCP handshake and sends a reset instead. The server's `accept` never returns it.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Only Linux can hold back that ACK without privileges.
pub(super) const IS_SUPPORTED: bool = cfg!(target_os = "linux");

/// Succeeds if any address of `host:port` listens.
pub(super) async fn connect(address: &str, limit: Duration) -> io::Result<()> {
    let (address, (sender, result)) = (address.to_owned(), oneshot::channel());
    // The kernel holds the ACK for 200 ms only, so the reset must not wait for other tasks.
    std::thread::Builder::new().spawn(move || sender.send(connect_any(&address, limit)))?;
    timeout(limit, result).await.map_err(|_| io::ErrorKind::TimedOut)?.map_err(io::Error::other)?
}

fn connect_any(address: &str, limit: Duration) -> io::Result<()> {
    let addresses = address.to_socket_addrs()?;
    let each = limit / u32::try_from(addresses.len()).unwrap_or(1).max(1);
    let mut result = Err(io::ErrorKind::NotFound.into());
    for address in addresses {
        result = result.or_else(|_| half_open(address, each));
    }
    result
}

fn half_open(address: SocketAddr, limit: Duration) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    socket.connect_timeout(&address.into(), limit)
}
