//! Brings the archive up to a replica that was just cloned, or has reset its binlog.
//!
//! A new primary archives from its own WAL or binlog, which begins at that point. If the archive ended before it, the
//! loss of the old primary would leave a gap.

use std::time::Duration;

use anyhow::Context as _;
use regent_core::MemberId;
use regent_node::clock::wall_ms;
use regent_node::state::backup_status::UPLOAD_FILE;
use regent_sys::file::write_shared;
use tokio::time::{sleep, timeout};

use super::log_retention::read_status;
use super::restore::is_archiver_running;
use crate::operations::blocking;
use crate::operations::peer::{self, Request};
use crate::shared::Shared;

/// A second copy of the data matters more than an archive without a gap, so a slow repository delays a clone only this long.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Has `primary` upload its log. A clone calls it after the copy has ended, and before it can be promoted.
pub(crate) async fn request(shared: &Shared, primary: MemberId) {
    if let Err(error) = peer::call_other::<()>(shared, primary, Request::ArchiveNow, TIMEOUT).await {
        tracing::info!(error, "The archive may not have reached this replica yet");
    }
}

/// Returns once this primary's archiver has uploaded all that was written before the call, or at once without an archiver.
pub(crate) async fn flush(shared: &Shared) -> anyhow::Result<()> {
    let since = Some(wall_ms());
    let upload = async {
        // One round may not be enough, because it uses a position that the agent has read a moment earlier.
        while is_archiver_running(shared).await && read_status(shared).await.is_some_and(|status| status.stored_ms < since) {
            let request = shared.exchange_dir.join(UPLOAD_FILE);
            blocking(move || Ok(write_shared(&request, "")?)).await?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    timeout(TIMEOUT, upload).await.context("the upload takes too long")?
}
