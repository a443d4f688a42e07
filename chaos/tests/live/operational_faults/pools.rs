//! Connection pools that exceed the server's `max_connections` (MySQL, MariaDB).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use regent_chaos::ensure_in_time;
use regent_chaos::workload::{Load, Session, Workload};

use super::{HEALTH_TIMEOUT, Harness, REPLY_TIMEOUT, STATUS_TIMEOUT};

const MAX_CONNECTIONS: u64 = 20;
const CLIENTS: u32 = 40;

impl Harness {
    /// Kills the primary. Clients reconnect to the new primary before its replicas do, and take every connection slot. The agent
    /// must raise `max_connections` so that the replicas can connect, and restore the limit afterwards.
    pub(super) async fn connections_exhausted(&self) -> Result<()> {
        println!("clients take every connection");
        let before = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.set_max_connections(&MAX_CONNECTIONS.to_string()).await?;
        // Raise `detach_after`, so that a slow reply does not make a client open a second connection.
        let load =
            Load { write_interval: Duration::from_millis(50), detach_after: Duration::from_secs(3), ..Load::clients(CLIENTS) };
        let clients = Workload::start(&self.targets, &self.write_log, load)?;
        let recovered = async {
            self.wait_for_writes().await?;
            self.cluster.kill_server(before.primary.context("the primary")?)?;
            self.cluster.wait_primary_after(before.epoch, STATUS_TIMEOUT).await?;
            self.wait_for_writes().await?;
            self.cluster.wait_healthy(HEALTH_TIMEOUT).await
        };
        let recovered = recovered.await;
        clients.stop().await?;
        let primary = recovered?.primary.context("the primary")?;
        let admin = self.admin_targets()?;
        let server = admin.members.iter().find(|target| target.member == primary.0).context("find the server")?.database;
        let started = Instant::now();
        loop {
            // Retry failed logins, because the clients' last connections may still occupy every slot.
            let current = match Session::open(&admin, server, REPLY_TIMEOUT).await {
                Ok(mut session) => session.query_number("SELECT CAST(@@GLOBAL.max_connections AS SIGNED)", REPLY_TIMEOUT).await,
                Err(error) => Err(error),
            };
            if current.as_ref().is_ok_and(|limit| *limit == MAX_CONNECTIONS) {
                break;
            }
            ensure_in_time!(started.elapsed() < STATUS_TIMEOUT, "max_connections was not restored: {current:?}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.set_max_connections("DEFAULT").await?;
        self.wait_recovered().await
    }

    async fn set_max_connections(&self, limit: &str) -> Result<()> {
        let admin = self.admin_targets()?;
        for target in &admin.members {
            let mut session = Session::open(&admin, target.database, REPLY_TIMEOUT).await?;
            session.execute(format!("SET GLOBAL max_connections = {limit}")).await?;
        }
        Ok(())
    }
}
