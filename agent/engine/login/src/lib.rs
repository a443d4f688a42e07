//! Logs in to PostgreSQL. This is a separate crate so that Cargo can optimise it even in test builds.
//!
//! sqlx's login is an `async fn`, so it is compiled into the crate that calls it. It runs 4096 rounds of password hashing.
//! Unoptimised, they take half of the connection probe's timeout, so healthy primaries would be replaced on a busy machine.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgConnection};

/// How many times the login is polled before it yields to the runtime. sqlx yields every five hash rounds. After a yield the
/// runtime polls for I/O events, which costs more than those five rounds.
const POLLS_PER_YIELD: usize = 16;

/// Opens a session. It has no deadline of its own.
#[must_use]
pub fn connect(options: &PgConnectOptions) -> Pin<Box<dyn Future<Output = Result<PgConnection, sqlx::Error>> + Send + '_>> {
    let mut login = Box::pin(options.connect());
    Box::pin(poll_fn(move |context| {
        (0..POLLS_PER_YIELD).map(|_| login.as_mut().poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
    }))
}
