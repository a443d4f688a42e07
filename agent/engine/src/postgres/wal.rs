//! A server's WAL position: timeline, LSN and timeline history.
//!
//! ```text
//!   timeline 1 ────────────┬─ ─ ─ ─   abandoned
//!                          └────────── timeline 2      00000002.history: "1 <tab> 0/3000000 <tab> reason"
//! ```
//!
//! **Record ends.** A receiver may hold half of a record, and a primary may have flushed half of one. A promotion ends the
//! history at the last *complete* record. The cluster records a minimum position that a member must have to be promoted. If it
//! were inside a record, no later timeline would contain it, and no member could ever be promoted again. That position and
//! [`replayed_position`] are therefore always a record's end: on a standby, the replayed LSN after all local WAL is replayed.
//! Every acknowledged commit is complete, and so precedes it.
//!
//! **Timelines.** `pg_control_checkpoint()` lags, and the newest history file may belong to a timeline that was never received.
//! The server's timeline is the newest that has both a history file and the segment with the server's last byte. Both are needed
//! because a promotion creates the segment first: a server killed in between has a segment of a timeline that never began.

use regent_core::position::{Lsn, WalPosition};
use regent_supervisor::wal::parse_history;

use super::session::{Row, SessionGuard};
use crate::error::{EngineError, Fault};

/// A timeline's ancestors, oldest first, each with the LSN at which the next timeline forked from it.
pub(super) type Ancestors = Vec<(u32, Lsn)>;

/// Every segment's size in bytes is a multiple of this.
const MIN_SEGMENT_BYTES: u64 = 1 << 20;

/// The columns of [`Progress`], for a `SELECT` over `(VALUES (1)) one LEFT JOIN pg_stat_wal_receiver r ON true`.
pub(super) const PROGRESS_COLUMNS: &str = "\
    pg_is_in_recovery()::text AS recovery, \
    CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn()::text END AS flushed, \
    CASE WHEN NOT pg_is_in_recovery() THEN substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END AS timeline, \
    pg_last_wal_receive_lsn()::text AS received, pg_last_wal_replay_lsn()::text AS replayed, \
    r.pid::text AS receiver, r.received_tli::text AS received_tli, r.status AS receiver_status, \
    (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'walreceiver')::text AS receivers, \
    (SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup' LIMIT 1) AS startup_wait, \
    current_setting('primary_conninfo') AS conninfo";

/// The `FROM` clause for [`PROGRESS_COLUMNS`]. It yields one row even if no WAL receiver runs.
pub(super) const FROM_RECEIVER: &str = "FROM (VALUES (1)) AS one LEFT JOIN pg_stat_wal_receiver r ON true";

/// A server's WAL progress, as it reports it.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) in_recovery: bool,
    /// Only on a primary.
    flushed: Option<Lsn>,
    /// Only on a primary.
    timeline: Option<u32>,
    /// The end of the received WAL. Set only on a standby that has streamed since its start. It may be in the middle of a record.
    pub(super) received: Option<Lsn>,
    pub(super) replayed: Option<Lsn>,
    /// Set only while the WAL receiver streams.
    received_timeline: Option<u32>,
    /// The history file of `timeline` or `received_timeline`, if the query used [`with_history`].
    history: Option<String>,
    /// A receiver process exists, even if it is still connecting.
    pub(super) receiver_exists: bool,
    /// The startup process has found no more WAL in any source, and sleeps before it retries.
    pub(super) is_wal_exhausted: bool,
    /// Client queries block the startup process.
    pub(super) is_blocked: bool,
    pub(super) conninfo: String,
}

/// Whether the startup process waits for clients: for their snapshots, their buffer pins or their locks.
pub(super) fn is_replay_blocked(startup_wait: &str) -> bool {
    startup_wait.starts_with("RecoveryConflict") || matches!(startup_wait, "BufferPin" | "BufferCleanup" | "relation")
}

