//! Starts the agent's background tasks.

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`], but boxes the future. Otherwise tokio's task code is compiled again for each of this crate's many tasks.
pub(crate) fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}
