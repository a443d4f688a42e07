//! A temporary restore of a whole backup next to the live data, for a single operation.

use anyhow::Context as _;
use regent_core::MemberId;
use regent_engine::Secret;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_sys::file::with_suffix;

use super::plan::RestorePlan;
use super::replay::Restored;
use super::target::{TargetDir, check_space};
use crate::command::cancellable;
use crate::scratch;
use crate::server_cache::with_small_cache;

/// Restores into the scratch directory with this `suffix`, and runs `work` on a server there. Always removes the copy.
pub(super) async fn with_restored<T>(
    (config, me): (&Config, MemberId),
    suffix: &str,
    (plan, password): (&RestorePlan, &Secret),
    work: impl AsyncFnOnce(&TemporaryServer, Restored) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let (small_config, (copy, budget)) = (&with_small_cache(config), scratch::locate(config, suffix)?);
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    let remove = async || {
        let server = TemporaryServer::open(small_config, me, &copy, "o").await?;
        super::rollback::remove(&with_suffix(&copy, ".log"))?;
        scratch::remove(server, &copy, data).await
    };
    // Remove leftovers of an earlier run.
    remove().await?;
    check_space(&budget, plan)?;
    let result = cancellable(Box::pin(async {
        let restored = TargetDir::scratch(&copy, budget.clone()).restore(config, me, plan, password).await?;
        let server = TemporaryServer::open(small_config, me, &copy, "o").await?;
        server.start().await?;
        budget.guard(work(&server, restored)).await
    }));
    let (result, removed) = (result.await, remove().await);
    result.and_then(|result| removed.map(|()| result))
}
