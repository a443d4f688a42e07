//! Options of the sockets between agents.

use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::sockopt;

/// Disables Nagle's algorithm, and closes the connection if the peer acknowledges nothing for `dead_after`.
pub(super) fn configure(socket: &impl AsFd, dead_after: Duration) -> std::io::Result<()> {
    let probe = Duration::from_secs(1);
    sockopt::set_tcp_nodelay(socket, true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, probe)?;
    sockopt::set_tcp_keepintvl(socket, probe)?;
    sockopt::set_tcp_keepcnt(socket, 3)?;
    set_user_timeout(socket, dead_after)
}

/// Sets how long sent data may stay unacknowledged, or the peer's TCP window closed, before the connection fails.
pub(super) fn set_user_timeout(socket: &impl AsFd, dead_after: Duration) -> std::io::Result<()> {
    let ms = u32::try_from(dead_after.as_millis()).unwrap_or(u32::MAX);
    Ok(sockopt::set_tcp_user_timeout(socket, ms)?)
}
