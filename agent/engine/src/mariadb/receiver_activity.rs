//! Tracks how long ago the replica last received anything from the primary.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use super::Mariadb;
use regent_core::Reason;

use super::state::{self, Channel, ServerState};
use crate::types::ReceiverStatus;

/// After this time, a partly received transaction no longer counts as being in transfer.
const PARTIAL_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A longer gap means that polling was interrupted, for example by a pause of this host.
const MAX_POLL_GAP: Duration = Duration::from_millis(1500);

/// Detects traffic by comparing the receiver's counters between polls, so its resolution is the poll interval.
#[derive(Default)]
pub(super) struct ReceiverActivity {
    heartbeats: u64,
    /// File and offset in the primary's binlog.
    file_pos: (String, String),
    /// The newest complete transaction.
    received_gtids: String,
    traffic_at: Option<Instant>,
    /// When a part of the next transaction last arrived.
    partial_received_at: Option<Instant>,
    polled_at: Option<Instant>,
}

impl ReceiverActivity {
    /// Returns the milliseconds since the last traffic, and whether a transaction is in transfer.
    fn observe(&mut self, channel: &Channel, now: Instant) -> (u64, bool) {
        let interrupted_at = self.polled_at.replace(now).filter(|at| now.duration_since(*at) > MAX_POLL_GAP);
        // The primary sends heartbeats only when idle, so a heartbeat also means that no transaction is in transfer.
        let complete = self.received_gtids != channel.received_gtids || self.heartbeats != channel.received_heartbeats;
        let file_pos = (channel.source_log.clone(), channel.source_position.clone());
        let has_traffic = complete || self.file_pos != file_pos || self.traffic_at.is_none();
        if has_traffic {
            // After a polling gap, date the traffic to the start of the gap. The next poll corrects this if more has arrived.
            (self.traffic_at, self.partial_received_at) = (Some(interrupted_at.unwrap_or(now)), (!complete).then_some(now));
            (self.heartbeats, self.file_pos) = (channel.received_heartbeats, file_pos);
            self.received_gtids.clone_from(&channel.received_gtids);
        }
        let age = |at: Instant| now.duration_since(at);
        let idle = self.traffic_at.filter(|_| !has_traffic).map_or(Duration::ZERO, age);
        (
            u64::try_from(idle.as_millis()).unwrap_or(u64::MAX),
            self.partial_received_at.is_some_and(|at| age(at) < PARTIAL_TRANSACTION_TIMEOUT),
        )
    }
}

impl Mariadb {
    pub(super) fn receiver_status(&self, state: &ServerState, channel: &Channel) -> ReceiverStatus {
        let applied = state::has_reached(&state.slave_pos, &channel.received_gtids);
        let (silent_ms, receives) =
            self.receiver_activity.lock().unwrap_or_else(PoisonError::into_inner).observe(channel, Instant::now());
        ReceiverStatus {
            connected: channel.connected(),
            stopped: channel.receiver_stopped(),
            // A receiver with semi-sync enabled counts too, because it acknowledges as soon as it reconnects.
            acknowledges: state.acks_enabled || state.acks_active,
            silent_ms,
            receives,
            lag_ms: if applied { 0 } else { channel.behind_seconds.unwrap_or(0).max(1) * 1000 },
            unapplied: (channel.delay_seconds == 0)
                .then(|| state::transactions_behind(&state.slave_pos, &channel.received_gtids)),
            unapplied_bytes: channel.unapplied_bytes.filter(|_| channel.delay_seconds == 0 && !applied),
            error: match channel.error() {
                error if channel.applier_errno != 0 => Reason::ApplierStopped.tag(error),
                none if none.is_empty() && channel.connected() && !channel.applying => {
                    Reason::ApplierStopped.tag("the applier is not running")
                }
                error => error,
            },
            diverged: channel.diverged(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_first_seen_after_a_polling_gap_does_not_hide_receiver_idle_time() {
        let (mut activity, started) = (ReceiverActivity::default(), Instant::now());
        let mut silent_ms = |heartbeats, ms| {
            activity
                .observe(&Channel { received_heartbeats: heartbeats, ..Channel::default() }, started + Duration::from_millis(ms))
                .0
        };
        assert_eq!([silent_ms(1, 0), silent_ms(2, 4000), silent_ms(2, 4200)], [0, 0, 4200]);
        assert_eq!([silent_ms(3, 4400), silent_ms(3, 4600)], [0, 200]);
    }

    #[test]
    fn large_transaction_is_in_transfer_until_complete() {
        let mut activity = ReceiverActivity::default();
        let mut channel = Channel { received_gtids: "0-1-7".to_owned(), source_position: "100".to_owned(), ..Channel::default() };
        assert!(!activity.observe(&channel, Instant::now()).1);
        channel.source_position = "1048676".to_owned();
        assert!(activity.observe(&channel, Instant::now()).1);
        assert!(activity.observe(&channel, Instant::now()).1, "the transfer stays active between parts");
        (channel.source_position, channel.received_gtids) = ("2097252".to_owned(), "0-1-8".to_owned());
        assert!(!activity.observe(&channel, Instant::now()).1);
        (channel.source_position, channel.received_heartbeats) = ("2097300".to_owned(), 1);
        assert!(!activity.observe(&channel, Instant::now()).1, "a heartbeat means that nothing is in transfer");
    }
}
