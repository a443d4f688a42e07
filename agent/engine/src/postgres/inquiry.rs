//! Diagnoses a receiver that is not streaming by querying the primary, because the replica reports the cause only in its log.
//!
//! The member's replication account may read, in the database `postgres` of the primary, the timeline, its history and the
//! names of the WAL segments (it could copy all of that anyway). A replica cannot follow when its last whole record is not
//! on the primary's history, or when the primary no longer has the segment that comes next.

use std::time::Duration;

use regent_core::position::{Lsn, WalPosition};
use regent_core::{MemberId, Reason};
use tokio::time::Instant;

use super::session::{Call, Lease, Target};
use super::{Postgres, wal};
use crate::error::EngineError;

/// Longest inquiry.
const LIMIT: Duration = Duration::from_secs(2);

/// What came out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing stands against following: it will connect again by itself.
    CanFollow,
    /// Only another copy helps.
    Diverged(String),
    /// So it does, and only a whole one: the primary no longer has what we need.
    Recycled(String),
    /// The primary did not answer, or is none (yet).
    Unknown(String),
}

// === impl Verdict ===

impl Verdict {
    pub(super) fn words(self) -> String {
        match self {
            Self::CanFollow => Reason::ReplicaDisconnected.tag("not connected to the primary"),
            Self::Diverged(why) | Self::Recycled(why) | Self::Unknown(why) => why,
        }
    }
}

// === impl Postgres ===

impl Postgres {
    /// Begins an inquiry if the stream has been down for `after` and none was made for as long; its verdict is in a later
    /// status.
    pub(super) fn inquire_if_due(&self, reported: &WalPosition, after: Duration) {
        let mut memory = self.memory();
        let down = memory.streamed.is_some_and(|since| since.elapsed() >= after);
        let due = memory.inquired.is_none_or(|last| last.elapsed() >= after.max(LIMIT));
        let Some((host, port)) = memory.upstream.clone().filter(|_| down && due) else { return };
        memory.inquired = Some(Instant::now());
        drop(memory);
        let source = self.config.wire.source();
        let primary = Target::to_member(&self.config, source, &host, port);
        // Of another site a replica is followed.
        let relayed = source.is_some_and(MemberId::is_outside);
        let (local, shared, upstream, reported) =
            (self.status.target().clone(), self.shared.clone(), Some((host, port)), reported.clone());
        tokio::spawn(async move {
            let call = Call::new("ask the primary why it does not stream", LIMIT);
            let verdict = inquire(&local, (&primary, relayed), &reported, call)
                .await
                .unwrap_or_else(|error| Verdict::Unknown(format!("{error}: check both servers' logs")));
            let mut memory = shared.lock().expect("nothing panics while it holds the memory");
            if memory.upstream == upstream {
                tracing::info!(?verdict, "the receiver is not streaming");
                memory.verdict = Some(verdict);
            }
        });
    }
}

async fn inquire(
    local: &Target,
    (primary, relayed): (&Target, bool),
    reported: &WalPosition,
    call: Call,
) -> Result<Verdict, EngineError> {
    let mut local = local.connect(call).await?;
    let progress = wal::progress(&mut local).await?;
    let mut ours = reported.clone();
    // The end of the last whole record: what was received beyond it is overwritten. Same timeline, never more than reported.
    if progress.all_replayed() {
        ours = wal::held(&mut local, &progress).await?;
    }
    let learned = wal::learned(&mut local, ours.timeline).await?;
    let mut session = primary.connect(call).await?;
    judge(&mut session, &ours, &learned, relayed).await
}

