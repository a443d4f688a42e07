//! Detects PostgreSQL commits whose wait for synchronous replicas was cancelled, so that they do not count as acknowledged.
//! PostgreSQL still replies `INSERT 0 1` to such a commit, and only adds a warning. `sqlx` logs that warning, so a tracing layer
//! catches it and attributes it to the statement that the current task is running.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::field::{Field, Visit};
use tracing::{Dispatch, Event, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer};

static INSTALLED: AtomicBool = AtomicBool::new(false);

tokio::task_local! {
    static CANCELLED: Cell<bool>;
}

/// A tracing layer that detects cancelled waits for replicas. Every program that runs a [`super::Workload`] must install it.
#[derive(Debug, Clone, Copy, Default)]
pub struct CancelledWaits;

/// Whether the message of an event is PostgreSQL's warning of a cancelled wait.
#[derive(Default)]
struct WarningMatcher(bool);

/// Logs to standard error as `RUST_LOG` says (warnings by default), with [`CancelledWaits`]. Does nothing if the program has
/// a subscriber already.
pub fn install_logging() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn,sqlx=off"));
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_filter(filter);
    if tracing_subscriber::registry().with(CancelledWaits).with(lines).try_init().is_err() {
        tracing::debug!("a log subscriber is in force already");
    }
}

impl CancelledWaits {
    /// Whether a subscriber with this layer is installed.
    #[must_use]
    pub fn installed() -> bool {
        INSTALLED.load(Ordering::Relaxed)
    }

    /// Runs one statement. Also returns whether its wait for replicas was cancelled.
    pub(super) async fn watch<F: Future>(statement: F) -> (F::Output, bool) {
        CANCELLED
            .scope(Cell::new(false), async {
                let output = statement.await;
                (output, CANCELLED.with(Cell::get))
            })
            .await
    }
}

impl<S: Subscriber> Layer<S> for CancelledWaits {
    fn on_register_dispatch(&self, _dispatch: &Dispatch) {
        INSTALLED.store(true, Ordering::Relaxed);
    }

    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        if event.metadata().target() != "sqlx::postgres::notice" {
            return;
        }
        let mut matcher = WarningMatcher::default();
        event.record(&mut matcher);
        if matcher.0 {
            // Ignore the error, because the task-local flag exists only during a write.
            let _unwatched = CANCELLED.try_with(|cancelled| cancelled.set(true));
        }
    }
}

impl WarningMatcher {
    fn scan(&mut self, text: &str) {
        // Matches both wordings in every PostgreSQL version: "canceling wait for …" and "canceling the wait for …".
        self.0 |= text.contains("cancel") && text.contains("wait for synchronous replication");
    }
}

impl Visit for WarningMatcher {
    fn record_str(&mut self, _field: &Field, value: &str) {
        self.scan(value);
    }

    fn record_debug(&mut self, _field: &Field, value: &dyn fmt::Debug) {
        self.scan(&format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cancelled_sync_replication_wait_is_attributed_only_to_its_statement() {
        let _guard = tracing::subscriber::set_default(tracing_subscriber::registry().with(CancelledWaits));
        assert!(CancelledWaits::installed());
        let warned = CancelledWaits::watch(async {
            tracing::warn!(target: "sqlx::postgres::notice", message = "canceling wait for synchronous replication due to user request");
        });
        assert!(warned.await.1);
        let other = CancelledWaits::watch(async {
            tracing::warn!(target: "sqlx::postgres::notice", message = "there is no transaction in progress");
        });
        assert!(!other.await.1);
    }
}
