//! A thread that records when the primary's binlog grows. A window is a byte range and the time span in which it was written.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use regent_sys::fs;

use super::Window;
use crate::binlog;
use crate::layout::Extent;

/// The sampling interval. This is the precision of a recovery target on MariaDB.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// The most windows that are buffered during a repository outage. Beyond this, adjacent ones are merged.
const MAX_BUFFERED_WINDOWS: usize = 1 << 18;

/// A handle to the sampling thread. The thread ends when the last clone is dropped.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Sampler(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    data_dir: PathBuf,
    /// Number and size of the newest binlog, and when the last sample began.
    last_sample: Option<(u64, u64, i64)>,
    /// The newest binlog's modification time, if the last sample found that it had grown.
    modified: Option<SystemTime>,
    /// The windows that are not archived yet, by binlog file number.
    windows: BTreeMap<u64, Vec<Window>>,
}

impl Sampler {
    /// Watches the binlog in the data directory `data`.
    pub fn start(data: &Path) -> std::io::Result<Self> {
        let state = Arc::new(Mutex::new(State { data_dir: data.to_owned(), ..State::default() }));
        let weak = Arc::downgrade(&state);
        std::thread::Builder::new().name("binlog-times".to_owned()).spawn(move || {
            while let Some(state) = weak.upgrade() {
                state.lock().unwrap_or_else(PoisonError::into_inner).sample();
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        })?;
        Ok(Self(state))
    }

    /// The windows of a byte range that was just read, with offsets relative to it. Drops older windows. Uses blocking I/O.
    pub(crate) fn take(&self, extent: &Extent) -> Vec<Window> {
        let Some(file) = file_number(&extent.file) else { return Vec::new() };
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.sample();
        state.windows.retain(|other, _| *other >= file);
        let (windows, start, end) = (state.windows.entry(file).or_default(), extent.offset, extent.offset + extent.bytes);
        windows.retain(|window| window.to > start);
        let relative =
            |window: &Window| Window { from: window.from.max(start) - start, to: window.to.min(end) - start, ..*window };
        windows.iter().take_while(|window| window.from < end).map(relative).collect()
    }

    /// Drops the windows from before a MariaDB replica's promotion, which tell when it applied a transaction and not when that was
    /// committed. The arguments are those of the epoch's first piece. Uses blocking I/O.
    pub(crate) fn forget_replicated(&self, extents: &[Extent], mut bytes: &[u8]) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut first_own = None;
        for extent in extents {
            let Some((data, rest)) = bytes.split_at_checked(extent.bytes as usize) else { break };
            let file = file_number(&extent.file).unwrap_or_default();
            let own = binlog::writer_id(&state.path(file)).ok();
            for (offset, server) in binlog::mariadb_origins(extent.offset, data) {
                first_own = (Some(server) == own).then_some(first_own.unwrap_or((file, offset)));
            }
            bytes = rest;
        }
        let (file, offset) = first_own.unwrap_or((u64::MAX, 0));
        state.windows.retain(|other, _| *other >= file);
        if let Some(windows) = state.windows.get_mut(&file) {
            windows.retain(|window| window.to > offset);
            windows.iter_mut().for_each(|window| window.from = window.from.max(offset));
        }
    }
}

impl State {
    fn sample(&mut self) {
        let started = Timestamp::now().as_microsecond();
        let newest = match self.last_sample {
            Some((file, size, after)) => self.record_growth(file, size, after),
            None => self.newest_binlog(),
        };
        // A clone or a reset has replaced the binlog.
        if self.last_sample.is_some_and(|(file, size, _)| newest < Some((file, size))) {
            self.windows.clear();
        }
        self.last_sample = newest.map(|(file, size)| (file, size, started));
        if self.windows.values().map(Vec::len).sum::<usize>() > MAX_BUFFERED_WINDOWS {
            self.windows.values_mut().for_each(merge_pairs);
        }
    }

    fn newest_binlog(&self) -> Option<(u64, u64)> {
        let file = file_number(fs::read_to_string(self.data_dir.join("binlog.index")).ok()?.lines().next_back()?)?;
        Some((file, self.path(file).metadata().ok()?.len()))
    }

