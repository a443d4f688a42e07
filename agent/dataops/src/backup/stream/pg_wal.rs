//! Uploads WAL segments while a streamed backup runs, so that they do not accumulate on the member. Blocking I/O.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_archive::hot_standby::HotStandby;
use regent_archive::paged::Sink;
use regent_core::position::{Lsn, WalPosition};
use regent_sys::fs;

/// The bytes of a WAL page header that hold the page's LSN (`xlp_pageaddr`).
const PAGE_ADDRESS: std::ops::Range<usize> = 8..16;

pub(super) struct WalCopy {
    data_dir: PathBuf,
    segment_size: u64,
    /// The start of the first segment that is not stored.
    pub(super) next_segment: Lsn,
    standby: HotStandby,
}

impl WalCopy {
    pub(super) fn new(data: &Path, segment_size: u64, Lsn(start): Lsn) -> Self {
        let standby = HotStandby::new(segment_size, start);
        Self { data_dir: data.to_owned(), segment_size, next_segment: Lsn(start - start % segment_size), standby }
    }

    /// Stores the segments that are complete at `end`.
    pub(super) fn catch_up(&mut self, sink: &mut Sink, end: &WalPosition) -> anyhow::Result<()> {
        while self.next_segment.0 + self.segment_size <= end.lsn.0 {
            self.store_next(sink, end)?;
        }
        Ok(())
    }

    /// After [`Self::catch_up`]: whether a server accepts connections once it has replayed up to `end`.
    pub(super) fn accepts_connections_at(&self, end: &WalPosition) -> anyhow::Result<bool> {
        let rest = if self.next_segment < end.lsn { self.read_next(end)?.1 } else { Vec::new() };
        Ok(self.standby.clone().replay(&rest))
    }

    /// Stores the remaining segments. The last is zero-filled after `end`, so recovery stops exactly there.
    pub(super) fn finish(&mut self, sink: &mut Sink, end: &WalPosition) -> anyhow::Result<()> {
        while self.next_segment < end.lsn {
            self.store_next(sink, end)?;
        }
        Ok(sink.folder(Path::new("pg_wal/archive_status"), 0o700)?)
    }

    fn store_next(&mut self, sink: &mut Sink, end: &WalPosition) -> anyhow::Result<()> {
        let (path, mut bytes) = self.read_next(end)?;
        self.standby.replay(&bytes);
        bytes.resize(self.segment_size.try_into()?, 0);
        sink.file(&path, 0o600, &*bytes)?;
        self.next_segment.0 += self.segment_size;
        Ok(())
    }

    fn read_next(&self, end: &WalPosition) -> anyhow::Result<(PathBuf, Vec<u8>)> {
        let path = Path::new("pg_wal").join(segment_name(self.next_segment.0, self.segment_size, end));
        let full = self.data_dir.join(&path);
        let missing =
            || format!("cannot read {}, which the backup needs: raise max_slot_wal_keep_size if it is set", full.display());
        let mut bytes = fs::read(&full).with_context(missing)?;
        // The server renames a segment before it recycles it, so the read was valid if the name still exists.
        ensure!(bytes.get(PAGE_ADDRESS) == Some(&self.next_segment.0.to_ne_bytes()) && full.exists(), missing());
        bytes.truncate((end.lsn.0 - self.next_segment.0).try_into()?);
        Ok((path, bytes))
    }
}

/// Names the segment by the timeline of its last byte: after a timeline switch, only the newer timeline has the whole segment.
fn segment_name(start: u64, size: u64, end: &WalPosition) -> String {
    let timeline = end.ancestors.iter().find(|(_, fork)| start + size <= fork.0).map_or(end.timeline, |(timeline, _)| *timeline);
    format!("{timeline:08X}{:08X}{:08X}", start >> 32, (start & 0xffff_ffff) / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_segment_name_uses_the_timeline_of_the_segments_last_byte() {
        const SIZE: u64 = 1 << 30;
        let end = WalPosition { timeline: 7, lsn: Lsn(6 * SIZE), ancestors: vec![(2, Lsn(4 * SIZE)), (3, Lsn(5 * SIZE + 8))] };
        let names = [3, 4, 5].map(|number| segment_name(number * SIZE, SIZE, &end));
        assert_eq!(names, ["000000020000000000000003", "000000030000000100000000", "000000070000000100000001"]);
    }
}
