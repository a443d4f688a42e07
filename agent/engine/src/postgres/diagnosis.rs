//! Diagnoses a receiver that is not streaming by querying the primary, because the replica reports the cause only in its log.
//!
//! The member's replication account reads the primary's timeline, timeline history and WAL segment names in the database
//! `postgres` (it could copy all of them anyway). A replica cannot follow if its last complete record is not on the primary's
//! history, or if the primary no longer has the next segment.

use std::time::Duration;

use regent_core::position::{Lsn, WalPosition};
use regent_core::{MemberId, Reason};
use tokio::time::Instant;

use super::session::{Call, SessionGuard, Target};
use super::{Postgres, wal};
use crate::error::EngineError;

const INTERVAL: Duration = Duration::from_secs(2);
/// A login and several queries, which may cross a slow link.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Diagnosis {
    /// Nothing prevents replication: the receiver will reconnect by itself.
    CanFollow,
    /// The replica has diverged from the primary's timeline history, and needs a rewind or a reclone.
    Diverged(String),
    /// The primary has removed WAL that the replica needs, so only a full reclone helps.
    WalRemoved(String),
    /// The upstream did not reply, or is not a primary (yet).
    Unknown(String),
}

impl Diagnosis {
    pub(super) fn message(self) -> String {
        match self {
            Self::CanFollow => Reason::ReplicaDisconnected.tag("not connected to the primary"),
            Self::Diverged(reason) | Self::WalRemoved(reason) | Self::Unknown(reason) => reason,
        }
    }
}

impl Postgres {
    /// Starts a background diagnosis if the stream has been down for `delay` and none ran in that time. A later status poll
    /// reports the result.
    pub(super) fn diagnose_if_due(&self, reported: &WalPosition, delay: Duration) {
        let mut state = self.state();
        let is_down = state.last_streamed.is_some_and(|since| since.elapsed() >= delay);
        let is_due = state.diagnosed_at.is_none_or(|last| last.elapsed() >= delay.max(INTERVAL));
        let Some((host, port)) = state.upstream.clone().filter(|_| is_down && is_due) else { return };
        state.diagnosed_at = Some(Instant::now());
        drop(state);
        let source = self.config.wire.source();
        let primary = Target::to_member(&self.config, source, &host, port);
        // An upstream on another site may itself be a standby.
        let cascading = source.is_some_and(MemberId::is_source);
        let (local, shared, upstream, reported) =
            (self.status.target().clone(), self.state.clone(), Some((host, port)), reported.clone());
        tokio::spawn(async move {
            let call = Call::new("ask the primary why it does not stream", QUERY_TIMEOUT);
            let diagnosis = diagnose(&local, (&primary, cascading), &reported, call)
                .await
                .map_err(super::directory::explain_lockout)
                .unwrap_or_else(|error| Diagnosis::Unknown(format!("{error}: check both servers' logs")));
            let mut state = shared.lock().expect("nothing panics while it holds the memory");
            if state.upstream == upstream && state.streaming_since.is_none_or(|since| since.elapsed() < INTERVAL) {
                tracing::info!(?diagnosis, "the receiver is not streaming");
                state.diagnosis = Some(diagnosis);
            }
        });
    }
}

async fn diagnose(
    local: &Target,
    (primary, cascading): (&Target, bool),
    reported: &WalPosition,
    call: Call,
) -> Result<Diagnosis, EngineError> {
    let mut local = local.connect(call).await?;
    let progress = wal::progress(&mut local).await?;
    let mut replica = reported.clone();
    // Compare the end of the last complete record, because streaming overwrites any partial record after it. That position is on
    // the timeline of `reported`, and not past its LSN.
    if progress.all_replayed() {
        replica = wal::replayed_position(&mut local, &progress).await?;
    }
    let newer = wal::newer_timelines(&mut local, replica.timeline).await?;
    let mut session = primary.connect(call).await?;
    compare_with_upstream(&mut session, &replica, &newer, cascading).await
}

