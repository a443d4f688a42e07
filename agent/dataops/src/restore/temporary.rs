//! A temporary restore of a whole backup next to the live data, for a single operation.

use anyhow::Context as _;
use regent_core::MemberId;
use regent_engine::Secret;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_sys::file::with_suffix;

use super::plan::RestorePlan;
use super::replay::Restored;
use super::target::{Target, see_room};
use crate::command::cancellable;
use crate::scratch;
use crate::server_cache::modest;

/// Restores into the scratch directory with this `end`, and runs `work` on a server there. Removes the copy whatever happens.
pub(super) async fn with_restored<T>(
    (config, me): (&Config, MemberId),
    end: &str,
    (choice, made): (&RestorePlan, &Secret),
    work: impl AsyncFnOnce(&TemporaryServer, Restored) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let (small, (copy, room)) = (&modest(config), scratch::place(config, end)?);
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    let remove = async || {
        let server = TemporaryServer::open(small, me, &copy, "o").await?;
        super::rollback::remove(&with_suffix(&copy, ".log"))?;
        scratch::remove(server, &copy, data).await
    };
    // What an earlier run has left.
    remove().await?;
    see_room(&room, choice)?;
    let done = cancellable(Box::pin(async {
        let restored = Target::scratch(&copy, room.clone()).restore(config, me, choice, made).await?;
        let server = TemporaryServer::open(small, me, &copy, "o").await?;
        server.start().await?;
        room.guard(work(&server, restored)).await
    }));
    let (done, removed) = (done.await, remove().await);
    done.and_then(|done| removed.map(|()| done))
}