pub(super) async fn oldest_segment_start(session: &mut SessionGuard<'_>) -> Result<Option<Lsn>, EngineError> {
    let sql = "SELECT min(substr(name, 9)) AS segment, pg_size_bytes(current_setting('wal_segment_size'))::text AS size \
               FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'";
    let row = session.row(sql).await?;
    // After the timeline, a name has the high half of the LSN, and the segment's number within that.
    let segment = u64::from_str_radix(row.text("segment"), 16).ok().zip(row.parse::<u64>("size"));
    Ok(segment.map(|(name, size)| Lsn((name >> 32 << 32) + (name & u64::from(u32::MAX)) * size)))
}

pub(super) async fn progress(session: &mut SessionGuard<'_>) -> Result<Progress, EngineError> {
    let row = session.row(&format!("SELECT {PROGRESS_COLUMNS} {FROM_RECEIVER}")).await?;
    Ok(Progress::from_row(&row))
}

/// Adds the current timeline's history file to `select`, which has the columns of [`PROGRESS_COLUMNS`]. This saves
/// [`reported_position`] a second query.
pub(super) fn with_history(select: &str) -> String {
    let name = "CASE WHEN recovery::bool THEN upper(lpad(to_hex(received_tli::int), 8, '0')) ELSE timeline END";
    format!(
        "SELECT *, CASE WHEN {name} NOT IN ('00000000', '00000001') THEN pg_read_file('pg_wal/' || {name} || '.history') END AS history \
         FROM ({select} OFFSET 0) progress"
    )
}

/// The position for status reports: the greater of the received and the replayed LSN.
pub(super) async fn reported_position(session: &mut SessionGuard<'_>, progress: &Progress) -> Result<WalPosition, EngineError> {
    let (timeline, lsn) = match progress.in_recovery {
        true => (progress.received_timeline, progress.received.max(progress.replayed).unwrap_or_default()),
        false => (Some(progress.timeline.unwrap_or_default()), progress.flushed.unwrap_or_default()),
    };
    let Some(timeline) = timeline.filter(|_| lsn.0 != 0) else { return Ok(locate(session, lsn).await?.0) };
    let ancestors = match &progress.history {
        Some(text) => read_history(session, timeline, text)?,
        None => ancestors(session, timeline).await?,
    };
    Ok(if progress.in_recovery { normalize(timeline, lsn, ancestors) } else { WalPosition { timeline, lsn, ancestors } })
}

/// The end of the last complete record, which a failover may rely on. It is final only once all local WAL is replayed.
pub(super) async fn replayed_position(session: &mut SessionGuard<'_>, progress: &Progress) -> Result<WalPosition, EngineError> {
    Ok(locate_replayed(session, progress).await?.0)
}

/// Returns [`replayed_position`], and whether a newer timeline has an unreplayed segment at that position. Such a segment may be
/// partial, yet the server reads it instead of the older timeline's complete segment ([`regent_supervisor::wal`]).
pub(super) async fn locate_replayed(
    session: &mut SessionGuard<'_>,
    progress: &Progress,
) -> Result<(WalPosition, bool), EngineError> {
    locate(session, progress.replayed.unwrap_or_default()).await
}

/// Builds a position from an LSN that this primary returned, by adding the primary's timeline and that timeline's ancestors.
pub(super) async fn position_on_primary(session: &mut SessionGuard<'_>, lsn: Lsn) -> Result<WalPosition, EngineError> {
    let progress = progress(session).await?;
    let timeline = progress.timeline.unwrap_or_default();
    Ok(WalPosition { timeline, lsn, ancestors: ancestors(session, timeline).await? })
}

/// A timeline's ancestors, from its history file.
pub(super) async fn ancestors(session: &mut SessionGuard<'_>, timeline: u32) -> Result<Ancestors, EngineError> {
    if timeline <= 1 {
        return Ok(Ancestors::new());
    }
    let row = session.row(&format!("SELECT pg_read_file('pg_wal/{timeline:08X}.history') AS history")).await?;
    read_history(session, timeline, row.text("history"))
}

fn read_history(session: &SessionGuard<'_>, timeline: u32, text: &str) -> Result<Ancestors, EngineError> {
    let history = parse_history(text).map_err(|line| {
        session.call().error(Fault::Server, format!("the history file of timeline {timeline} has an invalid line: '{line}'"))
    })?;
    Ok(to_ancestors(history))
}

