//! The accept loop of one port.
//!
//! No period: it waits for connections. When the process has no file descriptors left, it pauses 50 ms and goes on; clients
//! wait in the backlog meanwhile.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use regent_connlimit::Limiter;
use regent_net::socket::reset;
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::task::TaskTracker;

use crate::connection::Port;
use crate::lanes::Lanes;
use crate::metrics::Refusal;

/// Connections that the kernel may hold before they are accepted.
const BACKLOG: u32 = 1024;
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Opens `address`, at once after a restart too.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Accepts until the router stops; each connection begins as one of `tasks`, goes on on one of `lanes`, and has one of the places `connections`.
pub(crate) async fn accept(
    listener: TcpListener,
    port: Arc<Port>,
    connections: Arc<Limiter>,
    tasks: TaskTracker,
    lanes: Arc<Lanes>,
) {
    loop {
        let accepted = tokio::select! {
            () = port.stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let (client, from) = match accepted {
            Ok((client, address)) => (client, address.ip()),
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        port.metrics.total.inc();
        if !port.allowed.admits(from) {
            port.metrics.refused(Refusal::NotAllowed);
            reset(client);
            continue;
        }
        let Some(place) = connections.enter(from) else {
            port.metrics.refused(Refusal::TooMany);
            reset(client);
            continue;
        };
        tasks.spawn(Arc::clone(&port).take(client, from, place, Arc::clone(&lanes)));
    }
}
