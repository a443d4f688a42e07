//! The write log: the outcome of every write, as its client saw it.
//!
//! Only the clients' view proves that no acknowledged write was lost, because servers with equal checksums may all have lost the
//! same rows. Each attempted write has a unique ID and one of three outcomes. An unknown outcome is never resolved later.
//!
//! ```text
//!   writer ── add(Attempt) ─► WriteLog ──► file          one line per attempt
//!                                  ├─────► outcomes      one byte per write, in memory
//!                                  └─────► recent acks   bounded ring buffer, to measure write downtime
//! ```

mod line;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

pub use line::MalformedLine;

/// Acknowledgements kept in memory to measure write downtime: about half an hour at one write every 2 ms.
pub const MAX_RECENT_ACKS: usize = 1 << 20;

/// One attempted write. Times are monotonic nanoseconds since the write log began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    /// Unique and consecutive from 1, assigned by [`WriteLog::next_id`].
    pub id: u64,
    pub writer: u32,
    /// The time just before the first byte was sent.
    pub sent_ns: u64,
    /// When the reply was read, or when the writer gave up.
    pub ended_ns: u64,
    pub outcome: Outcome,
    /// `None` if the writer had no connection.
    pub server: Option<Server>,
}

/// How a write ended, as far as the client can know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The server acknowledged the commit.
    Acked,
    /// Definitely not committed: never sent, or rejected with one of a fixed list of errors.
    Failed,
    /// Sent, but without a conclusive reply.
    Unknown,
}

/// The identity that a server reported on the connection that carried the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Server {
    pub member: u64,
    /// A counter that the server increases at each promotion (PostgreSQL's timeline), or 0 if the engine has none.
    pub timeline: u64,
}

/// An acknowledged write, kept to measure write downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// When the reply was read.
    pub at_ns: u64,
    /// The member that acknowledged.
    pub member: u64,
    pub writer: u32,
}

/// Number of writes by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub acked: u64,
    pub failed: u64,
    pub unknown: u64,
}

/// Outcomes by id: one byte each, so that a day of writes fits in memory.
#[derive(Clone, Debug, Default)]
pub struct Outcomes(Vec<u8>);

/// The log of all write attempts, shared by all writers.
pub struct WriteLog {
    started_at: Instant,
    next_id: AtomicU64,
    path: PathBuf,
    inner: Mutex<Inner>,
}

struct Inner {
    file: BufWriter<File>,
    outcomes: Outcomes,
    recent_acks: VecDeque<Ack>,
    totals: Totals,
    write_error: Option<String>,
}

/// The write log's file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WriteLogError {
    #[error("use write log {path}: {source}")]
    Io { path: PathBuf, source: std::io::Error },
    #[error("read write log {path}, line {number}: {source}")]
    Parse {
        path: PathBuf,
        /// The line number, from 1.
        number: u64,
        source: MalformedLine,
    },
    /// A write to the file failed earlier, so it is not complete.
    #[error("write log {path} is not complete, an earlier write failed: {reason}")]
    Incomplete { path: PathBuf, reason: String },
}

impl Outcomes {
    pub fn set(&mut self, id: u64, outcome: Outcome) {
        let index = usize::try_from(id).unwrap_or(usize::MAX - 1);
        if self.0.len() <= index {
            self.0.resize(index + 1, 0);
        }
        self.0[index] = match outcome {
            Outcome::Acked => 1,
            Outcome::Failed => 2,
            Outcome::Unknown => 3,
        };
    }

    /// The outcome of `id`; `None` if it never ended or was never tried.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<Outcome> {
        match usize::try_from(id).ok().and_then(|index| self.0.get(index)) {
            Some(1) => Some(Outcome::Acked),
            Some(2) => Some(Outcome::Failed),
            Some(3) => Some(Outcome::Unknown),
            _ => None,
        }
    }

    /// The acknowledged ids in `(after, until]`, ascending.
    pub fn acked_between(&self, after: u64, until: u64) -> impl Iterator<Item = u64> + '_ {
        (after + 1..=until.min(self.max_id())).filter(|id| self.get(*id) == Some(Outcome::Acked))
    }

    /// The highest ID with an outcome, or 0.
    #[must_use]
    pub fn max_id(&self) -> u64 {
        self.0.len().saturating_sub(1) as u64
    }
}

impl WriteLog {
    /// Starts an empty write log in a new file.
    pub fn create(path: impl Into<PathBuf>) -> Result<Self, WriteLogError> {
        let path = path.into();
        let file = File::create(&path).map_err(|source| WriteLogError::Io { path: path.clone(), source })?;
        Ok(Self {
            started_at: Instant::now(),
            next_id: AtomicU64::new(1),
            path,
            inner: Mutex::new(Inner {
                file: BufWriter::with_capacity(64 * 1024, file),
                outcomes: Outcomes::default(),
                recent_acks: VecDeque::new(),
                totals: Totals::default(),
                write_error: None,
            }),
        })
    }

    /// Monotonic nanoseconds since the write log began.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Converts an instant to nanoseconds since the write log began. Returns 0 for an earlier instant.
    #[must_use]
    pub fn instant_to_ns(&self, instant: Instant) -> u64 {
        u64::try_from(instant.saturating_duration_since(self.started_at).as_nanos()).unwrap_or(u64::MAX)
    }

