//! Looks for running members of a cluster that is said to be lost. Its silent archive proves little: the archiver may be down.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::join_all;
use regent_certs::PeerName;
use regent_core::Reason;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::protocol;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The addresses come from the repository, so their number is not trusted.
const MAX_PEERS: usize = 64;

pub(super) async fn require_none(cluster: &str, peers: &BTreeSet<String>) -> anyhow::Result<()> {
    let probe = async |address| {
        let found = timeout(PROBE_TIMEOUT, cluster_at(address)).await.ok()??;
        (found == cluster).then_some(address)
    };
    let running: Vec<&str> =
        join_all(peers.iter().take(MAX_PEERS).map(|peer| probe(peer.as_str()))).await.into_iter().flatten().collect();
    let message = format!(
        "{cluster} is still running at {}, and has data that its backups may lack: use `regentctl recover` there, or stop it for good",
        running.join(", ")
    );
    ensure!(running.is_empty(), Reason::AlreadyBootstrapped.tag(message));
    Ok(())
}

/// The cluster that an agent's certificate names. Any other program may have the address by now.
async fn cluster_at(address: &str) -> Option<String> {
    let (connector, name) = protocol::unverified_tls().ok()?;
    let stream = connector.connect(name, TcpStream::connect(address).await.ok()?).await.ok()?;
    Some(PeerName::of(stream.get_ref().1.peer_certificates()?.first()?)?.cluster)
}
