//! Exposes the parsers of a client's first bytes for tests with malformed input.

pub use crate::compat::fuzzing::*;
use crate::pending_login;
use crate::proxy_protocol::HeaderDetector;

/// Whether a client that sends `input` is refused for its own PROXY header. Each write offers `chunk_len` bytes, of which the
/// server accepts `write_len`. Both must be at least 1.
#[must_use]
pub fn has_proxy_header(input: &[u8], chunk_len: usize, write_len: usize) -> bool {
    let (mut detector, mut rest) = (HeaderDetector::default(), input);
    while !rest.is_empty() {
        let more = &rest[..chunk_len.min(rest.len())];
        if detector.is_header(more) {
            return true;
        }
        let sent = &more[..write_len.min(more.len())];
        if detector.advance(sent) {
            break;
        }
        rest = &rest[sent.len()..];
    }
    false
}

/// How many bytes the router waits for before it connects a PostgreSQL client whose first bytes are `head`.
#[must_use]
pub fn first_message_len(head: [u8; 8]) -> usize {
    pending_login::message_len(head)
}