/// The timelines after `current` that have a history file on this server. Ignores the placeholder files that Regent writes to
/// make a promotion skip timeline IDs ([`regent_supervisor::timelines`]).
pub(super) async fn newer_timelines(session: &mut SessionGuard<'_>, current: u32) -> Result<Vec<u32>, EngineError> {
    let sql = format!(
        "WITH files AS MATERIALIZED (SELECT name FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{{8}}[.]history$' AND name > '{current:08X}.history') \
         SELECT substr(name, 1, 8) AS timeline FROM files WHERE pg_read_file('pg_wal/' || name, 0, 1, true) <> '#'"
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.iter().filter_map(|row| u32::from_str_radix(row.text("timeline"), 16).ok()).collect())
}

/// Whether `replica` is on the history of `primary`, and not past a fork. On the same timeline the LSNs do not matter, because
/// the primary's position may be stale.
pub(super) fn can_follow(replica: &WalPosition, primary: &WalPosition) -> bool {
    if replica.lsn.0 == 0 || primary.lsn.0 == 0 {
        return true;
    }
    let same_timeline = replica.timeline == primary.timeline && replica.ancestors == primary.ancestors;
    same_timeline || primary.contains(replica)
}

fn to_ancestors(history: Vec<(u32, u64)>) -> Ancestors {
    history.into_iter().map(|(timeline, fork)| (timeline, Lsn(fork))).collect()
}

/// Finds the timeline of `lsn` on a standby, and tells whether there is a newer one that `lsn` has not reached.
pub(super) async fn locate(session: &mut SessionGuard<'_>, lsn: Lsn) -> Result<(WalPosition, bool), EngineError> {
    if lsn.0 == 0 {
        return Ok((WalPosition::default(), false));
    }
    let timeline = newest_segment_timeline(session, lsn).await?;
    let ancestors = ancestors(session, timeline).await?;
    let position = normalize(timeline, lsn, ancestors);
    let is_newer = position.timeline != timeline;
    Ok((position, is_newer))
}

/// The newest timeline with a segment for `lsn`, ignoring timelines whose history file is a placeholder (it starts with `#`).
/// Uses `pg_read_binary_file`, because replication accounts also run this query and may not read part of a file as text.
async fn newest_segment_timeline(session: &mut SessionGuard<'_>, lsn: Lsn) -> Result<u32, EngineError> {
    // A segment's name has three parts of 8 hex digits: the timeline, LSN / 4 GiB, and the segment's number within those 4 GiB.
    let sql = format!(
        "WITH files AS MATERIALIZED (SELECT name, substr(name, 1, 8) AS timeline FROM pg_ls_waldir()) \
         SELECT max(timeline) AS timeline FROM files, \
         (SELECT setting::bigint AS bytes FROM pg_settings WHERE name = 'wal_segment_size') s \
         WHERE length(name) = 24 AND substr(name, 9) = upper(lpad(to_hex({high}), 8, '0') || lpad(to_hex({low} / s.bytes), 8, '0')) \
         AND (timeline = '00000001' OR EXISTS (SELECT FROM files h WHERE h.name = files.timeline || '.history' \
              AND pg_read_binary_file('pg_wal/' || h.name, 0, 1, true) <> '#'))",
        high = (lsn.0 - 1) >> 32,
        low = (lsn.0 - 1) & 0xFFFF_FFFF
    );
    let row = session.row(&sql).await?;
    u32::from_str_radix(row.text("timeline"), 16)
        .map_err(|_| session.call().error(Fault::Server, format!("no WAL segment holds {lsn}: the timeline is unknown")))
}

/// Steps back to the timeline that contains `lsn`. WAL up to a fork belongs to the ancestor.
fn normalize(mut timeline: u32, lsn: Lsn, mut ancestors: Ancestors) -> WalPosition {
    while let Some((parent, fork)) = ancestors.last().copied() {
        if lsn > fork {
            break;
        }
        timeline = parent;
        ancestors.pop();
    }
    WalPosition { timeline, lsn, ancestors }
}

