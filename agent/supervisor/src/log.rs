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

/// A log that never blocks its caller.
#[derive(Debug)]
pub(crate) struct Log {
    sinks: Vec<Sink>,
    recent: RefCell<Tail>,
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
        Ok(Self { sinks, recent: RefCell::new(Tail::new(RECENT_MAX)) })
    }

    /// Logs one line from the supervisor.
    pub(crate) fn info(&self, line: &str) {
        self.forward(format!("regent-supervisor: {line}\n").into_bytes());
    }

    /// Forwards the server's output.
    pub(crate) fn forward(&self, chunk: Vec<u8>) {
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
