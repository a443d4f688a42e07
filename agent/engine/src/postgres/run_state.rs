//! What the engine remembers about its server between calls.

use std::collections::BTreeMap;

use regent_core::position::WalPosition;
use tokio::time::Instant;

use super::diagnosis::Diagnosis;
use super::{archiving, cdc, stalled_standby, wal};
use crate::config::Secret;
use crate::traits::Parameters;

/// In-memory state about the server process. No decision depends on it surviving an agent restart.
#[derive(Default)]
pub(super) struct RunState {
    /// How many times this agent has started the server.
    pub(super) start_count: u64,
    /// The host and port that this server replicates from.
    pub(super) upstream: Option<(String, u16)>,
    /// When the receiver was last seen streaming, or first seen not streaming.
    pub(super) last_streamed: Option<Instant>,
    /// Since when every status poll has found the receiver streaming.
    pub(super) streaming_since: Option<Instant>,
    /// Since when every status poll has found WAL replay paused.
    pub(super) paused_since: Option<Instant>,
    pub(super) diagnosed_at: Option<Instant>,
    pub(super) diagnosis: Option<Diagnosis>,
    /// Why the last attempt to follow a primary was refused.
    pub(super) divergence_reason: Option<String>,
    /// The desired `synchronous_standby_names`, whether or not applying it succeeded.
    pub(super) desired_rule: Option<String>,
    /// The kernel's TCP retransmission count at the last check for dead clients.
    pub(super) tcp_retries: Option<u64>,
    /// The `synchronous_standby_names` that all walsenders have loaded.
    pub(super) active_rule: Option<String>,
    /// The `synchronous_standby_names` that a commit was observed to wait for.
    pub(super) proven_rule: Option<String>,
    /// The newest timeline and its history, cached because they cannot be read once the server is stopped.
    pub(super) latest_timeline: Option<(u32, wal::Ancestors)>,
    /// The timeline ID that the next promotion must use, if `skip_timeline_ids` chose it instead of leaving it to the server.
    pub(super) next_timeline: Option<u32>,
    /// The minimum parameter values that this server needs to start as a standby.
    pub(super) min_settings: BTreeMap<String, u64>,
    /// The `ALTER SYSTEM` values to restore at a start. `None` for a temporary server.
    pub(super) overrides: Option<Parameters>,
    /// The databases and roles that override `synchronous_commit` to be asynchronous, as last logged.
    pub(super) async_overrides: String,
    /// Free bytes on the data volume, if known.
    pub(super) free_space: Option<u64>,
    /// The major version of the server binaries, or 0 until it is detected.
    pub(super) major: u32,
    /// The server has just exited because the user's configuration file is invalid.
    pub(super) has_config_error: bool,
    pub(super) stall: stalled_standby::StallState,
    /// The generated application password, while a password reset is pending. The server trusts the agent without a password
    /// until a promotion has written the configured ones.
    pub(super) pending_reset: Option<Secret>,
    pub(super) archive: archiving::ArchiveState,
    /// Whether `archive_mode` was off at the last status query.
    pub(super) is_archive_mode_off: bool,
    pub(super) cdc: cdc::CdcState,
}

impl RunState {
    pub(super) fn cache_timeline(&mut self, position: &WalPosition) {
        if self.latest_timeline.as_ref().is_none_or(|(timeline, _)| *timeline != position.timeline) {
            self.latest_timeline = Some((position.timeline, position.ancestors.clone()));
        }
    }

    pub(super) fn ancestors_of(&self, timeline: u32) -> Option<wal::Ancestors> {
        self.latest_timeline.as_ref().filter(|(known, _)| *known == timeline).map(|(_, ancestors)| ancestors.clone())
    }

    pub(super) fn reset_sync_rule(&mut self) {
        self.active_rule = None;
        self.proven_rule = None;
    }

    pub(super) fn reset_stream(&mut self) {
        self.last_streamed = Some(Instant::now());
        self.streaming_since = None;
        self.paused_since = None;
        self.diagnosed_at = None;
        self.diagnosis = None;
        self.divergence_reason = None;
    }
}
