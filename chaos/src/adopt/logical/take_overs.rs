//! Take-overs that are refused, interrupted, or made without the old server.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::super::move_in::{WHOLE, Writers, regentctl, regentctl_command, words};
use super::super::postgres::SUPERUSER;
use super::super::snapshot::Way;
use super::{Scene, until};

// === impl Scene ===

impl Scene<'_> {
    async fn is_closed(&self) -> Result<bool> {
        Ok(self.there("template1", "SELECT datallowconn::text FROM pg_database WHERE datname = 'shop'").await? == ["false"])
    }

    pub(super) async fn refuse_prepared(&self) -> Result<()> {
        self.there("shop", "BEGIN; INSERT INTO log VALUES ('promised'); PREPARE TRANSACTION 'promise'").await?;
        let refused = regentctl(self.cluster, &["take-over", "--yes"])?;
        ensure!(
            words(&refused).contains("the source server stays primary") && words(&refused).contains("promise"),
            "{}",
            words(&refused)
        );
        self.there("shop", "COMMIT PREPARED 'promise'").await.map(drop)
    }

    /// Holds a take-over up at its last step, and does `harm` then.
    pub(super) async fn while_closed(&self, harm: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut holds = Way::postgres_as(self.router(), "template1", SUPERUSER).open().await?;
        holds.run("BEGIN READ WRITE; LOCK pg_subscription IN EXCLUSIVE MODE").await?;
        let mut asks = regentctl_command(self.cluster, &["take-over", "--yes"])?.stderr(Stdio::null()).spawn()?;
        until("a closed server", async || self.is_closed().await).await?;
        harm()?;
        let _whatever_it_was_told = asks.kill();
        asks.wait().map(drop).context("wait for regentctl")
    }

    /// The primary is killed at random instants of take-overs, until one has succeeded.
    pub(super) async fn interrupt_take_overs(&self, seed: u64) -> Result<String> {
        let mut random = StdRng::seed_from_u64(seed);
        for attempt in 1..=12 {
            let view = self.cluster.wait_healthy(WHOLE).await?;
            let mut asks =
                regentctl_command(self.cluster, &["take-over", "--yes"])?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;

            until("a closed server", async || Ok(self.is_closed().await? || asks.try_wait()?.is_some())).await?;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..50 << attempt.min(8)))).await;
            self.cluster.kill_server(view.primary.context("no primary")?)?;
            asks.wait()?;
            self.cluster.wait_served_after(view.epoch, WHOLE).await?;
            let mut is_taken = false;
            until("one of both takes writes", async || {
                let plan = regentctl(self.cluster, &["take-over", "--dry-run"])?;
                is_taken = regent_core::Reason::NotAStandby.is_in(&words(&plan));
                ensure!(is_taken || plan.status.success(), "{}", words(&plan));
                Ok(true)
            })
            .await?;
            if is_taken {
                return Ok(format!("taken over at attempt {attempt}, with the primary killed in each"));
            }
        }
        anyhow::bail!("no take-over succeeded, though the last ones had seconds before the primary was killed")
    }

    /// Nobody may say that it is lost while it answers; and once it is, it never takes writes again.
    pub(super) async fn lose(&mut self, writers: &Writers) -> Result<()> {
        let lost = ["take-over", "--lost", "--yes"];
        ensure!(!regentctl(self.cluster, &lost)?.status.success(), "a server that answers was given up");
        self.old.kill();
        until("a take-over without it", async || Ok(regentctl(self.cluster, &lost)?.status.success())).await?;
        let beyond = "INSERT INTO moved VALUES (0, 0) RETURNING (id > (SELECT max(id) FROM moved))::text";
        ensure!(Way::application(self.cluster, self.router()).texts(beyond).await? == ["true"], "a number was given twice");
        writers.go_on().await.context("after the loss")?;
        // It may be closed before it could be asked whether it has started.
        let _closed = tokio::time::timeout(Duration::from_secs(10), self.old.start()).await;

        until("the end of its writes", async || self.is_closed().await).await?;
        self.see_tidy().await?;
        self.say("the old server was given up once it was gone, and was closed when it came back");
        Ok(())
    }
}
