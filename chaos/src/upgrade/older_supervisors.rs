//! Faults while new agents run beside older supervisors. A cluster may stay like that for months, because a new supervisor
//! costs a server restart.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;

use super::{HEALTH, POLL, Upgrade};
use crate::cluster::Part;
use crate::ensure_in_time;
use crate::suite::switch_over;

impl Upgrade {
    pub(super) async fn under_older_supervisors(&mut self) -> Result<()> {
        self.switchover().await?;
        self.failover().await?;
        self.lease_expiry().await?;
        for member in self.cluster.databases() {
            ensure!(!self.cluster.runs(member.id, &self.newer, false)?, "the supervisor of {} was replaced too early", member.id);
        }
        Ok(())
    }

    async fn switchover(&mut self) -> Result<()> {
        let before = self.cluster.view().await?;
        let primary = before.primary.context("a healthy cluster has a primary")?;
        let (at, at_ns) = (Instant::now(), self.record.now_ns());
        switch_over(&self.cluster, None).await?;
        self.cluster.wait_served_after(before.epoch, self.cluster.patience()).await?;
        let after = self.cluster.wait_healthy(HEALTH).await?;
        ensure!(after.primary != before.primary, "the switchover was rolled back: {}", after.status);
        self.done("switchover", primary, &after, at, at_ns).await
    }

    /// The older supervisor alone must enforce a deadline that the new agent has set.
    async fn lease_expiry(&mut self) -> Result<()> {
        let before = self.cluster.view().await?;
        let primary = before.primary.context("a healthy cluster has a primary")?;
        let at_ns = self.record.now_ns();
        let frozen = self.cluster.freeze(primary, Part::Agent)?;
        let replaced = async {
            while !self.cluster.server_pids(primary)?.is_empty() {
                ensure_in_time!(frozen.at.elapsed() < HEALTH, "the older supervisor of {primary} did not fence its server");
                sleep(POLL).await;
            }
            self.cluster.wait_served_after(before.epoch, self.cluster.patience()).await
        };
        let replaced = replaced.await;
        self.cluster.thaw(primary, Part::Agent)?;
        replaced?;
        let after = self.cluster.wait_healthy(HEALTH).await?;
        self.done("agent frozen", primary, &after, frozen.at, at_ns).await
    }
}
