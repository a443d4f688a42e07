//! Tracks which files are confirmed as archived, and which may be missing.

use std::collections::BTreeSet;

use regent_core::position::Lsn;

use super::super::session::Row;

/// The number of files enqueued at once. New WAL is archived between batches.
pub(super) const BATCH_SIZE: usize = 32;

/// Without saved progress, the history files of this many earlier timelines are enqueued.
const LOOKBACK_TIMELINES: u32 = 8;

/// The files that are confirmed as archived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ArchiveProgress {
    /// History files up to this timeline.
    pub(super) timeline: u32,
    /// The WAL segments up to this file name.
    pub(super) segment: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ArchiverStatus {
    /// `None` on a standby.
    pub(super) timeline: Option<u32>,
    pub(super) confirmed: Option<ArchiveProgress>,
    pub(super) last_archived: String,
    /// From `pg_stat_archiver`, like the failure count below.
    pub(super) archived_count: u64,
    pub(super) failed_count: u64,
    /// The file of the archiver's last attempt, if that attempt failed.
    pub(super) failing_file: Option<String>,
    /// Files that the archive may lack.
    pub(super) unconfirmed_files: Vec<String>,
    /// The progress to save once all unconfirmed files are archived.
    pub(super) next_progress: ArchiveProgress,
    /// The unconfirmed or failing files that are queued for the archiver.
    pub(super) queued_files: BTreeSet<String>,
}

impl ArchiveProgress {
    /// Parses `TIMELINE SEGMENT@SYSTEM_ID`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (timeline, segment) = text.split_once('@')?.0.split_once(' ')?;
        Some(Self { timeline: timeline.parse().ok()?, segment: Some(segment.to_owned()).filter(|segment| segment.len() == 24) })
    }

    /// SQL that saves the progress. It includes the system identifier, because a dump carries role settings to other clusters.
    pub(super) fn save_sql(&self) -> String {
        format!(
            "DO $regent$ BEGIN EXECUTE format('ALTER ROLE regent SET regent.archived = %L', \
             '{} {}@' || (SELECT system_identifier FROM pg_control_system())); END $regent$",
            self.timeline,
            self.segment.as_deref().unwrap_or_default()
        )
    }
}

impl ArchiverStatus {
    pub(super) fn from_row(row: &Row) -> Self {
        Self {
            timeline: row.optional("timeline").and_then(|text| u32::from_str_radix(text, 16).ok()),
            confirmed: ArchiveProgress::parse(row.text("known")),
            last_archived: row.text("newest").to_owned(),
            archived_count: row.parse("archived").unwrap_or_default(),
            failed_count: row.parse("failed").unwrap_or_default(),
            failing_file: row.optional("failing").map(str::to_owned),
            ..Self::default()
        }
    }

    /// Finds the files that the primaries before timeline `current` may not have archived. `size` is the segment size in bytes.
    pub(super) fn find_unconfirmed_files(&mut self, current: u32, ancestors: &[(u32, Lsn)], size: u64) {
        let fallback = ArchiveProgress { timeline: current.saturating_sub(LOOKBACK_TIMELINES).max(1), segment: None };
        let confirmed = self.confirmed.clone().filter(|confirmed| confirmed.timeline <= current).unwrap_or(fallback);
        let segments = confirmed.segment.iter().flat_map(|newest| segments_after(newest, ancestors, size));
        let histories = (confirmed.timeline + 1..=current).map(|timeline| (format!("{timeline:08X}.history"), Some(timeline)));
        let mut files = histories.chain(segments.map(|segment| (segment, None)));
        self.next_progress = confirmed.clone();
        for (name, timeline) in files.by_ref().take(BATCH_SIZE) {
            match timeline {
                // Stay below the current timeline: saved progress with that timeline means that all batches are archived.
                Some(timeline) => self.next_progress.timeline = timeline.min(current - 1),
                None => self.next_progress.segment = Some(name.clone()),
            }
            self.unconfirmed_files.push(name);
        }
        if files.next().is_none() {
            self.next_progress.timeline = current;
        }
        // Record the segment before this timeline's fork, so that the next primary knows where to resume even if this archiver
        // fails.
        if self.next_progress.segment.is_none() {
            self.next_progress.segment =
                ancestors.last().and_then(|(parent, end)| Some(segment_name(*parent, (end.0 / size).checked_sub(1)?, size)));
        }
    }
}

fn segment_name(timeline: u32, number: u64, size: u64) -> String {
    let segments_per_4gib = (1_u64 << 32) / size;
    format!("{timeline:08X}{:08X}{:08X}", number / segments_per_4gib, number % segments_per_4gib)
}

/// The segments after `newest` up to the last fork in `ancestors`, as file names. A segment that contains a fork exists on
/// several timelines, and gets the name of the timeline that completed it.
fn segments_after(newest: &str, ancestors: &[(u32, Lsn)], size: u64) -> Vec<String> {
    let segments_per_4gib = (1_u64 << 32) / size;
    let hex_at = |from: usize| newest.get(from..from + 8).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let (Some(high), Some(low), Some((_, end))) = (hex_at(8), hex_at(16), ancestors.last()) else { return Vec::new() };
    let name = |number: u64| {
        let complete = ancestors.iter().find(|(_, fork)| fork.0 >= (number + 1) * size);
        complete.map(|(timeline, _)| segment_name(*timeline, number, size))
    };
    (high * segments_per_4gib + low + 1..end.0 / size).filter_map(name).collect()
}
