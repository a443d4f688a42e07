//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use regent_core::EngineKind;
use regent_core::counts::ServerCounters;

use crate::metrics::{DatabaseMetrics, FailoverMetrics, LastFailover};

pub(crate) mod root {
    pub use crate::BarrierRequest as Cut;
}

#[doc(hidden)]
impl DatabaseMetrics {
    pub fn take(&self, counts: Option<&ServerCounters>) {
        self.update(counts)
    }
}

#[doc(hidden)]
impl FailoverMetrics {
    pub fn last(&self, engine: EngineKind, last: LastFailover) {
        self.set_last_failover(engine, last)
    }
    pub fn lost(&self, engine: EngineKind, lost: u64) {
        self.set_data_loss(engine, lost)
    }
}
