//! A replication tunnel in which the agent verifies the primary for the replica. It is needed in two cases. First, while DNS is
//! down the replica connects by IP address, and MariaDB rejects a certificate that lacks that address. Second, no database server
//! can verify a certificate that comes without its CA.
//!
//! ```text
//!   receiver ── verified by the member's own CA ──► 127.0.0.1 [ Forwarder ] ── verified by its published identity ──► primary
//! ```

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use regent_core::{EngineKind, MemberId};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use super::ReplicationTls;

/// The limit on concurrent sessions. A receiver uses one session, and a second while it reconnects. A clone uses one per thread,
/// with at most 16 threads.
const MAX_SESSIONS: usize = 64;
/// The pause after a failed `accept`, which happens when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A member's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) kind: EngineKind,
    pub(super) member: MemberId,
    pub(super) host: String,
    pub(super) port: u16,
}

/// Forwards a port on 127.0.0.1 to one server until it is dropped.
pub(super) struct Forwarder {
    destination: Destination,
    port: u16,
    task: AbortHandle,
}

impl Forwarder {
    pub(super) fn open(tls: &Arc<ReplicationTls>, destination: Destination, runtime: &Handle) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0))?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        tracing::warn!(
            server = %destination.member,
            "this member's server cannot verify the other one's certificate by itself: replication goes through the agents"
        );
        let task = runtime.spawn(accept_loop(listener, Arc::downgrade(tls), destination.clone())).abort_handle();
        Ok(Self { destination, port, task })
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn forwards_to(&self, destination: &Destination) -> bool {
        self.destination == *destination
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs until it is aborted, which also ends all sessions.
async fn accept_loop(listener: std::net::TcpListener, tls: Weak<ReplicationTls>, destination: Destination) {
    let Ok(listener) = TcpListener::from_std(listener) else { return };
    let mut sessions = JoinSet::new();
    loop {
        while sessions.len() >= MAX_SESSIONS {
            sessions.join_next().await;
        }
        match listener.accept().await {
            Ok((mut local, _)) => {
                // Each session uses the primary's current TLS identity.
                let tunnel = tls
                    .upgrade()
                    .and_then(|tls| tls.tunnel(destination.kind, destination.member, &destination.host, destination.port));
                let Some(tunnel) = tunnel else { continue };
                sessions.spawn(async move {
                    if let Err(error) = tunnel.forward(&mut local).await {
                        tracing::debug!(%error, "the replication tunnel to the primary has closed");
                    }
                });
            }
            Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
        }
        while sessions.try_join_next().is_some() {}
    }
}
