//! TLS for the API port, which presents the member's certificate and trusts the cluster CA.

use std::sync::Arc;

use regent_api::Certificates;
use regent_consensus::{AppliedState, Holder, Tls};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct ApiCertificates {
    tls: Tls,
    /// The replicated state, for checking membership. `None` on a joining member.
    state: Option<watch::Receiver<AppliedState>>,
}

impl ApiCertificates {
    pub(crate) fn new(tls: Tls) -> Self {
        Self { tls, state: None }
    }

    pub(crate) fn of_member(tls: Tls, state: watch::Receiver<AppliedState>) -> Self {
        Self { tls, state: Some(state) }
    }
}

impl Certificates for ApiCertificates {
    fn config(&self) -> Arc<ServerConfig> {
        self.tls.api_config()
    }

    fn holder(&self, verified: &[CertificateDer<'_>]) -> String {
        match self.tls.peer_name(Some(verified)).map(|name| name.holder) {
            Ok(Holder::Member(member)) => format!("certificate of {member}"),
            _ => "client certificate".to_owned(),
        }
    }

    /// Allows `client.pem` and this cluster's members. A joining member may only request admission, and a removed one nothing.
    fn is_admin_certificate(&self, verified: &[CertificateDer<'_>]) -> bool {
        let is_removed = |member| self.state.as_ref().is_some_and(|state| state.borrow().state.is_removed(member));
        let is_allowed = self.tls.peer_name(Some(verified)).is_ok_and(|name| match name.holder {
            Holder::Client => true,
            Holder::Member(member) => !is_removed(member),
            Holder::Newcomer => false,
        });
        // Verify the certificate again, because its CA may have been dropped since the handshake.
        is_allowed && self.tls.check_peer(verified).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use regent_consensus::certs;
    use regent_core::MemberId;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    fn create_certs(cluster: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("directory");
        certs::create(dir.path(), cluster, &[(1, "db-1".to_owned())]).expect("certificates");
        dir
    }

    fn load_api(dir: &Path) -> ApiCertificates {
        let files = certs::files(dir, MemberId(1));
        ApiCertificates::new(Tls::load(&files.ca, &files.cert, &files.key).expect("certificates"))
    }

    fn read(path: &Path) -> Vec<CertificateDer<'static>> {
        vec![CertificateDer::from_pem_file(path).expect("a certificate")]
    }

    #[test]
    fn dropping_a_ca_revokes_access_on_open_connections() {
        let dir = create_certs("shop");
        let files = certs::files(dir.path(), MemberId(1));
        let tls = Tls::load(&files.ca, &files.cert, &files.key).expect("certificates");
        let (api, client) = (ApiCertificates::new(tls.clone()), read(&dir.path().join("client.pem")));
        certs::begin_rotation(dir.path()).expect("begin the CA rotation");
        certs::renew(dir.path()).expect("new certificates");
        tls.reload().expect("reload with both CAs");
        assert!(api.is_admin_certificate(&client));
        certs::finish_rotation(dir.path()).expect("the old CA is dropped");
        tls.reload().expect("reload with only the new CA");
        assert!(!api.is_admin_certificate(&client));
    }

    #[test]
    fn only_client_and_member_certificates_of_the_cluster_grant_admin_access() {
        let (dir, other) = (create_certs("shop"), create_certs("bakery"));
        let api = load_api(dir.path());
        assert!(api.is_admin_certificate(&read(&dir.path().join("client.pem"))));
        assert!(api.is_admin_certificate(&read(&dir.path().join("m1.pem"))));
        assert!(!api.is_admin_certificate(&read(&other.path().join("client.pem"))), "another cluster's certificate is rejected");
        assert!(!api.is_admin_certificate(&read(&dir.path().join("ca.pem"))), "the CA certificate names no client or member");
        assert!(!api.is_admin_certificate(&[]));
    }
}
