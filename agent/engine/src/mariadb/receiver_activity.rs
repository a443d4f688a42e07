//! Tracks traffic from the primary, and the time since the last of it.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use super::Mariadb;
use super::state::{self, Channel, Snapshot};
use crate::types::ReceiverStatus;

/// A part of a transaction that came so long ago does not tell that the rest comes.
const PART_COUNTS: Duration = Duration::from_secs(1);
/// Looks that are further apart were interrupted, for example by a pause of this host.
const LOOKS_INTERRUPTED: Duration = Duration::from_millis(1500);

/// What came from the primary: seen by comparing what the receiver counted at the last look, so as fine as looks are frequent.
#[derive(Default)]
pub(super) struct ReceiverActivity {
    heartbeats: u64,
    /// File and offset in the primary's binlog.
    place: (String, String),
    /// The newest whole transaction.
    received: String,
    at: Option<Instant>,
    /// When a part of the next one came.
    part_at: Option<Instant>,
    looked_at: Option<Instant>,
}

// === impl ReceiverActivity ===

impl ReceiverActivity {
    /// How long nothing came, ms; and whether a transaction is on its way.
    fn look(&mut self, channel: &Channel, now: Instant) -> (u64, bool) {
        let interrupted_at = self.looked_at.replace(now).filter(|at| now.duration_since(*at) > LOOKS_INTERRUPTED);
        // Heartbeats come while there is nothing to send.
        let whole = self.received != channel.received || self.heartbeats != channel.heartbeats;
        let place = (channel.source_log.clone(), channel.source_position.clone());
        let has_news = whole || self.place != place || self.at.is_none();
        if has_news {
            // The news may be as old as the interruption. It counts as such unless the next look finds more.
            (self.at, self.part_at) = (Some(interrupted_at.unwrap_or(now)), (!whole).then_some(now));
            (self.heartbeats, self.place) = (channel.heartbeats, place);
            self.received.clone_from(&channel.received);
        }
        let age = |at: Instant| now.duration_since(at);
        let silent = self.at.filter(|_| !has_news).map_or(Duration::ZERO, age);
        (u64::try_from(silent.as_millis()).unwrap_or(u64::MAX), self.part_at.is_some_and(|at| age(at) < PART_COUNTS))
    }
}

// === impl Mariadb ===

impl Mariadb {
    pub(super) fn receiver(&self, now: &Snapshot, channel: &Channel) -> ReceiverStatus {
        let applied = state::reached(&now.slave_pos, &channel.received);
        let (silent_ms, receives) = self.heard.lock().unwrap_or_else(PoisonError::into_inner).look(channel, Instant::now());
        ReceiverStatus {
            connected: channel.connected(),
            stopped: channel.receiver_stopped(),
            // A receiver that is on acknowledges as soon as it is connected again.
            acknowledges: now.acks || now.acks_now,
            silent_ms,
            receives,
            lag_ms: if applied { 0 } else { channel.behind_seconds.unwrap_or(0).max(1) * 1000 },
            unapplied: (channel.delay_seconds == 0).then(|| state::short_of(&now.slave_pos, &channel.received)),
            unapplied_bytes: channel.unapplied_bytes.filter(|_| channel.delay_seconds == 0 && !applied),
            error: match channel.error() {
                none if none.is_empty() && channel.connected() && !channel.applier => "the applier is not running".to_owned(),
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
    fn what_arrived_just_before_a_pause_does_not_hide_the_silence_since() {
        let (mut heard, began) = (ReceiverActivity::default(), Instant::now());
        let mut silent_ms =
            |heartbeats, ms| heard.look(&Channel { heartbeats, ..Channel::default() }, began + Duration::from_millis(ms)).0;
        assert_eq!([silent_ms(1, 0), silent_ms(2, 4000), silent_ms(2, 4200)], [0, 0, 4200]);
        assert_eq!([silent_ms(3, 4400), silent_ms(3, 4600)], [0, 200]);
    }

    #[test]
    fn a_large_transaction_is_seen_on_its_way_until_it_is_whole() {
        let mut heard = ReceiverActivity::default();
        let mut channel = Channel { received: "0-1-7".to_owned(), source_position: "100".to_owned(), ..Channel::default() };
        assert!(!heard.look(&channel, Instant::now()).1);
        channel.source_position = "1048676".to_owned();
        assert!(heard.look(&channel, Instant::now()).1);
        assert!(heard.look(&channel, Instant::now()).1, "the next part may take a moment");
        (channel.source_position, channel.received) = ("2097252".to_owned(), "0-1-8".to_owned());
        assert!(!heard.look(&channel, Instant::now()).1);
        (channel.source_position, channel.heartbeats) = ("2097300".to_owned(), 1);
        assert!(!heard.look(&channel, Instant::now()).1, "there is nothing to send");
    }
}
