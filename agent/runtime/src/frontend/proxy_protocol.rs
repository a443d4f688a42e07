//! Detects which MariaDB servers accept the PROXY protocol from the router. The user must set both `proxy_protocol_networks` and
//! `proxy_protocol`, because the former alone may be meant for a load balancer in front of the routers.
//!
//! The probe connects to the address that the router uses for clients. It runs periodically, because the result can change with
//! each server start. A server that does not expect the PROXY header closes any session that sends it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use regent_core::MemberId;
use regent_core::state::ClusterState;
use regent_engine::traits::DatabaseEngine;
use regent_node::config::Config;
use regent_node::external::split_address;
use regent_router::RouterHandle;
use tokio::sync::watch;

use crate::tick;

const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Spawns the task that tells the router which servers accept the PROXY protocol.
pub(crate) fn start(
    config: &Config,
    engine: &Arc<dyn DatabaseEngine>,
    state: watch::Receiver<Arc<ClusterState>>,
    router: RouterHandle,
) {
    if !config.tell_client_addresses {
        return;
    }
    let engine = Arc::clone(engine);
    crate::task::spawn(async move {
        let mut known = BTreeSet::new();
        loop {
            let servers = server_addresses(&state.borrow());
            let accepting = probe_all(engine.as_ref(), servers, &known).await;
            if accepting != known {
                tracing::info!(servers = ?accepting, "Sending client addresses to these servers by the PROXY protocol");
                router.set_proxy_protocol_servers(accepting.clone());
                known = accepting;
            }
            tick::sleep(PROBE_INTERVAL).await;
        }
    });
}

fn server_addresses(state: &ClusterState) -> Vec<(MemberId, String)> {
    state.databases().map(|(member, info)| (member, info.database_address.clone())).collect()
}

async fn probe_all(engine: &dyn DatabaseEngine, servers: Vec<(MemberId, String)>, known: &BTreeSet<String>) -> BTreeSet<String> {
    let mut accepting = BTreeSet::new();
    let Some(proxy) = engine.proxy_protocol() else { return accepting };
    for (member, address) in servers {
        let Ok((host, port)) = split_address(&address) else { continue };
        // An unreachable server keeps its previous result.
        let result = proxy.accepts_proxy_protocol(member, (&host, port), PROBE_TIMEOUT).await;
        if result.unwrap_or_else(|_| known.contains(&address)) {
            accepting.insert(address);
        }
    }
    accepting
}
