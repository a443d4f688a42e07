//! Turns downloaded pieces into one byte stream for each log file. It blocks while it waits for the next piece.

use std::io::{self, Read};

use bytes::{Buf as _, Bytes};
use regent_core::position::Position;
use tokio::sync::mpsc::Receiver;

/// Consecutive bytes of a log file.
pub(crate) struct Fragment {
    /// Set unless the bytes continue the previous fragment.
    pub(crate) start: Option<Start>,
    pub(crate) bytes: Bytes,
}

pub(crate) struct Start {
    /// The offset in the file. A binlog that starts later than 0 lacks its header, and cannot be read.
    pub(crate) offset: u64,
    /// Later transactions in this file are incomplete, or a failover has discarded them.
    pub(crate) limit: Position,
}

/// Reading ends at the end of each file.
pub(crate) struct Source {
    fragments: Receiver<Fragment>,
    current: Fragment,
}

impl Source {
    pub(crate) fn new(fragments: Receiver<Fragment>) -> Self {
        Self { fragments, current: Fragment { start: None, bytes: Bytes::new() } }
    }

    /// Skips the rest of the current file.
    pub(crate) fn next_file(&mut self) -> Option<Start> {
        while self.current.start.is_none() {
            self.current = self.fragments.blocking_recv()?;
        }
        self.current.start.take()
    }
}

impl Read for Source {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.start.is_none() && self.current.bytes.is_empty() {
            let Some(next) = self.fragments.blocking_recv() else { return Ok(0) };
            self.current = next;
        }
        if self.current.start.is_some() { Ok(0) } else { (&mut self.current.bytes).reader().read(buffer) }
    }
}

#[cfg(test)]
pub(super) fn of_files(files: Vec<(Position, Vec<u8>)>) -> Source {
    let (sender, receiver) = tokio::sync::mpsc::channel(1 << 16);
    for (limit, bytes) in files {
        let mut start = Some(Start { offset: 0, limit });
        for bytes in bytes.chunks(777) {
            assert!(sender.try_send(Fragment { start: start.take(), bytes: Bytes::copy_from_slice(bytes) }).is_ok());
        }
    }
    Source::new(receiver)
}
