//! Counts failed operations on the local server.

use prometheus::{Error, IntCounterVec, Registry};
use regent_core::member::{Op, SyncOp};

use super::register::counters;

/// The operation label for a timeline history file that the WAL archive refused.
pub const ARCHIVE_HISTORY: &str = "archive_history";

#[derive(Clone, Debug)]
pub struct OperationMetrics {
    failures: IntCounterVec,
}

impl OperationMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let help = "Operations on the local server that failed.";
        let failures = counters(registry, "regent_operation_failures_total", help, &["operation"])?;
        for name in Op::NAMES.into_iter().chain(SyncOp::NAMES).chain([ARCHIVE_HISTORY]) {
            failures.with_label_values(&[name]);
        }
        Ok(Self { failures })
    }

    pub fn failed(&self, operation: &str) {
        self.failures.with_label_values(&[operation]).inc();
    }
}
