//! Uploads the last commits of a primary that has shut down, up to the position that its agent left in a file.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use regent_archive::Error;
use regent_core::message::Role;
use regent_core::state::Outcome;
use regent_node::clock;
use regent_node::state::final_position::{self, FinalPosition};
use tokio::time::{Instant, sleep, timeout};

use super::Archiver;

/// Limits the final upload when this process is exiting.
pub(super) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// If the agent also received the stop signal, its status shows the shutdown within this time.
const SIGNAL_GRACE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn await_final_position(directory: &Path) {
    loop {
        sleep(POLL_INTERVAL).await;
        if final_position::read(directory).is_some() {
            return;
        }
    }
}

impl Archiver {
    pub(super) fn final_position(&self) -> Option<FinalPosition> {
        final_position::read(self.config.exchange())
    }

    /// Uploads the remaining WAL or binlog if the local server has shut down as primary. Returns whether it attempted an upload.
    pub(super) async fn upload_last_commits(&mut self) -> anyhow::Result<bool> {
        let Some(end) = self.final_position() else { return Ok(false) };
        let Some(view) = self.last_view.clone() else { return Ok(false) };
        // Skip the upload if a later primary has served: it archives these commits, and the local files may have been replaced.
        let has_successor = view.history.iter().any(|entry| entry.epoch > end.epoch && entry.outcome == Outcome::Served);
        let is_current = (&view.cluster_id, view.life) == (&end.cluster_id, end.incarnation) && !has_successor;
        if is_current {
            let at = clock::from_unix_ms(end.at_ms).context("the final position has an invalid time")?;
            // With this fixed time, a stopped primary never accepts a gap. That would only make these commits unrestorable, while a
            // replica may still fill it after the next start.
            let primary = self.primary_info(&view, end.epoch, end.position, at);
            match self.upload(&view, &primary).await {
                Ok(()) => tracing::info!(position = %primary.held, "Archived the last commit before the shutdown"),
                // Without a lease, a new primary is indistinguishable from another copy of the cluster, so only warn.
                Err(Error::Forked(_)) => tracing::warn!("Another primary writes to the archive: the last commits stay here"),
                Err(error) => return Err(error.into()),
            }
        }
        if let Err(error) = final_position::remove(self.config.exchange()) {
            tracing::debug!(%error, "Cannot remove the final position");
        }
        Ok(is_current)
    }

    /// Uploads the last commits and writes the status before the process exits.
    pub(super) async fn finish(&mut self) {
        let _timed_out = timeout(self.config.switchover_timeout() + self.config.stop_timeout(), self.await_primary_stop()).await;
        if let Err(error) =
            timeout(UPLOAD_TIMEOUT, self.upload_last_commits()).await.unwrap_or_else(|_| Err(anyhow!("timed out")))
        {
            tracing::error!("The last commits are not archived until the next start: {error:#}");
        }
        self.status.write().await;
    }

    /// Waits for the local primary to stop. When all processes get SIGTERM at once, it still accepts writes for a moment. A
    /// replica may even be promoted in that moment.
    async fn await_primary_stop(&mut self) {
        let started = Instant::now();
        loop {
            let is_early = started.elapsed() < SIGNAL_GRACE;
            let Ok(view) = self.fetch_view().await else { return };
            let me = view.named(&self.config.member.name).filter(|me| me.epoch == view.epoch && view.primary == Some(me.id));
            // Keep waiting while the member is leaving, because PostgreSQL's final position is read after the server has exited.
            let is_expected = is_early || me.is_some_and(|me| me.leaving || (me.role == Role::Primary && view.stopped));
            if !is_expected || self.final_position().is_some() {
                return;
            }
            sleep(SIGNAL_GRACE).await;
        }
    }
}
