//! Exposes the parsers of a client's first bytes for tests with malformed input.

use crate::origins::Beginning;
use crate::pending_login;

/// Whether a client is refused for a PROXY header of its own. The server is `offered` so many bytes at a time, and has room for `taken`
/// of them (both 1 and more).
#[must_use]
pub fn tells_its_origin(said: &[u8], offered: usize, taken: usize) -> bool {
    let (mut beginning, mut rest) = (Beginning::default(), said);
    while !rest.is_empty() {
        let more = &rest[..offered.min(rest.len())];
        if beginning.is_header(more) {
            return true;
        }
        let sent = &more[..taken.min(more.len())];
        if beginning.is_over(sent) {
            break;
        }
        rest = &rest[sent.len()..];
    }
    false
}

/// For how many bytes a client of PostgreSQL that begins so is waited, before it gets a server.
#[must_use]
pub fn waited_for(head: [u8; 8]) -> usize {
    pending_login::length(head)
}
