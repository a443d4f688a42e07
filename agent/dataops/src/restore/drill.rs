//! The restore drill: a real restore into a scratch directory, whose outcome the backup status shows.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use regent_archive::Place;
use regent_core::MemberId;
use regent_core::backup::Drill;
use regent_node::clock;
use regent_node::config::Config;

use super::made;
use super::plan::RestorePlan;
use super::temporary::{self, Cancelled};
use crate::scratch;

/// For reading all tables.
const LONG: Duration = Duration::from_secs(24 * 3600);
/// The status shows this many characters of an error.
const SHOWN: usize = 600;

/// Restores everything that was archived, reads every table, and removes the copy.
pub(super) async fn run(config: &Config, me: MemberId, choice: &RestorePlan) -> anyhow::Result<()> {
    let _claim = scratch::Claim::take(config, scratch::DRILL)?;
    let (began, password) = (Instant::now(), made(config, me)?);
    let drilled = temporary::with_restored((config, me), scratch::DRILL, (choice, &password), async |server| {
        let took = began.elapsed();
        Ok((took, server.engine().alone().context("this engine has no drill")?.read_all(LONG).await?))
    });
    match Box::pin(drilled).await {
        Ok((took, tables)) => {
            choice
                .place
                .record_drill(&outcome(config, choice, took))
                .await
                .context("the drill passed, but its outcome was not stored")?;
            println!("The drill passed: the restore took {:.1} s, and {tables} tables were read.", took.as_secs_f64());
            Ok(())
        }
        Err(error) => {
            if !error.is::<Cancelled>() {
                record_failure(&choice.place, outcome(config, choice, began.elapsed()), &error).await;
            }
            Err(error)
        }
    }
}

pub(super) fn outcome(config: &Config, choice: &RestorePlan, took: Duration) -> Drill {
    Drill {
        at_ms: clock::wall_ms(),
        member: config.member.name.clone(),
        base: choice.base.id.to_string(),
        log_bytes: choice.log(),
        duration_ms: took.as_millis().try_into().unwrap_or(u64::MAX),
        error: String::new(),
    }
}

/// Whoever restores may have read access only, so a failed upload is not an error.
pub(crate) async fn record_failure(place: &Place, drill: Drill, error: &anyhow::Error) {
    let error = format!("{error:#}").split_whitespace().collect::<Vec<_>>().join(" ").chars().take(SHOWN).collect();
    if let Err(error) = place.record_drill(&Drill { error, ..drill }).await {
        tracing::warn!(%error, "The backup status will not show this failure");
    }
}
