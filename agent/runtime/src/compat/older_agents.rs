//! Keeps the Raft log readable for older agents, in case of a downgrade.

use std::sync::Arc;
use std::time::Duration;

use regent_core::Settings;

use crate::shared::Shared;

/// Enough for a Raft snapshot of a few KiB on a busy disk.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Compacts the Raft log when the settings become [backward compatible](Settings::are_backward_compatible) again. Older agents
/// cannot read a log that contains incompatible settings anywhere.
pub(crate) fn on_settings_change(shared: &Arc<Shared>, before: &Settings, after: &Settings) {
    let dropped_tolerance = before.stall_tolerance_ms > 0 && after.stall_tolerance_ms == 0;
    if dropped_tolerance || (!before.are_backward_compatible() && after.are_backward_compatible()) {
        compact_log(shared);
    }
}

/// Compacts the Raft log, which removes the entries that older agents cannot read.
pub(crate) fn compact_log(shared: &Arc<Shared>) {
    let shared = Arc::clone(shared);
    crate::task::spawn(async move {
        match shared.consensus().compact_log(SNAPSHOT_TIMEOUT).await {
            Ok(()) => tracing::info!("The Raft log is readable by older agents again"),
            Err(error) => {
                tracing::warn!(error, "An older agent could not read this member's Raft log yet: restart this agent first")
            }
        }
    });
}
