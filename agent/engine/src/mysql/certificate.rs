//! Installs the chain of the certificate that MySQL generates in its data directory.

use std::time::Duration;

use regent_core::EngineKind;
use regent_supervisor::protocol::FileContent;

use super::Mysql;
use crate::error::EngineError;
use crate::host::Host;
use crate::mysql_family::session::Call;
use crate::replication_tls;

const FILE: &str = "server-cert.pem";
/// The server does not write this statement to the binlog.
const RELOAD: &str = "ALTER INSTANCE RELOAD TLS";
const TLS_TIMEOUT: Duration = Duration::from_secs(1);

impl Mysql {
    pub(super) async fn install_chain(&self, host: &dyn Host, chain: String, call: &Call) -> Result<(), EngineError> {
        // Use a separate connection, so that a promotion never waits for the TLS reload.
        let mut session = self.client_port.connect(call).await?;
        let rows = session.rows(call, "SELECT @@ssl_cert AS file").await?;
        if rows.iter().all(|row| row.text("file") != FILE) {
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
