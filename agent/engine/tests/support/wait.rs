//! Waiting for what a server does a moment later.

use std::time::{Duration, Instant};

use regent_testkit::assert_in_time;

/// Limit of everything that must happen, generous: a machine that runs tests may be slow and busy.
pub(crate) const LONG: Duration = Duration::from_secs(30);

/// The same for hundreds of megabytes, which a slow disk takes minutes for.
pub(crate) const BULK: Duration = Duration::from_secs(300);

/// Looks until there is something to return; fails with `what` and what was seen last.
pub(crate) async fn until<T>(what: &str, look: impl AsyncFnMut() -> Result<T, String>) -> T {
    until_within(LONG, what, look).await
}

/// [`until`] with a limit of its own.
pub(crate) async fn until_within<T>(limit: Duration, what: &str, mut look: impl AsyncFnMut() -> Result<T, String>) -> T {
    let begun = Instant::now();
    loop {
        match look().await {
            Ok(found) => return found,
            Err(seen) => assert_in_time!(begun.elapsed() < limit, "{what}: not within {limit:?}: {seen}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
