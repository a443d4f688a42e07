//! A copy of a data directory that another member streams to this one.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;

/// Longest silence within a donation, at either end: the donor's tool may wait for a statement that changes a table.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(1800);
/// Longest time in which a receiver takes nothing: its disk may stall, or its machine be gone, and nobody else gets a copy meanwhile.
pub(crate) const CLOSED_MAX: Duration = Duration::from_secs(300);

/// A copy that is being received. Only one chunk is in memory; the donor waits while nobody asks for the next.
pub struct Donation {
    body: Incoming,
}

// === impl Donation ===

impl Donation {
    pub(super) fn new(body: Incoming) -> Self {
        Self { body }
    }

    /// The next chunk; `None` after the last. A donation that ends early ends with an error, never with `None`.
    ///
    /// # Errors
    ///
    /// The donor failed, went away, or was silent for too long.
    pub async fn chunk(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let frame = tokio::time::timeout(SILENCE_MAX, self.body.frame()).await;
            let frame = frame.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the donor does not respond"))?;
            match frame {
                None => return Ok(None),
                Some(Err(error)) => return Err(io::Error::other(format!("receive a donation: {error}"))),
                // Trailers carry nothing.
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
            }
        }
    }
}

impl std::fmt::Debug for Donation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Donation")
    }
}
