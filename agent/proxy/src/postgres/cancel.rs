//! Forwards cancel requests. A client keeps the key of its first backend, and the proxy maps it to the current backend.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::startup;
use crate::attachment::CONNECT_TIMEOUT;
use crate::error::{Error, Result};
use crate::peer::{Peer, Side};
use crate::route::Target;
use crate::shared::{Shared, lock};

const CANCEL_REQUEST: [u8; 4] = 80_877_102_u32.to_be_bytes();
/// How long a cancel request waits after the proxy releases a query that it held during a switchover. The query must reach the
/// backend first, because an idle backend ignores a cancel request.
const CANCEL_DELAY: Duration = Duration::from_millis(50);

pub(super) type Keys = Mutex<HashMap<Vec<u8>, watch::Receiver<Backend>>>;

pub(super) struct Backend {
    pub(super) target: Arc<Target>,
    /// The PID and the secret.
    pub(super) key: Vec<u8>,
    /// The client's query is held in the proxy, and the backend may be running one of the proxy's queries.
    pub(super) held: bool,
}

/// Maps a client's cancel key to its current backend. Dropping the registration removes the mapping.
pub(super) struct Registration {
    shared: Arc<Shared>,
    client_key: Vec<u8>,
    pub(super) backend: watch::Sender<Backend>,
}

impl Registration {
    pub(super) fn new(shared: &Arc<Shared>, first: Backend) -> Self {
        let (client_key, backend) = (first.key.clone(), watch::Sender::new(first));
        lock(&shared.postgres.cancel_keys).insert(client_key.clone(), backend.subscribe());
        Self { shared: Arc::clone(shared), client_key, backend }
    }

    pub(super) fn backend_pid(&self) -> u32 {
        self.backend.borrow().key.first_chunk().map_or(0, |pid| u32::from_be_bytes(*pid))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.shared.postgres.cancel_keys).remove(&self.client_key);
    }
}

pub(super) fn requested_key(packet: &[u8]) -> Option<&[u8]> {
    packet.strip_prefix(&CANCEL_REQUEST)
}

/// Forwards a cancel request to the session's current backend. The protocol has no reply, so this waits until the server closes
/// the connection.
pub(super) async fn forward(shared: &Shared, client_key: &[u8], use_tls: bool) {
    if let Some((target, key)) = resolve(shared, client_key).await
        && !matches!(timeout(CONNECT_TIMEOUT, send(&target, &key, use_tls)).await, Ok(Ok(())))
    {
        tracing::warn!(address = target.address, "Cannot forward a cancel request");
    }
}

async fn resolve(shared: &Shared, client_key: &[u8]) -> Option<(Arc<Target>, Vec<u8>)> {
    let known = lock(&shared.postgres.cancel_keys).get(client_key).cloned();
    // Forward an unknown key unchanged: it may be valid for another proxy's session that is still on its first backend.
    let Some(mut backend) = known else { return Some((shared.route().target?, client_key.to_vec())) };
    if backend.borrow().held {
        backend.wait_for(|backend| !backend.held).await.ok()?;
        sleep(CANCEL_DELAY).await;
    }
    let backend = backend.borrow();
    Some((Arc::clone(&backend.target), backend.key.clone()))
}

async fn send(target: &Target, key: &[u8], use_tls: bool) -> Result<()> {
    let mut server = Peer::new(Side::Server, TcpStream::connect(&target.address).await.map_err(Error::ServerGone)?);
    startup::send(&mut server, target, &[&CANCEL_REQUEST, key].concat(), use_tls).await?;
    server.closed().await;
    Ok(())
}