    /// An id for the next write.
    #[must_use]
    pub fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// The newest id that was handed out.
    #[must_use]
    pub fn newest_id(&self) -> u64 {
        self.next_id.load(Ordering::Relaxed) - 1
    }

    /// Records a finished attempt. A file error is deferred, and reported by [`Self::attempts`].
    pub fn add(&self, attempt: &Attempt) {
        let mut inner = self.lock();
        inner.outcomes.set(attempt.id, attempt.outcome);
        match attempt.outcome {
            Outcome::Acked => inner.totals.acked += 1,
            Outcome::Failed => inner.totals.failed += 1,
            Outcome::Unknown => inner.totals.unknown += 1,
        }
        if attempt.outcome == Outcome::Acked {
            if inner.recent_acks.len() == MAX_RECENT_ACKS {
                inner.recent_acks.pop_front();
            }
            let member = attempt.server.map_or(0, |server| server.member);
            inner.recent_acks.push_back(Ack { at_ns: attempt.ended_ns, member, writer: attempt.writer });
        }
        if let Err(error) = writeln!(inner.file, "{attempt}") {
            inner.write_error.get_or_insert_with(|| error.to_string());
        }
    }

    #[must_use]
    pub fn totals(&self) -> Totals {
        self.lock().totals
    }

    /// The outcomes so far.
    #[must_use]
    pub fn outcomes(&self) -> Outcomes {
        self.lock().outcomes.clone()
    }

    /// The acknowledgements since `since_ns` that are still in memory, in the order in which they were read.
    #[must_use]
    pub fn acks_since(&self, since_ns: u64) -> Vec<Ack> {
        let mut acks: Vec<Ack> =
            self.lock().recent_acks.iter().rev().take_while(|ack| ack.at_ns + MAX_REORDER_NS >= since_ns).copied().collect();
        acks.retain(|ack| ack.at_ns >= since_ns);
        acks.sort_unstable_by_key(|ack| ack.at_ns);
        acks
    }

    /// The newest acknowledgement.
    #[must_use]
    pub fn last_ack(&self) -> Option<Ack> {
        self.lock().recent_acks.iter().rev().take(64).max_by_key(|ack| ack.at_ns).copied()
    }

    /// All attempts so far, read from the file.
    ///
    /// # Errors
    /// If the file is not complete or cannot be read.
    pub fn attempts(&self) -> Result<impl Iterator<Item = Result<Attempt, WriteLogError>> + use<>, WriteLogError> {
        {
            let mut inner = self.lock();
            inner.file.flush().map_err(|source| WriteLogError::Io { path: self.path.clone(), source })?;
            if let Some(reason) = &inner.write_error {
                return Err(WriteLogError::Incomplete { path: self.path.clone(), reason: reason.clone() });
            }
        }
        read_attempts(&self.path)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Longest delay between a writer reading an acknowledgement and adding it to the write log. The entries of `recent_acks` may be
/// out of order by that much.
const MAX_REORDER_NS: u64 = 2_000_000_000;

/// Reads a write log file. Each line has its own result.
pub fn read_attempts(path: &Path) -> Result<impl Iterator<Item = Result<Attempt, WriteLogError>> + use<>, WriteLogError> {
    let path = path.to_owned();
    let file = File::open(&path).map_err(|source| WriteLogError::Io { path: path.clone(), source })?;
    Ok(BufReader::new(file).lines().zip(1..).map(move |(line, number)| {
        let line = line.map_err(|source| WriteLogError::Io { path: path.clone(), source })?;
        line.parse().map_err(|source| WriteLogError::Parse { path: path.clone(), number, source })
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acked(id: u64, ended_ns: u64) -> Attempt {
        Attempt {
            id,
            writer: 0,
            sent_ns: ended_ns - 1,
            ended_ns,
            outcome: Outcome::Acked,
            server: Some(Server { member: 1, timeline: 0 }),
        }
    }

    #[test]
    fn attempts_round_trip_through_the_file() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let write_log = WriteLog::create(dir.path().join("acks")).expect("created");
        let unknown = Attempt { outcome: Outcome::Unknown, server: None, ..acked(2, 20) };
        write_log.add(&acked(1, 10));
        write_log.add(&unknown);
        let read: Vec<Attempt> = write_log.attempts().expect("open").collect::<Result<_, _>>().expect("readable");
        assert_eq!(read, vec![acked(1, 10), unknown]);
        assert_eq!(write_log.totals(), Totals { acked: 1, failed: 0, unknown: 1 });
        assert_eq!(write_log.outcomes().get(2), Some(Outcome::Unknown));
        assert_eq!(write_log.outcomes().get(3), None);
    }

    #[test]
    fn recent_acks_are_sorted_by_reply_time() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let write_log = WriteLog::create(dir.path().join("acks")).expect("created");
        for at in [50, 30, 40, 5] {
            write_log.add(&acked(write_log.next_id(), at));
        }
        let times: Vec<u64> = write_log.acks_since(30).iter().map(|ack| ack.at_ns).collect();
        assert_eq!(times, vec![30, 40, 50]);
    }

    #[test]
    fn truncated_line_is_an_error() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("acks");
        std::fs::write(&path, "1 0 5\n").expect("written");
        assert!(read_attempts(&path).expect("open").next().expect("a line").is_err());
    }
}
