//! Applications whose pools are larger than what the server takes (MySQL, MariaDB).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use regent_chaos::ensure_in_time;
use regent_chaos::workload::{Load, Session, Workload};

use super::{ANSWERED, Day, SHOWN, WHOLE};

/// What each server takes, and how many come.
const PLACES: u64 = 20;
const CLIENTS: u32 = 40;

// === impl Day ===

impl Day {
    /// A new primary's clients are back before its replicas, and take every connection.
    pub(super) async fn full_pools(&self) -> Result<()> {
        println!("clients take every connection");
        let before = self.cluster.wait_healthy(WHOLE).await?;
        self.limit(&PLACES.to_string()).await?;
        // One connection each, however long an answer takes.
        let load = Load { spacing: Duration::from_millis(50), patience: Duration::from_secs(3), ..Load::clients(CLIENTS) };
        let crowd = Workload::start(&self.targets, &self.record, load)?;
        let whole = async {
            self.writes_go_on().await?;
            self.cluster.kill_server(before.primary.context("the primary")?)?;
            self.cluster.wait_served_after(before.epoch, SHOWN).await?;
            self.writes_go_on().await?;
            self.cluster.wait_healthy(WHOLE).await
        };
        let whole = whole.await;
        crowd.stop().await?;
        let primary = whole?.primary.context("the primary")?;
        let admin = self.admin()?;
        let server = admin.members.iter().find(|target| target.member == primary.0).context("its server")?.database;
        let asked = Instant::now();
        loop {
            // The crowd's last connections may be there still.
            let told = match Session::open(&admin, server, ANSWERED).await {
                Ok(mut session) => session.number("SELECT CAST(@@GLOBAL.max_connections AS SIGNED)", ANSWERED).await,
                Err(error) => Err(error),
            };
            if told.as_ref().is_ok_and(|limit| *limit == PLACES) {
                break;
            }
            ensure_in_time!(asked.elapsed() < SHOWN, "the limit is not what it was: {told:?}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.limit("DEFAULT").await?;
        self.whole().await
    }

    async fn limit(&self, limit: &str) -> Result<()> {
        let admin = self.admin()?;
        for target in &admin.members {
            let mut session = Session::open(&admin, target.database, ANSWERED).await?;
            session.execute(format!("SET GLOBAL max_connections = {limit}")).await?;
        }
        Ok(())
    }
}
