//! Releases the locks of clients whose machine died while a reply was on its way.
//!
//! TCP keepalive covers only idle connections. With data in flight the kernel retries for a quarter of an hour. `tcp_user_timeout` would
//! shorten that, but it also disconnects a live client that stops reading.

use std::net::{IpAddr, SocketAddr};

use super::Postgres;
use super::session::Call;
use crate::error::EngineError;
use crate::tcp_table;

/// Sessions that have been in one state for a while and may hold locks. Usually there are none, and the kernel is not asked.
const SUSPECTS: &str = "\
    SELECT pid, host(client_addr) AS host, client_port AS port FROM pg_stat_activity \
    WHERE client_port > 0 AND wait_event_type = 'Client' AND state_change < clock_timestamp() - interval '10 s' \
      AND backend_type = 'client backend' \
      AND (xact_start IS NOT NULL OR pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory'))";

// === impl Postgres ===

impl Postgres {
    pub(super) async fn end_dead_clients_now(&self, call: Call) -> Result<(), EngineError> {
        let suspects = self.status.lock(call).await?.rows(SUSPECTS).await?;
        if suspects.is_empty() {
            return Ok(());
        }
        let server_port = self.config.port;
        let dead = tokio::task::spawn_blocking(move || tcp_table::dead_peers(server_port)).await.unwrap_or_default();
        let sessions = suspects.iter().filter_map(|row| {
            Some((row.parse::<u32>("pid")?, SocketAddr::new(row.parse::<IpAddr>("host")?.to_canonical(), row.parse("port")?)))
        });
        for (pid, client) in sessions.filter(|(_, client)| dead.contains(client)).collect::<Vec<_>>() {
            tracing::info!(pid, %client, "Ending the session of a client that no longer answers");
            let port = client.port();
            let sql =
                format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid = {pid} AND client_port = {port}");
            self.status.lock(call).await?.run(&sql).await?;
        }
        Ok(())
    }
}