    /// Notes what was written since `after`, across rotations. Returns the newest file and its size.
    fn record_growth(&mut self, mut file: u64, mut size: u64, after: i64) -> Option<(u64, u64)> {
        loop {
            // Check for a rotation before reading the size, because a file that has a successor gets no more transactions.
            let is_rotated = self.path(file + 1).exists();
            let meta = self.path(file).metadata().ok()?;
            let (windows, modified) = (self.windows.entry(file).or_default(), self.modified.take());
            if meta.len() > size {
                windows.push(Window { from: size, to: meta.len(), after, before: Timestamp::now().as_microsecond() });
                self.modified = meta.modified().ok();
            } else if let Some(modified) = modified.filter(|at| meta.modified().is_ok_and(|mtime| mtime == *at)) {
                refine_last_write_time(windows, modified);
            }
            if !is_rotated {
                return Some((file, meta.len()));
            }
            (file, size, self.modified) = (file + 1, 0, None);
        }
    }

    fn path(&self, file: u64) -> PathBuf {
        self.data_dir.join(format!("binlog.{file:06}"))
    }
}

/// Gives the last written byte its own window, which starts at `modified`. Once a file stops growing, its modification time gives
/// the time of its last write more exactly than a sample does.
fn refine_last_write_time(windows: &mut Vec<Window>, modified: SystemTime) {
    let (Some(last), Ok(modified)) = (windows.last_mut(), Timestamp::try_from(modified)) else { return };
    // Ignore a modification time outside the window, because a network file system may have another clock.
    if (last.after..=last.before).contains(&modified.as_microsecond()) {
        let byte = Window { from: last.to - 1, after: modified.as_microsecond(), ..*last };
        last.to = byte.from;
        windows.push(byte);
    }
}

fn merge_pairs(windows: &mut Vec<Window>) {
    *windows =
        windows.chunks(2).map(|pair| Window { from: pair[0].from, after: pair[0].after, ..pair[pair.len() - 1] }).collect();
}

fn file_number(name: &str) -> Option<u64> {
    name.rsplit('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_times_are_recorded_across_a_binlog_rotation() {
        let data = tempfile::tempdir().expect("create a temporary directory");
        let write = |name: &str, text: &str| std::fs::write(data.path().join(name), text).expect("a file");
        write("binlog.index", "./binlog.000007\n");
        write("binlog.000007", "old");
        let mut state = State { data_dir: data.path().to_owned(), ..State::default() };
        state.sample();
        let written = Timestamp::now().as_microsecond();
        write("binlog.000007", "old, new");
        write("binlog.000008", "next");
        state.sample();
        let ranges = |file| state.windows[&file].iter().map(|window| (window.from, window.to)).collect::<Vec<_>>();
        assert_eq!((ranges(7), ranges(8)), (vec![(3, 8)], vec![(0, 4)]));
        assert!(state.windows.values().flatten().all(|window| (window.after..=window.before).contains(&written)));
    }

    #[test]
    fn promoted_replica_keeps_the_write_times_of_its_own_transactions_only() {
        let event =
            |kind: u8, server: u32| [&[0; 4][..], &[kind], &server.to_le_bytes(), &20_u32.to_le_bytes(), &[0; 7]].concat();
        let (format, gtid) = (15, 162);
        let log = [b"\xfebin".to_vec(), event(format, 2), event(gtid, 1), event(gtid, 2), event(gtid, 2)].concat();
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("binlog.000001"), &log).unwrap();
        let kept = |bytes: usize| {
            let windows = [(4, 30), (30, 64), (64, 84)].map(|(from, to)| Window { from, to, after: 1, before: 2 });
            let state = State { data_dir: data.path().to_owned(), windows: [(1, windows.into())].into(), ..State::default() };
            let sampler = Sampler(Arc::new(Mutex::new(state)));
            let extent = Extent { file: "binlog.000001".to_owned(), offset: 0, bytes: bytes as u64 };
            sampler.forget_replicated(std::slice::from_ref(&extent), &log[..bytes]);
            sampler.take(&extent).iter().map(|window| (window.from, window.to)).collect::<Vec<_>>()
        };
        assert_eq!((kept(84), kept(44)), (vec![(44, 64), (64, 84)], vec![]));
    }
}
