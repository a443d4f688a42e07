//! Imitates the Kubernetes Service of the primary, for runs without Kubernetes.
//!
//! Like kube-proxy, it translates addresses in the kernel and follows a promotion late. A proxy process would not do: it
//! acknowledges the client's packets itself, which hides a lost node from the client's TCP timeouts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Member, Nat, http_get};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before the Service follows a promotion: kube-proxy's default `minSyncPeriod`, as in a busy Kubernetes cluster.
pub(super) const SYNC_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Service {
    pub(super) address: SocketAddr,
    _watchers: JoinSet<()>,
}

impl Service {
    /// Starts forwarding connections to the primary. The Service's address is the witness's database port, which is free because
    /// a witness runs no database server.
    pub(super) fn start(cluster: &Cluster, witness: &Member) -> Result<Self> {
        let nat = Arc::new(Nat::create(cluster, witness, witness.ports.database)?);
        let mut watchers = JoinSet::new();
        // One task per member, so that an unreachable member delays no other.
        for member in cluster.database_members() {
            watchers.spawn(follow_promotions(member.clone(), Arc::clone(&nat)));
        }
        Ok(Self { address: nat.address(), _watchers: watchers })
    }
}

async fn follow_promotions(member: Member, nat: Arc<Nat>) {
    let [api, database] = [member.ports.api, member.ports.database].map(|port| SocketAddr::new(member.host, port));
    let mut was_primary = false;
    loop {
        let is_primary = matches!(timeout(CHECK_TIMEOUT, http_get(api, "/primary")).await, Ok(Ok((200, _))));
        if is_primary && !was_primary {
            sleep(SYNC_DELAY.saturating_sub(POLL_INTERVAL)).await;
            let nat = Arc::clone(&nat);
            if let Ok(Err(error)) = spawn_blocking(move || nat.forward_to(database)).await {
                tracing::error!("cannot move the Service to {}: {error:#}", member.name);
            }
        }
        was_primary = is_primary;
        sleep(POLL_INTERVAL).await;
    }
}
