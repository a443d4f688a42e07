//! A TCP port probe that the listening program does not see.
//!
//! MySQL and MariaDB count a connection that ends before the login toward `max_connect_errors`, and then block the host. So the
//! probe holds back the last ACK of the TCP handshake and sends a reset instead. The server's `accept` never returns this
//! connection.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

/// Succeeds if any address of `host:port` listens. Blocks for the name lookup, and then for at most `timeout`.
pub fn probe(address: &str, timeout: Duration) -> io::Result<()> {
    let addresses = address.to_socket_addrs()?;
    let per_address = timeout / u32::try_from(addresses.len()).unwrap_or(1).max(1);
    let mut result = Err(io::ErrorKind::NotFound.into());
    for address in addresses {
        result = result.or_else(|_| half_open(address, per_address));
    }
    result
}

fn half_open(address: SocketAddr, timeout: Duration) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    socket.connect_timeout(&address.into(), timeout)
}
