//! Partial restore of the dropped table while the cluster keeps serving.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_core::EngineKind;

use super::{Scenario, log_step, verify};
use crate::workload::{Session, TABLE};

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

impl Scenario {
    /// Restores the table into a separate schema, into a file, and into its original schema.
    pub(super) async fn restore_table(&self, target_time: &str, target_ns: u64) -> Result<()> {
        let started = Instant::now();
        let primary = self.cluster.primary().await?;
        let name = format!("app.{TABLE}");
        let args = ["restore", "--only", &name, "--at", target_time];
        self.run_regent(primary, &args).await?;
        self.check_copy_readable().await?;
        verify::check_rows(&self.write_log, &self.row_ids(&self.restored_table_name()).await?, target_ns)?;
        log_step("restored the table as a copy, with every row of the recovery target", started);
        ensure!(self.run_regent(primary, &args).await.is_err(), "a copy was replaced");

        let file = self.cluster.base_dir().join("table.sql");
        let path = file.display().to_string();
        self.run_regent(primary, &[&args[..], &["--into-file", &path]].concat()).await?;
        let text = std::fs::read(&file).context("read the file")?;
        ensure!(String::from_utf8_lossy(&text).contains(TABLE), "{path} has {} bytes and no table", text.len());

        let schema = if self.cluster.engine() == EngineKind::Postgres { "public" } else { "app" };
        self.run_regent(primary, &[&args[..], &["--as", schema]].concat()).await?;
        verify::check_rows(&self.write_log, &self.row_ids(TABLE).await?, target_ns)?;
        log_step("restored the table to its original location", started);
        Ok(())
    }

    /// Checks that the application account, which may read the original table, can read the restored copy.
    pub(super) async fn check_copy_readable(&self) -> Result<()> {
        self.row_ids(&self.restored_table_name()).await.map(drop).context("the application reads the copy")
    }

    fn restored_table_name(&self) -> String {
        let schema = if self.cluster.engine() == EngineKind::Postgres { "public_restored" } else { "app_restored" };
        format!("{schema}.{TABLE}")
    }

    async fn row_ids(&self, table: &str) -> Result<BTreeSet<u64>> {
        let target = self.targets.members.first().context("a member")?;
        let mut session = Session::open(&self.targets, target.router, QUERY_TIMEOUT).await?;
        Ok(session.query_numbers(&format!("SELECT id FROM {table}"), QUERY_TIMEOUT).await?.into_iter().collect())
    }
}
