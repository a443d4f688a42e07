//! A copy of a data directory that another member streams to this one.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;

/// How long the donor and the recipient each wait for the next chunk. It is long because the donor's backup tool may wait for a
/// statement that alters a table.
pub(crate) const CHUNK_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long the donor waits for a recipient that has stopped reading. Without this limit, a stalled or dead recipient would block
/// all other clones.
pub(crate) const RECEIVER_TIMEOUT: Duration = Duration::from_secs(300);

/// An incoming clone. Only one chunk is in memory, and the donor waits until the next is requested.
pub struct CloneStream {
    body: Incoming,
}

impl CloneStream {
    pub(super) fn new(body: Incoming) -> Self {
        Self { body }
    }

    /// The next chunk, or `None` after the last. A truncated stream ends with an error, never with `None`.
    ///
    /// # Errors
    ///
    /// The donor failed, disconnected or timed out.
    pub async fn chunk(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let frame = tokio::time::timeout(CHUNK_TIMEOUT, self.body.frame()).await;
            let frame = frame.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the donor does not respond"))?;
            match frame {
                None => return Ok(None),
                Some(Err(error)) => return Err(io::Error::other(format!("receive the clone stream: {error}"))),
                // Skip HTTP trailers, which carry no data.
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
            }
        }
    }
}

impl std::fmt::Debug for CloneStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CloneStream")
    }
}
