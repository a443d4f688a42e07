//! Faults while new agents run beside older supervisors. A cluster may stay like that for months, because replacing a supervisor
//! restarts its database server.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;

use super::{HEALTH_TIMEOUT, POLL_INTERVAL, Upgrade};
use crate::cluster::Component;
use crate::ensure_in_time;
use crate::suite::switch_over;

impl Upgrade {
    pub(super) async fn run_mixed_version_faults(&mut self) -> Result<()> {
        self.switchover().await?;
        self.failover().await?;
        self.lease_expiry().await?;
        for member in self.cluster.database_members() {
            ensure!(
                !self.cluster.runs_binary(member.id, &self.newer_binary, false)?,
                "the supervisor of {} was replaced too early",
                member.id
            );
        }
        Ok(())
    }

    async fn switchover(&mut self) -> Result<()> {
        let before = self.cluster.view().await?;
        let primary = before.primary.context("a healthy cluster has a primary")?;
        let (at, at_ns) = (Instant::now(), self.write_log.now_ns());
        switch_over(&self.cluster, None).await?;
        self.cluster.wait_primary_after(before.epoch, self.cluster.failover_timeout()).await?;
        let after = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        ensure!(after.primary != before.primary, "the switchover was rolled back: {}", after.status);
        self.finish_step("switchover", primary, &after, at, at_ns).await
    }

    /// Suspends the primary's agent. The older supervisor must then fence the server at the lease deadline that the new agent set.
    async fn lease_expiry(&mut self) -> Result<()> {
        let before = self.cluster.view().await?;
        let primary = before.primary.context("a healthy cluster has a primary")?;
        let at_ns = self.write_log.now_ns();
        let frozen = self.cluster.freeze(primary, Component::Agent)?;
        let replaced = async {
            while !self.cluster.server_pids(primary)?.is_empty() {
                ensure_in_time!(
                    frozen.signalled_at.elapsed() < HEALTH_TIMEOUT,
                    "the older supervisor of {primary} did not fence its server"
                );
                sleep(POLL_INTERVAL).await;
            }
            self.cluster.wait_primary_after(before.epoch, self.cluster.failover_timeout()).await
        };
        let replaced = replaced.await;
        self.cluster.thaw(primary, Component::Agent)?;
        replaced?;
        let after = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.finish_step("agent frozen", primary, &after, frozen.signalled_at, at_ns).await
    }
}
