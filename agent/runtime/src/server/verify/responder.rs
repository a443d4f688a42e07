//! Answers other agents' consistency check queries from the local server.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::MemberId;
use regent_core::verify::{ChunkRead, Reply, TableChunk, VerifyRequest};
use regent_engine::{Contents, EngineError, Fault};
use regent_node::clock;
use tokio::time::{Instant, sleep};

use super::VerifyState;
use crate::shared::Shared;

/// The most tables in one reply.
pub(super) const TABLES_MAX: usize = 500;
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for pending commits to finish, or for a position to be applied.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl VerifyState {
    pub(crate) async fn handle(&self, shared: &Shared, request: VerifyRequest) -> Reply {
        let me = shared.me;
        let Some(verifier) = self.verifier.get() else { return Reply::Not(format!("{me} has no data")) };
        if self.cpu_percent <= 0.0 {
            return Reply::Not(format!("consistency checks are switched off on {me} (verify_percent: 0)"));
        }
        match request {
            VerifyRequest::Begin => {
                self.request_pass();
                Reply::Begun
            }
            // Requests without a target position are meant for the primary.
            VerifyRequest::Tables(_) | VerifyRequest::Look { reach: None, .. } if !shared.serving.load(Ordering::Relaxed) => {
                Reply::Not(format!("{me} is not a writable primary"))
            }
            VerifyRequest::Tables(after) => match verifier.tables(after.as_ref(), TABLES_MAX, QUERY_TIMEOUT).await {
                Ok(tables) => Reply::Tables(tables),
                Err(error) => error_reply(&error),
            },
            VerifyRequest::Look { digest_version, .. } if digest_version != verifier.digest_version() => digest_mismatch(me),
            VerifyRequest::Look { piece: chunk, settled, reach: target, .. } => {
                self.serve_chunk(verifier.as_ref(), &chunk, settled, target).await
            }
        }
    }

    async fn serve_chunk(&self, verifier: &dyn Contents, chunk: &TableChunk, settled: bool, target: Option<String>) -> Reply {
        let Ok(_guard) = self.query_lock.try_lock() else { return retry_later(POLL_INTERVAL * 2) };
        let wait = self.budget.lock().unwrap_or_else(PoisonError::into_inner).wait(clock::now().raw);
        if wait > Duration::ZERO {
            return retry_later(wait);
        }
        if let Some(position) = &target
            && let Err(refused) = await_applied(verifier, position, WAIT_TIMEOUT).await
        {
            return refused;
        }
        if settled && let Err(error) = verifier.wait_commits_visible(WAIT_TIMEOUT).await {
            return Reply::Not(error.to_string());
        }
        let (reply, took) = read_chunk(verifier, chunk).await;
        self.budget.lock().unwrap_or_else(PoisonError::into_inner).charge(clock::now().raw, took);
        reply
    }
}

pub(super) fn digest_mismatch(member: MemberId) -> Reply {
    Reply::Not(format!("{member} runs a release with another checksum: the comparison goes on when both are upgraded"))
}

/// A reply that asks the replica to retry after `wait`. Adds jitter, so that several replicas do not keep retrying at the same
/// time.
fn retry_later(wait: Duration) -> Reply {
    let ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    Reply::Later { ms: ms.min(60_000) + 1 + regent_node::random::number() % 50 }
}

/// Computes a chunk's digest on the local server, and returns how long that took.
pub(super) async fn read_chunk(verifier: &dyn Contents, chunk: &TableChunk) -> (Reply, Duration) {
    let started = Instant::now();
    let result = verifier.checksum_chunk(chunk, QUERY_TIMEOUT).await;
    let elapsed = started.elapsed();
    match result {
        Ok(read) if read.took_us > 0 => {
            let took = read.took();
            (Reply::Look(read), took)
        }
        Ok(read) => (Reply::Look(ChunkRead { took_us: u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX), ..read }), elapsed),
        Err(error) => (error_reply(&error), elapsed),
    }
}

/// Waits until the local server has applied `position`.
pub(super) async fn await_applied(verifier: &dyn Contents, position: &str, timeout: Duration) -> Result<(), Reply> {
    let deadline = Instant::now() + timeout;
    loop {
        match verifier.has_applied(position, QUERY_TIMEOUT).await {
            Ok(true) => return Ok(()),
            Ok(false) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Ok(false) => return Err(Reply::Not("it has not caught up with the primary yet".to_owned())),
            Err(error) => return Err(Reply::Not(error.to_string())),
        }
    }
}

pub(super) fn error_reply(error: &EngineError) -> Reply {
    match error.fault {
        Fault::Timeout => Reply::TooLong,
        Fault::Server => Reply::Cannot(error.detail.clone()),
        _ => Reply::Not(error.to_string()),
    }
}