impl Progress {
    /// Reads the columns of [`PROGRESS_COLUMNS`].
    pub(super) fn from_row(row: &Row) -> Self {
        Self {
            in_recovery: row.flag("recovery"),
            flushed: row.parse("flushed"),
            timeline: row.optional("timeline").and_then(|text| u32::from_str_radix(text, 16).ok()),
            received: row.parse("received"),
            replayed: row.parse("replayed"),
            received_timeline: row.parse("received_tli").filter(|timeline| *timeline > 0),
            history: row.optional("history").map(str::to_owned),
            receiver_exists: row.optional("receiver").is_some() || row.text("receivers") != "0",
            is_wal_exhausted: row.text("startup_wait") == "RecoveryRetrieveRetryInterval",
            is_blocked: is_replay_blocked(row.text("startup_wait")),
            conninfo: row.text("conninfo").to_owned(),
        }
    }

    /// Whether the received WAL may end mid-record at a segment boundary. Valid only once all local WAL is replayed.
    pub(super) fn is_torn_between_segments(&self) -> bool {
        self.received.is_some_and(|received| received.0 % MIN_SEGMENT_BYTES == 0 && self.replayed < Some(received))
    }

    /// Whether all local WAL is replayed: everything received since the start, or everything that the server can find.
    pub(super) fn all_replayed(&self) -> bool {
        self.is_wal_exhausted || self.received.is_some_and(|received| self.replayed >= Some(received))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wal_position(timeline: u32, lsn: u64, ancestors: &[(u32, u64)]) -> WalPosition {
        WalPosition { timeline, lsn: Lsn(lsn), ancestors: ancestors.iter().map(|(t, l)| (*t, Lsn(*l))).collect() }
    }

    #[test]
    fn history_parser_skips_comments_and_rejects_invalid_lines() {
        let text = "1\t0/3000110\tno recovery target specified\n\n# x\n2\t0/4000000\tbefore 2026-01-01 00:00:00\n";
        assert_eq!(parse_history(text).map(to_ancestors), Ok(vec![(1, Lsn(0x0300_0110)), (2, Lsn(0x0400_0000))]));
        assert_eq!(parse_history("1 nonsense"), Err("1 nonsense".to_owned()));
    }

    #[test]
    fn ancestor_timeline_is_cut_short_if_a_later_timeline_forked_at_an_earlier_lsn() {
        let history = to_ancestors(parse_history("6\t0/10\tx\n7\t0/50\tx\n8\t0/30\tx\n").expect("a history"));
        assert_eq!(history, [(6, Lsn(0x10)), (7, Lsn(0x30)), (8, Lsn(0x30))]);
        let primary = WalPosition { timeline: 9, lsn: Lsn(0x60), ancestors: history };
        assert!(can_follow(&wal_position(7, 0x30, &[(6, 0x10)]), &primary));
        assert!(!can_follow(&wal_position(7, 0x40, &[(6, 0x10)]), &primary));
        assert!(!can_follow(&wal_position(8, 0x55, &[(6, 0x10), (7, 0x50)]), &primary));
    }

    #[test]
    fn lsn_at_a_timeline_fork_is_normalized_to_the_ancestor_timeline() {
        let history = vec![(1, Lsn(30)), (2, Lsn(60))];
        assert_eq!(normalize(3, Lsn(61), history.clone()), wal_position(3, 61, &[(1, 30), (2, 60)]));
        assert_eq!(normalize(3, Lsn(60), history.clone()), wal_position(2, 60, &[(1, 30)]));
        assert_eq!(
            normalize(3, Lsn(30), history),
            wal_position(1, 30, &[]),
            "the position must not claim WAL up to the second fork"
        );
    }

    #[test]
    fn replica_with_wal_past_the_timeline_fork_cannot_follow_the_primary() {
        let primary = wal_position(2, 100, &[(1, 50)]);
        assert!(can_follow(&wal_position(1, 50, &[]), &primary));
        assert!(!can_follow(&wal_position(1, 51, &[]), &primary));
        assert!(can_follow(&wal_position(2, 120, &[(1, 50)]), &primary), "the primary's reported position may be stale");
        assert!(!can_follow(&wal_position(2, 60, &[(1, 40)]), &primary));
        assert!(
            !can_follow(&wal_position(3, 70, &[(1, 50), (2, 60)]), &primary),
            "the timeline of an abandoned promotion has diverged"
        );
        assert!(can_follow(&wal_position(0, 0, &[]), &primary));
    }
}
