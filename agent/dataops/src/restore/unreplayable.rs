//! What a restore tells the operator about a transaction that cannot be replayed.

use regent_archive::Unreplayable;
use regent_core::{EngineKind, Reason};
use regent_engine::FailedTransaction;

/// The error of a replay that has stopped at a transaction.
#[derive(Debug, thiserror::Error)]
#[error("{}", Reason::ArchiveGap.tag(format!("transaction {} cannot be replayed ({}): {}", .failed.id, .failed.error, remedy(*.engine))))]
pub(super) struct ReplayStopped {
    pub(super) failed: FailedTransaction,
    pub(super) engine: EngineKind,
    /// An earlier transaction was skipped, which may be why this one fails.
    pub(super) follows_skip: bool,
}

/// The refusal of a restore that would meet a recorded transaction.
pub(super) fn refusal(record: &Unreplayable, engine: EngineKind) -> String {
    Reason::ArchiveGap.tag(format!("{record}, and this restore may need it: {}", remedy(engine)))
}

/// The server has rolled the transaction back, as far as its tables allow.
pub(super) fn skip_warning(failed: &FailedTransaction) -> String {
    format!(
        "WARNING: transaction {} is skipped ({}). InnoDB tables lack all of its changes. MyISAM and Aria tables cannot roll back, \
         and keep those before the error: check their rows.",
        failed.id, failed.error
    )
}

fn remedy(engine: EngineKind) -> &'static str {
    match engine {
        EngineKind::Postgres => "pass it to --before to stop there, or choose a time after the next base backup",
        EngineKind::Mysql | EngineKind::Mariadb => {
            "pass it to --before to stop there, or to --skip-transaction to go on without its changes (on Kubernetes, to \
             ?before= or ?skip= in the URL of `from`)"
        }
    }
}
