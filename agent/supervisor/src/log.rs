//! Writes supervisor and server output to standard error, and to rotated files if a log directory is set.

mod rotating_file;
mod sink;

use std::cell::RefCell;

use rotating_file::RotatingFile;
use sink::Sink;

use crate::error::Error;
use crate::tail::Tail;

/// Bytes of recent output kept for the web console. Even fully JSON-escaped, they fit in one line of the agent protocol.
const RECENT_MAX: usize = 64 << 10;
/// Variables instead of flags, so that the systemd unit still starts an older binary after a downgrade.
const DIRECTORY_VAR: &str = "REGENT_SERVER_LOG_DIR";
const FILE_SIZE_VAR: &str = "REGENT_SERVER_LOG_MB";
const DEFAULT_FILE_MB: u32 = 32;
/// A PostgreSQL standby without an upstream logs this ten times a second, for as long as it keeps its diverged data.
const WAITING_FOR_WAL: &str = "waiting for WAL to become available at ";

/// A log that never blocks its caller.
#[derive(Debug)]
pub(crate) struct Log {
    sinks: Vec<Sink>,
    recent: RefCell<Tail>,
    /// The LSN in the last line, if that line says that the server waits for WAL.
    awaited_lsn: RefCell<Option<String>>,
}

impl Log {
    pub(crate) fn start() -> Result<Self, Error> {
        let mut sinks = vec![Sink::start(std::io::stderr())?];
        if let Some(directory) = std::env::var_os(DIRECTORY_VAR).filter(|directory| !directory.is_empty()) {
            let size =
                std::env::var(FILE_SIZE_VAR).map_or(Some(DEFAULT_FILE_MB), |size| size.parse().ok().filter(|size| *size > 0));
            let size = size.ok_or_else(|| Error::Options(format!("{FILE_SIZE_VAR} must be a positive whole number")))?;
            sinks.push(Sink::start(RotatingFile::new(directory.as_ref(), u64::from(size) << 20))?);
        }
        Ok(Self { sinks, recent: RefCell::new(Tail::new(RECENT_MAX)), awaited_lsn: RefCell::default() })
    }

    /// Logs one line from the supervisor.
    pub(crate) fn info(&self, line: &str) {
        self.forward(format!("regent-supervisor: {line}\n").into_bytes());
    }

    /// Forwards the server's output, without consecutive repetitions of a wait for the same WAL.
    pub(crate) fn forward(&self, chunk: Vec<u8>) {
        let lsn = awaited_lsn(&chunk);
        if self.awaited_lsn.replace(lsn.clone()) == lsn && lsn.is_some() {
            return;
        }
        self.recent.borrow_mut().push(&chunk);
        self.sinks.iter().for_each(|sink| sink.push(&chunk));
    }

    /// The last lines, across runs of the server.
    pub(crate) fn recent(&self) -> String {
        self.recent.borrow().whole_lines()
    }

    /// Waits briefly for the queued output to be written.
    pub(crate) fn close(self) {
        self.sinks.into_iter().for_each(Sink::close);
    }
}

/// The LSN in `chunk`, if it is a single line about a wait for WAL. Anything more could be a message that must not be dropped.
fn awaited_lsn(chunk: &[u8]) -> Option<String> {
    let line = str::from_utf8(chunk).ok()?.strip_suffix('\n').filter(|line| !line.contains('\n'))?;
    let (_, message) = line.split_once("LOG:  ")?;
    message.strip_prefix(WAITING_FOR_WAL).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_wait_for_the_same_wal_is_logged_once() {
        let log = Log { sinks: Vec::new(), recent: RefCell::new(Tail::new(RECENT_MAX)), awaited_lsn: RefCell::default() };
        let wait = |time: u8, lsn: &str| format!("{time} [7] LOG:  {WAITING_FOR_WAL}{lsn}\n");
        let (first, later, error) = (wait(1, "0/1"), wait(3, "0/2"), "4 [8] FATAL:  no\n".to_owned());
        let mixed = error.clone() + &wait(5, "0/2");
        for chunk in [&first, &wait(2, "0/1"), &later, &mixed, &error, &error] {
            log.forward(chunk.clone().into_bytes());
        }
        assert_eq!(log.recent(), format!("{first}{later}{mixed}{error}{error}"));
    }
}
