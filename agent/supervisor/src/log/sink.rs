//! One destination of the log, with its own thread, so that a full pipe or a hung disk blocks nothing else.

use std::io::Write;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::error::Error;

/// Output beyond this backlog is dropped, because the supervisor must keep fencing.
const BACKLOG_MAX: usize = 16 << 20;
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
struct Backlog {
    bytes: Vec<u8>,
    dropped_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Sink {
    backlog: Arc<Mutex<Backlog>>,
    wake: SyncSender<()>,
    writer_done: Receiver<()>,
}

impl Sink {
    pub(super) fn start(mut output: impl Write + Send + 'static) -> Result<Self, Error> {
        let ((wake, woken), (done, writer_done)) = (sync_channel(1), sync_channel(1));
        let sink = Self { backlog: Arc::default(), wake, writer_done };
        let backlog = Arc::clone(&sink.backlog);
        crate::thread::start("log", move || {
            let mut lost = 0;
            while woken.recv().is_ok() {
                let batch = std::mem::take(&mut *backlog.lock().unwrap_or_else(PoisonError::into_inner));
                lost += batch.dropped_bytes + output.write_all(&batch.bytes).map_or(batch.bytes.len(), |()| 0);
                if lost > 0 && writeln!(output, "\nregent-supervisor: {lost} bytes of this log could not be written").is_ok() {
                    lost = 0;
                }
            }
            let _ = done.send(());
        })?;
        Ok(sink)
    }

    pub(super) fn push(&self, chunk: &[u8]) {
        let mut backlog = self.backlog.lock().unwrap_or_else(PoisonError::into_inner);
        if backlog.bytes.len() < BACKLOG_MAX {
            backlog.bytes.extend_from_slice(chunk);
        } else {
            backlog.dropped_bytes += chunk.len();
        }
        let _already_awake = self.wake.try_send(());
    }

    /// Waits briefly for the backlog to be written.
    pub(super) fn close(self) {
        drop(self.wake);
        let _ = self.writer_done.recv_timeout(FLUSH_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_destination_is_told_how_much_was_dropped() {
        let (reader, writer) = std::io::pipe().unwrap();
        let sink = Sink::start(writer).unwrap();
        (0..3).for_each(|_| sink.push(&vec![b'#'; BACKLOG_MAX]));
        drop(sink);
        let text = std::io::read_to_string(reader).unwrap();
        let lost: usize = text.split(' ').filter_map(|word| word.parse::<usize>().ok()).sum();
        let written: usize = text.lines().filter(|line| line.starts_with('#')).map(str::len).sum();
        assert!(lost > 0 && written + lost == 3 * BACKLOG_MAX, "{written} written, {lost} lost");
    }
}
