//! The table into which the clients write, read directly on the primary.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use regent_core::MemberId;
use regent_core::view::ClusterView;

use super::STEP_TIMEOUT;
use crate::workload::{Session, Targets};

pub(super) struct Table(Session);

impl Table {
    pub(super) async fn open(targets: &Targets, view: &ClusterView) -> Result<Self> {
        let primary = targets.members.iter().find(|target| Some(MemberId(target.member)) == view.primary);
        let address = primary.context("find the primary's address")?.database;
        Ok(Self(Session::open(targets, address, STEP_TIMEOUT).await.context("connect to the primary")?))
    }

    /// Recreates the table, because rows of an earlier run have the same IDs and would hide a lost write.
    pub(super) async fn recreate(&mut self) -> Result<()> {
        self.execute("DROP TABLE IF EXISTS regent_apps").await?;
        self.execute("CREATE TABLE regent_apps (id bigint PRIMARY KEY)").await
    }

    pub(super) async fn ids(&mut self) -> Result<BTreeSet<u64>> {
        Ok(self.0.query_numbers("SELECT id FROM regent_apps", STEP_TIMEOUT).await?.into_iter().collect())
    }

    pub(super) async fn delete(&mut self, id: u64) -> Result<()> {
        self.execute(&format!("DELETE FROM regent_apps WHERE id = {id}")).await
    }

    async fn execute(&mut self, sql: &str) -> Result<()> {
        let context = || format!("run `{sql}`");
        tokio::time::timeout(STEP_TIMEOUT, self.0.execute(sql.to_owned())).await.with_context(context)?.with_context(context)
    }
}
