//! Answers other agents' consistency check queries from the local server.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::MemberId;
use regent_core::verify::{Look, Piece, Question, Reply};
use regent_engine::{Contents, EngineError, Fault};
use regent_node::clock;
use tokio::time::{Instant, sleep};

use super::VerifyState;
use crate::shared::Shared;

/// Longest list of tables.
pub(super) const TABLES: usize = 500;
/// A question is answered within this, whatever the server does.
pub(super) const ANSWER: Duration = Duration::from_secs(5);
/// How long commits are waited for, and a position.
const REACH: Duration = Duration::from_secs(3);
/// Between two looks at a position.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

// === impl VerifyState ===

impl VerifyState {
    /// Answers another agent.
    pub(crate) async fn answer(&self, shared: &Shared, question: Question) -> Reply {
        let me = shared.me;
        let Some(contents) = self.contents.get() else { return Reply::Not(format!("{me} has no data")) };
        if self.percent <= 0.0 {
            return Reply::Not(format!("consistency checks are switched off on {me} (verify_percent: 0)"));
        }
        match question {
            Question::Begin => {
                self.begin();
                Reply::Begun
            }
            // Whoever names a position asks a replica.
            Question::Tables(_) | Question::Look { reach: None, .. } if !shared.serving.load(Ordering::Relaxed) => {
                Reply::Not(format!("{me} is not a writable primary"))
            }
            Question::Tables(after) => match contents.tables(after.as_ref(), TABLES, ANSWER).await {
                Ok(tables) => Reply::Tables(tables),
                Err(error) => refusal(&error),
            },
            Question::Look { digest_version, .. } if digest_version != contents.digest_version() => other_digest(me),
            Question::Look { piece, settled, reach, .. } => self.look_for(contents.as_ref(), &piece, settled, reach).await,
        }
    }

    async fn look_for(&self, contents: &dyn Contents, piece: &Piece, settled: bool, reach: Option<String>) -> Reply {
        let Ok(_alone) = self.asked.try_lock() else { return later(LOOK_AGAIN * 2) };
        let wait = self.budget.lock().unwrap_or_else(PoisonError::into_inner).wait(clock::now().raw);
        if wait > Duration::ZERO {
            return later(wait);
        }
        if let Some(position) = &reach
            && let Err(why) = has_applied(contents, position, REACH).await
        {
            return why;
        }
        if settled && let Err(error) = contents.settle(REACH).await {
            return Reply::Not(error.to_string());
        }
        let (reply, took) = look(contents, piece).await;
        self.budget.lock().unwrap_or_else(PoisonError::into_inner).spent(clock::now().raw, took);
        reply
    }
}

pub(super) fn other_digest(member: MemberId) -> Reply {
    Reply::Not(format!("{member} runs a release with another checksum: the comparison goes on when both are upgraded"))
}

/// Some milliseconds more, so that several replicas do not come at once, again and again.
fn later(wait: Duration) -> Reply {
    let ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    Reply::Later { ms: ms.min(60_000) + 1 + regent_node::random::number() % 50 }
}

/// One look at the local server, and how long it took.
pub(super) async fn look(contents: &dyn Contents, piece: &Piece) -> (Reply, Duration) {
    let begun = Instant::now();
    let result = contents.look(piece, ANSWER).await;
    let elapsed = begun.elapsed();
    match result {
        Ok(look) if look.took_us > 0 => {
            let took = look.took();
            (Reply::Look(look), took)
        }
        Ok(look) => (Reply::Look(Look { took_us: u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX), ..look }), elapsed),
        Err(error) => (refusal(&error), elapsed),
    }
}

/// Waits until the local server shows all that the position contains.
pub(super) async fn has_applied(contents: &dyn Contents, position: &str, patience: Duration) -> Result<(), Reply> {
    let until = Instant::now() + patience;
    loop {
        match contents.has_applied(position, ANSWER).await {
            Ok(true) => return Ok(()),
            Ok(false) if Instant::now() < until => sleep(LOOK_AGAIN).await,
            Ok(false) => return Err(Reply::Not("it has not caught up with the primary yet".to_owned())),
            Err(error) => return Err(Reply::Not(error.to_string())),
        }
    }
}

pub(super) fn refusal(error: &EngineError) -> Reply {
    match error.fault {
        Fault::Timeout => Reply::TooLong,
        Fault::Server => Reply::Cannot(error.detail.clone()),
        _ => Reply::Not(error.to_string()),
    }
}
