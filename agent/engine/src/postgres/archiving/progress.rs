//! Tracks which files are confirmed as archived, and which may be missing.

use std::collections::BTreeSet;

use regent_core::position::Lsn;

use super::super::session::Row;

/// Files that are offered at once: new WAL gets its turn in between.
pub(super) const BATCH: usize = 32;

/// Where nothing is known, the histories of so many timelines before the primary's are offered.
const UNKNOWN: u32 = 8;

/// What the archive has for certain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ArchiveProgress {
    /// The histories up to this timeline.
    pub(super) timeline: u32,
    /// The segments up to this one.
    pub(super) segment: Option<String>,
}

/// What the server says.
#[derive(Clone, Debug, Default)]
pub(super) struct ArchiverStatus {
    /// The timeline of a primary.
    pub(super) own: Option<u32>,
    pub(super) known: Option<ArchiveProgress>,
    /// The file that was archived last.
    pub(super) newest: String,
    /// Files that were archived, attempts that failed.
    pub(super) archived: u64,
    pub(super) failed: u64,
    /// The file of the newest attempt, if that failed.
    pub(super) failing: Option<String>,
    /// What the archive may lack, and what is known once it has that.
    pub(super) gap: Vec<String>,
    pub(super) then: ArchiveProgress,
    /// Those of the files in question that wait for the archiver.
    pub(super) ready: BTreeSet<String>,
}

// === impl ArchiveProgress ===

impl ArchiveProgress {
    /// `TIMELINE SEGMENT@DATABASE`.
    pub(super) fn read(text: &str) -> Option<Self> {
        let (timeline, segment) = text.split_once('@')?.0.split_once(' ')?;
        Some(Self { timeline: timeline.parse().ok()?, segment: Some(segment.to_owned()).filter(|segment| segment.len() == 24) })
    }

    /// Bound to this database: a dump takes settings of roles elsewhere.
    pub(super) fn sql(&self) -> String {
        format!(
            "DO $regent$ BEGIN EXECUTE format('ALTER ROLE regent SET regent.archived = %L', \
             '{} {}@' || (SELECT system_identifier FROM pg_control_system())); END $regent$",
            self.timeline,
            self.segment.as_deref().unwrap_or_default()
        )
    }
}

// === impl ArchiverStatus ===

impl ArchiverStatus {
    pub(super) fn read(row: &Row) -> Self {
        Self {
            own: row.optional("timeline").and_then(|text| u32::from_str_radix(text, 16).ok()),
            known: ArchiveProgress::read(row.text("known")),
            newest: row.text("newest").to_owned(),
            archived: row.parse("archived").unwrap_or_default(),
            failed: row.parse("failed").unwrap_or_default(),
            failing: row.optional("failing").map(str::to_owned),
            ..Self::default()
        }
    }

    /// What the predecessors of timeline `own` may have left undone. `size`: of a segment, bytes.
    pub(super) fn find_gap(&mut self, own: u32, ancestors: &[(u32, Lsn)], size: u64) {
        let unknown = ArchiveProgress { timeline: own.saturating_sub(UNKNOWN).max(1), segment: None };
        let known = self.known.clone().filter(|known| known.timeline <= own).unwrap_or(unknown);
        let segments = known.segment.iter().flat_map(|newest| segments_after(newest, ancestors, size));
        let histories = (known.timeline + 1..=own).map(|timeline| (format!("{timeline:08X}.history"), Some(timeline)));
        let mut all = histories.chain(segments.map(|segment| (segment, None)));
        self.then = known.clone();
        for (name, timeline) in all.by_ref().take(BATCH) {
            match timeline {
                // The own one stands for everything.
                Some(timeline) => self.then.timeline = timeline.min(own - 1),
                None => self.then.segment = Some(name.clone()),
            }
            self.gap.push(name);
        }
        if all.next().is_none() {
            self.then.timeline = own;
        }
        // The next primary shall know where this one began, whatever becomes of its archiver.
        if self.then.segment.is_none() {
            self.then.segment =
                ancestors.last().and_then(|(parent, end)| Some(segment(*parent, (end.0 / size).checked_sub(1)?, size)));
        }
    }
}

fn segment(timeline: u32, number: u64, size: u64) -> String {
    let per_file = (1_u64 << 32) / size;
    format!("{timeline:08X}{:08X}{:08X}", number / per_file, number % per_file)
}

/// The segments that follow `newest` up to where the newest of the `ancestors` was left, each by the name under which it is whole.
fn segments_after(newest: &str, ancestors: &[(u32, Lsn)], size: u64) -> Vec<String> {
    let per_file = (1_u64 << 32) / size;
    let half = |from: usize| newest.get(from..from + 8).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let (Some(high), Some(low), Some((_, end))) = (half(8), half(16), ancestors.last()) else { return Vec::new() };
    let name = |number: u64| {
        let whole = ancestors.iter().find(|(_, fork)| fork.0 >= (number + 1) * size);
        whole.map(|(timeline, _)| segment(*timeline, number, size))
    };
    (high * per_file + low + 1..end.0 / size).filter_map(name).collect()
}
