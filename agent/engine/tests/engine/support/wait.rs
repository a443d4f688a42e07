//! Timeouts and polling for tests.

use std::time::{Duration, Instant};

use regent_testkit::assert_in_time;

/// Generous, because a test machine may be slow and busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for operations on hundreds of megabytes of data, which take minutes on a slow disk.
pub(crate) const BULK_TIMEOUT: Duration = Duration::from_secs(300);

/// Polls until `poll` returns `Ok`. On a timeout, fails with `what` and the last error.
pub(crate) async fn until<T>(what: &str, poll: impl AsyncFnMut() -> Result<T, String>) -> T {
    until_within(TIMEOUT, what, poll).await
}

pub(crate) async fn until_within<T>(timeout: Duration, what: &str, mut poll: impl AsyncFnMut() -> Result<T, String>) -> T {
    let started = Instant::now();
    loop {
        match poll().await {
            Ok(found) => return found,
            Err(error) => assert_in_time!(started.elapsed() < timeout, "{what}: not within {timeout:?}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
