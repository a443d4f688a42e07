//! Cutovers that are refused, interrupted, or run after the loss of the source server.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::super::migration::{HEALTH_TIMEOUT, Writers, output_text, regentctl, regentctl_command};
use super::super::postgres::SUPERUSER;
use super::super::snapshot::Connector;
use super::{Scenario, wait_for};

impl Scenario<'_> {
    async fn is_source_fenced(&self) -> Result<bool> {
        Ok(self.query_source("template1", "SELECT datallowconn::text FROM pg_database WHERE datname = 'shop'").await?
            == ["false"])
    }

    /// A prepared transaction on the source must block the cutover.
    pub(super) async fn check_prepared_transaction(&self) -> Result<()> {
        self.query_source("shop", "BEGIN; INSERT INTO log VALUES ('promised'); PREPARE TRANSACTION 'promise'").await?;
        let refused = regentctl(self.cluster, &["take-over", "--yes"])?;
        ensure!(
            output_text(&refused).contains("the source server stays primary") && output_text(&refused).contains("promise"),
            "{}",
            output_text(&refused)
        );
        self.query_source("shop", "COMMIT PREPARED 'promise'").await.map(drop)
    }

    /// Blocks a cutover at its last step, with the source already fenced, and calls `inject`.
    pub(super) async fn inject_during_cutover(&self, inject: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut lock_holder = Connector::postgres_as(self.router_port(), "template1", SUPERUSER).connect().await?;
        lock_holder.execute("BEGIN READ WRITE; LOCK pg_subscription IN EXCLUSIVE MODE").await?;
        let mut cutover = regentctl_command(self.cluster, &["take-over", "--yes"])?.stderr(Stdio::null()).spawn()?;
        wait_for("a closed server", async || self.is_source_fenced().await).await?;
        inject()?;
        let _killed = cutover.kill();
        cutover.wait().map(drop).context("wait for regentctl")
    }

    /// Kills the primary at a random moment of each cutover, until one succeeds.
    pub(super) async fn interrupt_cutovers(&self, seed: u64) -> Result<String> {
        let mut random = StdRng::seed_from_u64(seed);
        for attempt in 1..=12 {
            let view = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
            let mut cutover =
                regentctl_command(self.cluster, &["take-over", "--yes"])?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;

            wait_for("a closed server", async || Ok(self.is_source_fenced().await? || cutover.try_wait()?.is_some())).await?;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..50 << attempt.min(8)))).await;
            self.cluster.kill_server(view.primary.context("no primary")?)?;
            cutover.wait()?;
            self.cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await?;
            let mut is_done = false;
            wait_for("the source or the cluster accepts writes", async || {
                let plan = regentctl(self.cluster, &["take-over", "--dry-run"])?;
                is_done = regent_core::Reason::NotAStandby.is_in(&output_text(&plan));
                ensure!(is_done || plan.status.success(), "{}", output_text(&plan));
                Ok(true)
            })
            .await?;
            if is_done {
                return Ok(format!("cut over at attempt {attempt}, with the primary killed in each"));
            }
        }
        anyhow::bail!("no cutover succeeded, though the last ones had seconds before the primary was killed")
    }

    /// Kills the source and cuts over with `regentctl take-over --lost`. Checks that the command is refused while the source is
    /// reachable, and that the source is fenced when it returns.
    pub(super) async fn lose_source(&mut self, writers: &Writers) -> Result<()> {
        let args = ["take-over", "--lost", "--yes"];
        ensure!(!regentctl(self.cluster, &args)?.status.success(), "a reachable server was abandoned");
        self.source.kill();
        wait_for("a cutover without it", async || Ok(regentctl(self.cluster, &args)?.status.success())).await?;
        let insert = "INSERT INTO moved VALUES (0, 0) RETURNING (id > (SELECT max(id) FROM moved))::text";
        ensure!(
            Connector::application(self.cluster, self.router_port()).query(insert).await? == ["true"],
            "a sequence value was issued twice"
        );
        writers.wait_progress().await.context("after the loss")?;
        // Ignore the result, because the cluster may fence the server before the startup check can connect.
        let _maybe_fenced = tokio::time::timeout(Duration::from_secs(10), self.source.start()).await;

        wait_for("the end of its writes", async || self.is_source_fenced().await).await?;
        self.check_cleaned_up().await?;
        self.log("the unreachable old server was abandoned, and was fenced when it returned");
        Ok(())
    }
}
