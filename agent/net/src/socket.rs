//! Options of sockets: small delays, dead peers noticed, a reset on demand.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;

/// Idle time after which the kernel asks whether the peer still lives.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
/// Time between two such questions.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// Unanswered questions that end the connection.
const KEEPALIVE_COUNT: u32 = 3;
/// A peer that acknowledges nothing for this long is dead, ms. It also replaces the keepalive count.
///
/// Sessions must survive 30 s without a network. Retransmissions back off, so the first one after that can come at 51 s or later.
const USER_TIMEOUT_MS: u32 = 60_000;

/// Sets `stream` up for forwarding. A kernel that refuses one of these options still forwards.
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

/// Lifts the limit of [`prepare`] for data that nobody acknowledges, or sets it again; see [`crate::user_timeout`].
pub(crate) fn be_patient(stream: impl AsFd, is_patient: bool) {
    if let Err(error) = sockopt::set_tcp_user_timeout(stream, if is_patient { 0 } else { USER_TIMEOUT_MS }) {
        tracing::debug!(%error, "cannot change TCP_USER_TIMEOUT");
    }
}

/// Lets the kernel acknowledge what comes next without its usual 40 ms of waiting for an answer to go with it. Some drivers
/// (sqlx) leave Nagle's algorithm on and send two packets in a row, as MySQL's login by TLS begins: the second one would wait
/// for the acknowledgement of the first. The kernel forgets this with the next packet that is sent.
pub fn acknowledge_at_once(stream: impl AsFd) {
    if let Err(error) = sockopt::set_tcp_quickack(stream, true) {
        tracing::debug!(%error, "the client's first packets are acknowledged late");
    }
}

/// Ends `stream` by a reset instead of an orderly close: its peer must not take the end for a clean one.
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

/// Takes that back: what `stream` has not sent when it is closed still goes out.
pub fn mark_orderly(stream: impl AsFd) {
    if let Err(error) = sockopt::set_socket_linger(stream, None) {
        tracing::debug!(%error, "linger not cleared: the peer may see a reset");
    }
}
