//! Socket options for low latency, dead peer detection and connection resets.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;

/// The idle time before the first keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// The connection is closed after this many unanswered probes.
const KEEPALIVE_COUNT: u32 = 3;
/// A peer that acknowledges nothing for this long is dead. It also overrides the keepalive count.
///
/// Sessions must survive 30 s without a network. Retransmissions back off, so the first one after that can come at 51 s or later.
const USER_TIMEOUT_MS: u32 = 60_000;

/// Configures `stream` for forwarding. Forwarding still works if the kernel refuses an option.
pub fn prepare(stream: &TcpStream) {
    let result: io::Result<()> = (|| {
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(stream, true)?;
        sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
        sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(stream, KEEPALIVE_COUNT)?;
        sockopt::set_tcp_user_timeout(stream, USER_TIMEOUT_MS)?;
        Ok(())
    })();
    if let Err(error) = result {
        tracing::debug!(%error, "socket options not set");
    }
}

/// Suspends or restores the `TCP_USER_TIMEOUT` that [`prepare`] sets. See [`crate::user_timeout`].
pub(crate) fn suspend_user_timeout(stream: impl AsFd, suspend: bool) {
    if let Err(error) = sockopt::set_tcp_user_timeout(stream, if suspend { 0 } else { USER_TIMEOUT_MS }) {
        tracing::debug!(%error, "cannot change TCP_USER_TIMEOUT");
    }
}

/// Sets `TCP_QUICKACK`, which avoids the 40 ms delayed ACK. Some drivers (sqlx) leave Nagle's algorithm on and send two packets
/// in a row at the start of MySQL's TLS login, so the second waits for the ACK of the first. The kernel clears the option when it
/// sends the next packet.
pub fn acknowledge_at_once(stream: impl AsFd) {
    if let Err(error) = sockopt::set_tcp_quickack(stream, true) {
        tracing::debug!(%error, "the client's first packets are acknowledged late");
    }
}

/// Closes `stream` with a TCP reset, so that the peer does not mistake it for a clean close.
pub fn reset(stream: TcpStream) {
    mark_reset(&stream);
    drop(stream);
}

/// Makes the later close of `stream` a reset.
pub fn mark_reset(stream: &TcpStream) {
    if let Err(error) = sockopt::set_socket_linger(stream, Some(Duration::ZERO)) {
        tracing::debug!(%error, "linger not set: the peer sees an orderly close");
    }
}

/// Undoes [`mark_reset`], so that unsent data is still delivered after the close.
pub fn mark_orderly(stream: impl AsFd) {
    if let Err(error) = sockopt::set_socket_linger(stream, None) {
        tracing::debug!(%error, "linger not cleared: the peer may see a reset");
    }
}
