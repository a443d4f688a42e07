//! Renews the agent's certificate on a running MySQL server, or installs the chain of the one that MySQL has generated.

use std::time::Duration;

use regent_core::EngineKind;
use regent_supervisor::protocol::FileContent;

use super::Mysql;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::session::{Call, Session};
use crate::replication_tls::{self, Certificate};

const FILE: &str = "server-cert.pem";
/// The server does not write this statement to the binlog.
const RELOAD: &str = "ALTER INSTANCE RELOAD TLS";
const TLS_TIMEOUT: Duration = Duration::from_secs(1);

/// The arguments that replace the generated certificate with the agent's, if clients must verify the host.
pub(super) fn arguments(config: &Config) -> Vec<String> {
    let mut arguments = if config.wire.needs_host_names() { replication_tls::certificate_arguments(config) } else { Vec::new() };
    // MySQL refuses to reload a certificate that it cannot verify.
    if !arguments.is_empty() {
        arguments.push(format!("--ssl-ca={}", replication_tls::anchors_path(&config.data_dir, config.member).display()));
    }
    arguments
}

impl Mysql {
    pub(super) async fn install_certificate(&self, host: &dyn Host, new: Certificate, call: &Call) -> Result<(), EngineError> {
        let mut session = self.client_port.connect(call).await?;
        if uses_generated_file(&mut session, call).await? {
            return Err(EngineError::new("renew the server's certificate", Fault::Refused, "this engine generates its own"));
        }
        self.config.wire.renew(host, EngineKind::Mysql, new).await?;
        Ok(session.run(call, RELOAD).await?)
    }

    pub(super) async fn install_chain(&self, host: &dyn Host, chain: String, call: &Call) -> Result<(), EngineError> {
        // Use a separate connection, so that a promotion never waits for the TLS reload.
        let mut session = self.client_port.connect(call).await?;
        if !uses_generated_file(&mut session, call).await? {
            return Ok(());
        }
        // Reload first: the file may hold a user's certificate that the server has not read yet, which must not be overwritten.
        session.run(call, RELOAD).await?;
        let loaded = replication_tls::read_chain(EngineKind::Mysql, self.config.port, TLS_TIMEOUT).await?.pin();
        if loaded.is_empty() || !chain.starts_with(&loaded) {
            return Ok(());
        }
        replication_tls::write(host, vec![FileContent { path: FILE.into(), text: chain }]).await?;
        Ok(session.run(call, RELOAD).await?)
    }
}

async fn uses_generated_file(session: &mut Session, call: &Call) -> Result<bool, EngineError> {
    Ok(session.rows(call, "SELECT @@ssl_cert AS file").await?.iter().any(|row| row.text("file") == FILE))
}
