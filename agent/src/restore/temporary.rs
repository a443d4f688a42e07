//! A whole backup, restored beside the live data for one piece of work.

use anyhow::Context as _;
use regent_core::MemberId;
use regent_engine::Secret;
use regent_sys::file::with_suffix;
use tokio::signal::unix::{SignalKind, signal};

use super::base::modest;
use super::choice::Choice;
use super::scratch::{self};
use super::target::{Target, see_room};
use crate::config::Config;
use crate::private::Private;

#[derive(Debug, thiserror::Error)]
#[error("cancelled by a signal")]
pub(super) struct Cancelled;

/// Restores into the scratch directory with this `end`, and runs `work` on a server there. Removes the copy whatever happens.
pub(super) async fn with_restored<T>(
    (config, me): (&Config, MemberId),
    end: &str,
    (choice, made): (&Choice, &Secret),
    work: impl AsyncFnOnce(&Private) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let (config, (copy, room)) = (&modest(config), scratch::place(config, end)?);
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    let remove = async || {
        let server = Private::open(config, me, &copy, "o").await?;
        super::aside::remove(&with_suffix(&copy, ".log"))?;
        scratch::remove(server, &copy, data).await
    };
    // What an earlier run has left.
    remove().await?;
    see_room(&room, choice)?;
    let done = cancellable(Box::pin(async {
        Target::scratch(&copy, room.clone()).restore(config, me, choice, made).await?;
        let server = Private::open(config, me, &copy, "o").await?;
        server.start().await?;
        room.guard(work(&server)).await
    }));
    let (done, removed) = (done.await, remove().await);
    done.and_then(|done| removed.map(|()| done))
}

async fn cancellable<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        biased;
        _ = interrupt.recv() => Err(Cancelled.into()),
        _ = terminate.recv() => Err(Cancelled.into()),
        done = work => done,
    }
}
