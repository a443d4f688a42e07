//! The accept loop of one port.
//!
//! The loop has no timer. If the process runs out of file descriptors, it retries after 50 ms, while clients wait in the backlog.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use regent_connlimit::Limiter;
use regent_net::socket::reset;
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::task::TaskTracker;

use crate::connection::Port;
use crate::metrics::Refusal;
use crate::worker_pool::WorkerPool;

/// Connections that the kernel may hold before they are accepted.
const BACKLOG: u32 = 1024;
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Listens with `SO_REUSEADDR`, so that the address can be bound immediately after a restart. A virtual address need not
/// be on this host yet.
pub(crate) fn listen(address: SocketAddr, is_virtual: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    // Linux applies this option to IPv6 sockets too.
    if is_virtual {
        socket2::SockRef::from(&socket).set_freebind_v4(true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Accepts until the router stops. Each connection takes a slot from `connections`, starts as a task and then moves to a worker.
pub(crate) async fn accept(
    listener: TcpListener,
    port: Arc<Port>,
    connections: Arc<Limiter>,
    tasks: TaskTracker,
    workers: Arc<WorkerPool>,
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
        port.metrics.accepted.inc();
        if !port.allow_list.admits(from) {
            port.metrics.count_refused(Refusal::NotAllowed);
            reset(client);
            continue;
        }
        let Some(slot) = connections.acquire(from) else {
            port.metrics.count_refused(Refusal::TooMany);
            reset(client);
            continue;
        };
        tasks.spawn(Arc::clone(&port).serve(client, from, slot, Arc::clone(&workers)));
    }
}
