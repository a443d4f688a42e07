//! Releases the locks of clients whose machine died while a reply was on its way.
//!
//! TCP keepalive covers only idle connections. With data in flight the kernel retries for a quarter of an hour.
//! `tcp_user_timeout` would shorten that, but it also disconnects a live client that stops reading. So the agent finds dead peers
//! in the kernel's TCP socket table, and terminates their backends.

use super::Postgres;
use super::session::Call;
use crate::error::EngineError;
use crate::tcp_table;

impl Postgres {
    pub(super) async fn terminate_dead_clients(&self, call: Call) -> Result<(), EngineError> {
        // Reading the kernel's TCP socket table takes milliseconds, so skip it unless the retransmission count has changed.
        let retries = tcp_table::retry_count();
        let before = std::mem::replace(&mut self.state().tcp_retries, retries);
        if retries.is_some() && retries == before {
            return Ok(());
        }
        let port = self.config.port;
        let dead = tokio::task::spawn_blocking(move || tcp_table::dead_peers(port)).await.unwrap_or_default();
        if dead.is_empty() {
            return Ok(());
        }
        let clients: Vec<String> = dead.iter().map(|client| format!("('{}'::inet, {})", client.ip(), client.port())).collect();
        let sql = format!(
            "SELECT host(client_addr) AS client, pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE backend_type = 'client backend' AND (client_addr, client_port) IN (VALUES {})",
            clients.join(", ")
        );
        // Use a new connection, so that no health probe waits for this query.
        for row in self.status.target().connect(call).await?.rows(&sql).await? {
            tracing::info!(client = row.text("client"), "Ended the session of a client that no longer answers");
        }
        Ok(())
    }
}
