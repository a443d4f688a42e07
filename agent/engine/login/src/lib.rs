//! The login to PostgreSQL, in a crate of its own so that it is optimised in builds for tests, too.
//!
//! An `async fn` is compiled into the crate that calls it, and this one has 4096 rounds of a hash. Unoptimised they take half the time that
//! a probe has for a new connection: on a busy machine healthy primaries would be replaced.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgConnection};

/// sqlx gives way to other tasks after each five rounds, and each time the runtime asks the kernel for events: that costs more than the hash.
/// So many of these steps are taken at once.
const STEPS: usize = 16;

/// Opens a session. It has no deadline of its own.
#[must_use]
pub fn connect(options: &PgConnectOptions) -> Pin<Box<dyn Future<Output = Result<PgConnection, sqlx::Error>> + Send + '_>> {
    let mut login = Box::pin(options.connect());
    Box::pin(poll_fn(move |context| {
        (0..STEPS).map(|_| login.as_mut().poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
    }))
}
