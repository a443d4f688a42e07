//! TLS for the API port, which presents the member's certificate and trusts the cluster CA.

use std::sync::Arc;

use regent_api::Certificates;
use regent_consensus::{Agreed, Holder, Tls};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

/// The member's certificates, for its API.
#[derive(Debug)]
pub(crate) struct ApiCertificates {
    tls: Tls,
    /// Who belongs to the cluster; none for a member-to-be.
    agreed: Option<watch::Receiver<Agreed>>,
}

// === impl ApiCertificates ===

impl ApiCertificates {
    pub(crate) fn new(tls: Tls) -> Self {
        Self { tls, agreed: None }
    }

    pub(crate) fn of_member(tls: Tls, agreed: watch::Receiver<Agreed>) -> Self {
        Self { tls, agreed: Some(agreed) }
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

    /// People with `client.pem` and members of this cluster; a member-to-be may only ask to be taken in, and one that was removed not even that.
    fn may_change(&self, verified: &[CertificateDer<'_>]) -> bool {
        let is_spent = |member| self.agreed.as_ref().is_some_and(|agreed| agreed.borrow().state.is_spent(member));
        let named = self.tls.peer_name(Some(verified)).is_ok_and(|name| match name.holder {
            Holder::Client => true,
            Holder::Member(member) => !is_spent(member),
            Holder::Newcomer => false,
        });
        // Since its handshake its CA may have been dropped.
        named && self.tls.check_peer(verified).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use regent_consensus::certs;
    use regent_core::MemberId;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    fn made(cluster: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("directory");
        certs::create(dir.path(), cluster, &[(1, "db-1".to_owned())]).expect("certificates");
        dir
    }

    fn port(dir: &Path) -> ApiCertificates {
        let files = certs::files(dir, MemberId(1));
        ApiCertificates::new(Tls::load(&files.ca, &files.cert, &files.key).expect("certificates"))
    }

    fn read(path: &Path) -> Vec<CertificateDer<'static>> {
        vec![CertificateDer::from_pem_file(path).expect("a certificate")]
    }

    #[test]
    fn a_certificate_of_a_dropped_ca_gives_no_right_on_the_connection_that_it_has() {
        let dir = made("shop");
        let files = certs::files(dir.path(), MemberId(1));
        let tls = Tls::load(&files.ca, &files.cert, &files.key).expect("certificates");
        let (port, client) = (ApiCertificates::new(tls.clone()), read(&dir.path().join("client.pem")));
        certs::begin(dir.path()).expect("a new CA");
        certs::renew(dir.path()).expect("new certificates");
        tls.reload().expect("both are believed");
        assert!(port.may_change(&client));
        certs::end(dir.path()).expect("the old CA is dropped");
        tls.reload().expect("one is believed");
        assert!(!port.may_change(&client));
    }

    #[test]
    fn people_and_members_of_the_cluster_may_change_it_and_nobody_else() {
        let (dir, other) = (made("shop"), made("bakery"));
        let port = port(dir.path());
        assert!(port.may_change(&read(&dir.path().join("client.pem"))));
        assert!(port.may_change(&read(&dir.path().join("m1.pem"))));
        assert!(!port.may_change(&read(&other.path().join("client.pem"))), "another cluster's");
        assert!(!port.may_change(&read(&dir.path().join("ca.pem"))), "no name");
        assert!(!port.may_change(&[]));
    }
}
