//! Retains the tail of a process's output, for reports.

use std::collections::VecDeque;

/// The last bytes of an output.
#[derive(Debug)]
pub struct Tail {
    bytes: VecDeque<u8>,
    max: usize,
}

impl Tail {
    /// Keeps at most `max` bytes.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { bytes: VecDeque::with_capacity(max), max }
    }

    /// Appends `chunk`, and drops the oldest bytes.
    pub fn push(&mut self, chunk: &[u8]) {
        let chunk = &chunk[chunk.len().saturating_sub(self.max)..];
        let excess = (self.bytes.len() + chunk.len()).saturating_sub(self.max);
        self.bytes.drain(..excess);
        self.bytes.extend(chunk);
    }

    /// The text without its first line if that line may be truncated, unless it is the only line.
    #[must_use]
    pub fn whole_lines(&self) -> String {
        let text = self.text();
        match text.split_once('\n') {
            Some((_, rest)) if self.bytes.len() == self.max && !rest.is_empty() => rest.to_owned(),
            _ => text,
        }
    }

    pub(crate) fn text(&self) -> String {
        let (first, second) = self.bytes.as_slices();
        String::from_utf8_lossy(&[first, second].concat()).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_buffer_keeps_only_the_most_recent_bytes() {
        let mut tail = Tail::new(4);
        tail.push(b"ab");
        tail.push(b"cde");
        assert_eq!(tail.text(), "bcde");
        tail.push(b"0123456789");
        assert_eq!(tail.text(), "6789");
        tail.push(b"\na\n");
        assert_eq!(tail.whole_lines(), "a\n");
    }
}
