//! A replication tunnel in which the agent verifies the primary for the replica. MariaDB requires the address to be in the
//! certificate, and has only the IP address while DNS is down. Also, no server can verify a certificate that comes without its
//! CA.
//!
//! ```text
//!   receiver ── verifies the agent by the member's own CA ──► 127.0.0.1 [ Carrier ] ── verifies the primary by what its agent tells ──►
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

/// A receiver has one session, and another when it connects anew; who copies has one a thread, and at most 16 threads.
const SESSIONS: usize = 64;
/// After a failed accept (no open files left).
const PAUSE: Duration = Duration::from_millis(100);

/// A member's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) kind: EngineKind,
    pub(super) member: MemberId,
    pub(super) host: String,
    pub(super) port: u16,
}

/// A port on 127.0.0.1 that leads to one server, for as long as this lives.
pub(super) struct Carrier {
    to: Destination,
    port: u16,
    task: AbortHandle,
}

// === impl Carrier ===

impl Carrier {
    pub(super) fn open(wire: &Arc<ReplicationTls>, to: Destination, traffic: &Handle) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0))?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        tracing::warn!(
            server = %to.member,
            "this member's server cannot verify the other one's certificate by itself: replication goes through the agents"
        );
        let task = traffic.spawn(carry(listener, Arc::downgrade(wire), to.clone())).abort_handle();
        Ok(Self { to, port, task })
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Whether it leads there.
    pub(super) fn goes(&self, to: &Destination) -> bool {
        self.to == *to
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Until it is aborted, with all sessions.
async fn carry(listener: std::net::TcpListener, wire: Weak<ReplicationTls>, to: Destination) {
    let Ok(listener) = TcpListener::from_std(listener) else { return };
    let mut sessions = JoinSet::new();
    loop {
        while sessions.len() >= SESSIONS {
            sessions.join_next().await;
        }
        match listener.accept().await {
            Ok((mut local, _)) => {
                // By what the primary is verified at this moment.
                let way = wire.upgrade().and_then(|wire| wire.way(to.kind, to.member, &to.host, to.port));
                let Some(way) = way else { continue };
                sessions.spawn(async move {
                    if let Err(error) = way.carry(&mut local).await {
                        tracing::debug!(%error, "the replication tunnel to the primary has closed");
                    }
                });
            }
            Err(_) => sleep(PAUSE).await,
        }
        while sessions.try_join_next().is_some() {}
    }
}