/// `learned`: timelines that we know of and hold nothing on. `relayed`: a standby may send what it receives itself.
async fn judge(primary: &mut Lease<'_>, ours: &WalPosition, learned: &[u32], relayed: bool) -> Result<Verdict, EngineError> {
    let progress = wal::progress(primary).await?;
    if progress.in_recovery && !relayed {
        return Ok(Verdict::Unknown("the upstream server is not a primary".to_owned()));
    }
    let row = primary
        .row(
            "SELECT (SELECT setting FROM pg_settings WHERE name = 'wal_segment_size') AS segment, \
             current_setting('wal_keep_size') AS kept, current_setting('max_slot_wal_keep_size') AS most",
        )
        .await?;
    let theirs = wal::reported(primary, &progress).await?;
    if progress.in_recovery && is_behind(&theirs, ours, learned) {
        let why = format!("the upstream standby is on timeline {}, but a later one is known", theirs.timeline);
        return Ok(Verdict::Unknown(why));
    }
    let ahead = !progress.in_recovery && ours.timeline == theirs.timeline && ours.lsn > theirs.lsn;
    if !wal::can_follow(ours, &theirs) || ahead {
        return Ok(Verdict::Diverged(format!("this server's history ends at {ours}, which is not on the primary's at {theirs}")));
    }
    // Our server asks for the newest timeline that it has heard of, until it starts again.
    if let Some(lost) = learned.iter().find(|learned| !is_on(**learned, &theirs)) {
        return Ok(Verdict::Diverged(format!("it waits for timeline {lost}, which is not on the primary's history")));
    }
    let size = row.parse::<u64>("segment").filter(|size| *size > 0).unwrap_or(16 << 20);
    let number = ours.lsn.0 / size;
    let per_file = (1_u64 << 32) / size;
    let name = format!("{:08X}{:08X}", number / per_file, number % per_file);
    // Of whichever timeline: a fork copies the segment. Later segments exist, so a missing one was removed.
    let sql = format!("SELECT 1 FROM pg_ls_waldir() WHERE length(name) = 24 AND substr(name, 9) = '{name}'");
    if primary.rows(&sql).await?.is_empty() && number < theirs.lsn.0 / size {
        let (kept, most) = (row.text("kept"), row.text("most"));
        let limit = if most == "-1" { String::new() } else { format!(" and max_slot_wal_keep_size ({most})") };
        let why = format!(
            "the primary has removed the WAL segment {name} that this replica needs next: raise its wal_keep_size \
                 ({kept}){limit}"
        );
        return Ok(Verdict::Recycled(why));
    }
    if let Some((next, fork)) = way_out(ours.timeline, &theirs) {
        // A primary sends the segment with the fork from the next timeline's file. There is none when it learned of that timeline
        // and never received it; its archiver may have renamed it, too.
        let number = fork.0 / size;
        let name = format!("{next:08X}{:08X}{:08X}", number / per_file, number % per_file);
        if fork.0 % size != 0 && primary.rows(&format!("SELECT 1 FROM pg_ls_waldir() WHERE name = '{name}'")).await?.is_empty() {
            return Ok(Verdict::Diverged(format!(
                "the primary has no WAL segment {name}, which this replica needs to switch timelines"
            )));
        }
    }
    Ok(Verdict::CanFollow)
}

/// Whether a standby may get in a moment what we hold, or have heard of: later timelines have higher numbers.
fn is_behind(theirs: &WalPosition, ours: &WalPosition, learned: &[u32]) -> bool {
    learned.iter().chain([&ours.timeline]).any(|timeline| *timeline > theirs.timeline)
}

fn is_on(timeline: u32, theirs: &WalPosition) -> bool {
    theirs.timeline == timeline || theirs.ancestors.iter().any(|(ancestor, _)| *ancestor == timeline)
}

/// The timeline that follows `ours` in the history of `theirs`, and where it begins.
fn way_out(ours: u32, theirs: &WalPosition) -> Option<(u32, Lsn)> {
    let at = theirs.ancestors.iter().position(|(timeline, _)| *timeline == ours)?;
    let next = theirs.ancestors.get(at + 1).map_or(theirs.timeline, |(timeline, _)| *timeline);
    Some((next, theirs.ancestors[at].1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_that_has_not_heard_of_a_promotion_yet_condemns_nobody() {
        let on = |timeline| WalPosition { timeline, lsn: Lsn(90), ancestors: Vec::new() };
        assert!(is_behind(&on(7), &on(8), &[]) && is_behind(&on(7), &on(7), &[8]));
        assert!(!is_behind(&on(8), &on(7), &[8]) && !is_behind(&on(9), &on(8), &[]));
    }

    #[test]
    fn a_timeline_is_left_by_the_one_that_comes_next_in_the_primarys_history() {
        let theirs = WalPosition { timeline: 9, lsn: Lsn(90), ancestors: vec![(7, Lsn(50)), (8, Lsn(60))] };
        assert_eq!(way_out(7, &theirs), Some((8, Lsn(50))));
        assert_eq!(way_out(8, &theirs), Some((9, Lsn(60))));
        assert_eq!(way_out(9, &theirs), None);
    }
}
