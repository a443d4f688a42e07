//! The login to PostgreSQL, in a crate of its own so that it is optimised in builds for tests, too.
//!
//! An `async fn` is compiled into the calling crate, and the login runs 4096 hash rounds. Unoptimised, they take half of the
//! connection probe's timeout, so healthy primaries would be replaced on a busy machine.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgConnection};

/// Poll the login this often before yielding: sqlx yields every five hash rounds, and the runtime's poll for I/O events after a
/// yield costs more than those rounds.
const POLLS_PER_YIELD: usize = 16;

/// Opens a session. It has no deadline of its own.
#[must_use]
pub fn connect(options: &PgConnectOptions) -> Pin<Box<dyn Future<Output = Result<PgConnection, sqlx::Error>> + Send + '_>> {
    let mut login = Box::pin(options.connect());
    Box::pin(poll_fn(move |context| {
        (0..POLLS_PER_YIELD).map(|_| login.as_mut().poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
    }))
}
