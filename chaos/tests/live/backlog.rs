//! Replicas that apply less than their primary writes (MySQL, MariaDB).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use regent_chaos::ensure_in_time;
use regent_chaos::suite::change_settings;
use regent_chaos::workload::{Load, Session, Workload};
use regent_core::{EngineKind, MemberId};

use super::{ANSWERED, Day, SHOWN, WHOLE};

/// What each group of commits takes on a slow replica, µs.
const SLOW: u32 = 200_000;

// === impl Day ===

impl Day {
    /// With `max_backlog_ms` commits wait, and without it no more, while the replicas are as slow as ever.
    pub(super) async fn slow_appliers(&self) -> Result<()> {
        println!("replicas apply too slowly");
        change_settings(&self.cluster, r#"{"max_backlog_ms":200}"#).await?;
        let primary = self.cluster.wait_healthy(WHOLE).await?.primary.context("the primary")?;
        self.slow_replicas(primary, true).await?;
        let clients = Workload::start(&self.targets, &self.record, Load::clients(32).among(32))?;
        let braked = async {
            let asked = Instant::now();
            while self.metric(primary, "regent_commit_delay_seconds", "").await? < 0.03 {
                ensure_in_time!(asked.elapsed() < SHOWN, "commits of {primary} are not slowed down");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            self.waits(primary, true).await?;
            change_settings(&self.cluster, r#"{"max_backlog_ms":null}"#).await?;
            self.waits(primary, false).await.context("without the setting")
        };
        let braked = braked.await;
        clients.stop().await?;
        self.slow_replicas(primary, false).await?;
        braked?;
        self.whole().await
    }

    async fn slow_replicas(&self, primary: MemberId, slow: bool) -> Result<()> {
        let sql = match (self.cluster.engine(), slow) {
            (EngineKind::Mariadb, true) => {
                format!("SET GLOBAL binlog_commit_wait_usec = {SLOW}, binlog_commit_wait_count = 1000")
            }
            (EngineKind::Mariadb, false) => "SET GLOBAL binlog_commit_wait_count = 0".to_owned(),
            _ => format!("SET GLOBAL binlog_group_commit_sync_delay = {}", SLOW * u32::from(slow)),
        };
        let admin = self.admin()?;
        for target in admin.members.iter().filter(|target| target.member != primary.0) {
            Session::open(&admin, target.database, ANSWERED).await?.execute(sql.clone()).await?;
        }
        Ok(())
    }

    /// Until the server of `member` says that its commits wait, or that they do not.
    async fn waits(&self, member: MemberId, wanted: bool) -> Result<()> {
        let name = match self.cluster.engine() {
            EngineKind::Mariadb => "binlog_commit_wait_count",
            _ => "binlog_group_commit_sync_delay",
        };
        let admin = self.admin()?;
        let server = admin.members.iter().find(|target| target.member == member.0).context("its server")?.database;
        let asked = Instant::now();
        loop {
            let mut session = Session::open(&admin, server, ANSWERED).await?;
            let told = session.number(&format!("SELECT CAST(@@GLOBAL.{name} AS SIGNED)"), ANSWERED).await?;
            if (told > 0) == wanted {
                return Ok(());
            }
            ensure_in_time!(asked.elapsed() < SHOWN, "{name} of {member} is {told}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}