/// `newer`: timelines of which the replica has the history file but no WAL. `cascading`: the upstream may be a standby.
async fn compare_with_upstream(
    primary: &mut SessionGuard<'_>,
    replica: &WalPosition,
    newer: &[u32],
    cascading: bool,
) -> Result<Diagnosis, EngineError> {
    let progress = wal::progress(primary).await?;
    if progress.in_recovery && !cascading {
        return Ok(Diagnosis::Unknown("the upstream server is not a primary".to_owned()));
    }
    let row = primary
        .row(
            "SELECT (SELECT setting FROM pg_settings WHERE name = 'wal_segment_size') AS segment, \
             current_setting('wal_keep_size') AS kept, current_setting('max_slot_wal_keep_size') AS most",
        )
        .await?;
    let upstream = wal::reported_position(primary, &progress).await?;
    if progress.in_recovery && is_behind(&upstream, replica, newer) {
        let reason = format!("the upstream standby is on timeline {}, but a later one is known", upstream.timeline);
        return Ok(Diagnosis::Unknown(reason));
    }
    let ahead = !progress.in_recovery && replica.timeline == upstream.timeline && replica.lsn > upstream.lsn;
    if !wal::can_follow(replica, &upstream) || ahead {
        return Ok(Diagnosis::Diverged(format!(
            "this server's history ends at {replica}, which is not on the primary's at {upstream}"
        )));
    }
    // An abandoned timeline counts as divergence: until it restarts, the replica requests the newest timeline that it knows of.
    if let Some(abandoned) = newer.iter().find(|newer| !is_in_history(**newer, &upstream)) {
        return Ok(Diagnosis::Diverged(format!("it waits for timeline {abandoned}, which is not on the primary's history")));
    }
    let size = row.parse::<u64>("segment").filter(|size| *size > 0).unwrap_or(16 << 20);
    let number = replica.lsn.0 / size;
    let segments_per_4gib = (1_u64 << 32) / size;
    let name = format!("{:08X}{:08X}", number / segments_per_4gib, number % segments_per_4gib);
    // Look for the segment on any timeline, because a fork copies it. If it is missing and later segments exist, it was removed.
    let sql = format!("SELECT 1 FROM pg_ls_waldir() WHERE length(name) = 24 AND substr(name, 9) = '{name}'");
    if primary.rows(&sql).await?.is_empty() && number < upstream.lsn.0 / size {
        let (keep_size, slot_limit) = (row.text("kept"), row.text("most"));
        let limit = if slot_limit == "-1" { String::new() } else { format!(" and max_slot_wal_keep_size ({slot_limit})") };
        let reason = format!(
            "the primary has removed the WAL segment {name} that this replica needs next: raise its wal_keep_size \
                 ({keep_size}){limit}"
        );
        return Ok(Diagnosis::WalRemoved(reason));
    }
    if let Some((next, fork)) = next_timeline(replica.timeline, &upstream) {
        // A primary sends the fork's segment from the next timeline's file. That file is missing if the primary knew of the
        // timeline but never received it, or if the file was renamed for archiving.
        let number = fork.0 / size;
        let name = format!("{next:08X}{:08X}{:08X}", number / segments_per_4gib, number % segments_per_4gib);
        if fork.0 % size != 0 && primary.rows(&format!("SELECT 1 FROM pg_ls_waldir() WHERE name = '{name}'")).await?.is_empty() {
            return Ok(Diagnosis::Diverged(format!(
                "the primary has no WAL segment {name}, which this replica needs to switch timelines"
            )));
        }
    }
    Ok(Diagnosis::CanFollow)
}

/// Whether an upstream standby has yet to reach a timeline that the replica knows. Later timelines have higher IDs.
fn is_behind(upstream: &WalPosition, replica: &WalPosition, newer: &[u32]) -> bool {
    newer.iter().chain([&replica.timeline]).any(|timeline| *timeline > upstream.timeline)
}

fn is_in_history(timeline: u32, upstream: &WalPosition) -> bool {
    upstream.timeline == timeline || upstream.ancestors.iter().any(|(ancestor, _)| *ancestor == timeline)
}

/// The timeline after `replica` in the upstream's history, and its fork LSN.
fn next_timeline(replica: u32, upstream: &WalPosition) -> Option<(u32, Lsn)> {
    let at = upstream.ancestors.iter().position(|(timeline, _)| *timeline == replica)?;
    let next = upstream.ancestors.get(at + 1).map_or(upstream.timeline, |(timeline, _)| *timeline);
    Some((next, upstream.ancestors[at].1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstream_standby_on_an_older_timeline_counts_as_behind() {
        let on = |timeline| WalPosition { timeline, lsn: Lsn(90), ancestors: Vec::new() };
        assert!(is_behind(&on(7), &on(8), &[]) && is_behind(&on(7), &on(7), &[8]));
        assert!(!is_behind(&on(8), &on(7), &[8]) && !is_behind(&on(9), &on(8), &[]));
    }

    #[test]
    fn next_timeline_follows_the_upstream_history() {
        let upstream = WalPosition { timeline: 9, lsn: Lsn(90), ancestors: vec![(7, Lsn(50)), (8, Lsn(60))] };
        assert_eq!(next_timeline(7, &upstream), Some((8, Lsn(50))));
        assert_eq!(next_timeline(8, &upstream), Some((9, Lsn(60))));
        assert_eq!(next_timeline(9, &upstream), None);
    }
}
