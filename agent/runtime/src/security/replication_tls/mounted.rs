//! Has the server reload a certificate that the kubelet has renewed in the pod's Secret volume.

use std::path::Path;

use regent_core::pod_env::SERVER_TLS_DIR;
use regent_engine::ServerChain;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::{SERVER_TIMEOUT, TlsManager};

impl TlsManager {
    pub(super) async fn reload_mounted_certificate(&mut self, served: &ServerChain) {
        let Some(administration) = self.engine.administration().filter(|_| self.shared.stateful_set.is_some()) else { return };
        // A Secret volume is in memory, so this read does not block.
        let Ok(mounted) = CertificateDer::from_pem_file(Path::new(SERVER_TLS_DIR).join("tls.crt")) else { return };
        if CertificateDer::from_pem_slice(served.pin().as_bytes()).is_ok_and(|served| served == mounted) {
            return;
        }
        match administration.reload_certificate(SERVER_TIMEOUT).await {
            Ok(()) => {
                tracing::info!("Reloaded the server's renewed certificate");
                // The other members need the new CA, if it has changed.
                self.recheck_soon();
            }
            Err(error) => tracing::warn!(%error, "The server keeps its previous certificate"),
        }
    }
}
