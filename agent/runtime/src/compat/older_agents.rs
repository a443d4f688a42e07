//! Keeps the Raft log readable for older agents, in case of a downgrade.

use std::sync::Arc;
use std::time::Duration;

use regent_core::Settings;

use crate::shared::Shared;

/// For a snapshot of some KiB, on a disk that has other things to do.
const SNAPSHOT: Duration = Duration::from_secs(30);

/// No older agent can read settings that are not [plain](Settings::are_plain), wherever they stand in the log: once the cluster has gone back
/// to plain ones, what came before is removed.
pub(crate) fn can_read(shared: &Arc<Shared>, before: &Settings, now: &Settings) {
    let dropped_tolerance = before.stall_tolerance_ms > 0 && now.stall_tolerance_ms == 0;
    if dropped_tolerance || (!before.are_plain() && now.are_plain()) {
        forget(shared);
    }
}

/// Compacts the Raft log, which removes the entries that older agents cannot read.
pub(crate) fn forget(shared: &Arc<Shared>) {
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        match shared.consensus().forget_past(SNAPSHOT).await {
            Ok(()) => tracing::info!("The Raft log is readable by older agents again"),
            Err(error) => {
                tracing::warn!(error, "An older agent could not read this member's Raft log yet: restart this agent first")
            }
        }
    });
}
