//! Keeps the server's certificate verifiable for clients: it leads to the database CA and names the hosts that they connect to.

use regent_engine::Shown;
use regent_node::external::split_address;
use rustls::pki_types::ServerName;

use super::{Certifier, SERVER, TlsManager};
use crate::security::database_ca;

/// The names of the cluster's Services, if `own_host` is that of a pod: `pod.service.namespace.svc`.
pub(super) fn service_names(cluster: &str, own_host: &str) -> Vec<String> {
    let [_, _, namespace, "svc"] = own_host.split('.').collect::<Vec<_>>()[..] else { return Vec::new() };
    let domains =
        [String::new(), format!(".{namespace}"), format!(".{namespace}.svc"), format!(".{namespace}.svc.cluster.local")];
    domains.iter().flat_map(|domain| ["primary", "replicas"].map(|role| format!("{cluster}-{role}{domain}"))).collect()
}

fn is_host_name(host: &str) -> bool {
    ServerName::try_from(host).is_ok()
}

// === impl Certifier ===

impl Certifier {
    /// Whether a new certificate would serve clients no better than this one.
    pub(super) fn suits_clients(&self, shown: &Shown) -> bool {
        let is_named = self.hosts.iter().filter(|host| is_host_name(host)).all(|host| shown.names(host));
        is_named && self.database_ca.as_ref().is_none_or(|ca| ca.verifies(shown))
    }
}

// === impl TlsManager ===

impl TlsManager {
    /// Gets the database CA and the hosts of all members, since any member's router may lead to this server.
    pub(super) async fn prepare_for_clients(&mut self) {
        let certifier = &mut self.certifier;
        let before = (certifier.hosts.len(), certifier.database_ca.is_some());
        let state = self.state.borrow().clone();
        let addresses = state.members.values().flat_map(|info| [&info.database_address, &info.peer_address]);
        for (host, _) in addresses.filter_map(|address| split_address(address).ok()) {
            if is_host_name(&host) && !certifier.hosts.contains(&host) {
                certifier.hosts.push(host);
            }
        }
        if certifier.database_ca.is_none() {
            match database_ca::obtain(&self.shared).await {
                Ok(ca) => certifier.database_ca = ca,
                Err(error) => tracing::warn!(%error, "Cannot read or write database-ca.pem in the agent's directory"),
            }
        }
        if before != (certifier.hosts.len(), certifier.database_ca.is_some()) {
            // A server that is not running yet starts with it. A running one gets its own at the next look.
            if let Ok(certificate) = certifier.issue() {
                self.engine.wire().certify(certificate);
            }
            self.looked = None;
        }
    }

    /// MySQL keeps the certificate that it has generated, so clients that trust its `ca.pem` keep working.
    pub(super) async fn endorse_generated(&mut self, shown: &Shown) {
        let ca = self.certifier.database_ca.as_ref().filter(|ca| !ca.verifies(shown));
        let Some(chain) = ca.and_then(|ca| ca.endorse_generated(shown)) else { return };
        if let Err(error) = self.engine.replace_chain(self.shared.host(), chain, SERVER).await {
            tracing::info!(%error, "Clients cannot verify this server with the database CA yet");
        }
        self.look_soon();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pod_is_named_after_services() {
        let names = service_names("db", "db-2.db-nodes.shop.svc");
        assert!(["db-primary", "db-replicas.shop.svc"].iter().all(|name| names.iter().any(|found| found == name)));
        assert!(service_names("db", "10.0.0.1").is_empty());
    }
}
