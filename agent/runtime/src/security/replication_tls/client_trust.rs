//! Keeps the server's certificate verifiable for clients: it chains to the database CA and names the hosts that they connect to.

use regent_engine::ServerChain;
use regent_node::external::split_address;
use rustls::pki_types::ServerName;

use super::{CertIssuer, SERVER_TIMEOUT, TlsManager};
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

impl CertIssuer {
    /// Whether the certificate names all hosts and chains to the database CA.
    pub(super) fn is_client_verifiable(&self, presented: &ServerChain) -> bool {
        let is_named = self.hosts.iter().filter(|host| is_host_name(host)).all(|host| presented.matches_host(host));
        is_named && self.database_ca.as_ref().is_none_or(|ca| ca.verifies(presented))
    }
}

impl TlsManager {
    /// Obtains the database CA, and adds the hosts of all members to the certificate. It must name them all, because a client can
    /// reach this server through any member's router.
    pub(super) async fn refresh_ca_and_hosts(&mut self) {
        let issuer = &mut self.issuer;
        let before = (issuer.hosts.len(), issuer.database_ca.is_some());
        let state = self.state.borrow().clone();
        let addresses = state.members.values().flat_map(|info| [&info.database_address, &info.peer_address]);
        for (host, _) in addresses.filter_map(|address| split_address(address).ok()) {
            if is_host_name(&host) && !issuer.hosts.contains(&host) {
                issuer.hosts.push(host);
            }
        }
        if issuer.database_ca.is_none() {
            match database_ca::obtain(&self.shared).await {
                Ok(ca) => issuer.database_ca = ca,
                Err(error) => tracing::warn!(%error, "Cannot read or write database-ca.pem in the agent's directory"),
            }
        }
        if before != (issuer.hosts.len(), issuer.database_ca.is_some()) {
            // A stopped server starts with this certificate. A running one gets a new one at the next check.
            if let Ok(certificate) = issuer.issue() {
                self.engine.replication_tls().set_certificate(certificate);
            }
            self.last_check = None;
        }
    }

    /// Chains MySQL's auto-generated certificate to the database CA. It is not replaced, so clients that trust `ca.pem` keep
    /// working.
    pub(super) async fn endorse_generated(&mut self, presented: &ServerChain) {
        let ca = self.issuer.database_ca.as_ref().filter(|ca| !ca.verifies(presented));
        let Some(chain) = ca.and_then(|ca| ca.endorse_generated(presented)) else { return };
        if let Err(error) = self.engine.replace_chain(self.shared.host(), chain, SERVER_TIMEOUT).await {
            tracing::info!(%error, "Clients cannot verify this server with the database CA yet");
        }
        self.recheck_soon();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_dns_names_are_derived_from_a_pod_hostname_but_not_from_an_ip_address() {
        let names = service_names("db", "db-2.db-nodes.shop.svc");
        assert!(["db-primary", "db-replicas.shop.svc"].iter().all(|name| names.iter().any(|found| found == name)));
        assert!(service_names("db", "10.0.0.1").is_empty());
    }
}
