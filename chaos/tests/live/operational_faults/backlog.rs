//! Replicas that apply more slowly than the primary writes (MySQL, MariaDB).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use regent_chaos::ensure_in_time;
use regent_chaos::suite::change_settings;
use regent_chaos::workload::{Load, Session, Workload};
use regent_core::{EngineKind, MemberId};

use super::{HEALTH_TIMEOUT, Harness, REPLY_TIMEOUT, STATUS_TIMEOUT};

/// The delay of each group commit on a slow replica.
const APPLY_DELAY_US: u32 = 200_000;

impl Harness {
    /// Checks that flow control delays the primary's commits while replicas are slow and `max_backlog_ms` is set. The delay must
    /// end when the setting is removed, even if the replicas are still slow.
    pub(super) async fn slow_appliers(&self) -> Result<()> {
        println!("replicas apply too slowly");
        change_settings(&self.cluster, r#"{"max_backlog_ms":200}"#).await?;
        let primary = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?.primary.context("the primary")?;
        self.set_replicas_slow(primary, true).await?;
        let clients = Workload::start(&self.targets, &self.write_log, Load::clients(32).allow_for_contention(32))?;
        let result = async {
            let started = Instant::now();
            while self.metric(primary, "regent_commit_delay_seconds", "").await? < 0.03 {
                ensure_in_time!(started.elapsed() < STATUS_TIMEOUT, "commits of {primary} are not slowed down");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            self.wait_commit_delay(primary, true).await?;
            change_settings(&self.cluster, r#"{"max_backlog_ms":null}"#).await?;
            self.wait_commit_delay(primary, false).await.context("without the setting")
        };
        let result = result.await;
        clients.stop().await?;
        self.set_replicas_slow(primary, false).await?;
        result?;
        self.wait_recovered().await
    }

    async fn set_replicas_slow(&self, primary: MemberId, slow: bool) -> Result<()> {
        let sql = match (self.cluster.engine(), slow) {
            (EngineKind::Mariadb, true) => {
                format!("SET GLOBAL binlog_commit_wait_usec = {APPLY_DELAY_US}, binlog_commit_wait_count = 1000")
            }
            (EngineKind::Mariadb, false) => "SET GLOBAL binlog_commit_wait_count = 0".to_owned(),
            _ => format!("SET GLOBAL binlog_group_commit_sync_delay = {}", APPLY_DELAY_US * u32::from(slow)),
        };
        let admin = self.admin_targets()?;
        for target in admin.members.iter().filter(|target| target.member != primary.0) {
            Session::open(&admin, target.database, REPLY_TIMEOUT).await?.execute(sql.clone()).await?;
        }
        Ok(())
    }

    /// Waits until the commit delay of `member` is on or off, according to `enabled`.
    async fn wait_commit_delay(&self, member: MemberId, enabled: bool) -> Result<()> {
        let name = match self.cluster.engine() {
            EngineKind::Mariadb => "binlog_commit_wait_count",
            _ => "binlog_group_commit_sync_delay",
        };
        let admin = self.admin_targets()?;
        let server = admin.members.iter().find(|target| target.member == member.0).context("find the server")?.database;
        let started = Instant::now();
        loop {
            let mut session = Session::open(&admin, server, REPLY_TIMEOUT).await?;
            let value = session.query_number(&format!("SELECT CAST(@@GLOBAL.{name} AS SIGNED)"), REPLY_TIMEOUT).await?;
            if (value > 0) == enabled {
                return Ok(());
            }
            ensure_in_time!(started.elapsed() < STATUS_TIMEOUT, "{name} of {member} is {value}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}
