//! Checks the clients' log of write attempts against the servers' rows. The checks open no files or connections themselves, so
//! tests can feed them fabricated violations.
//!
//! ```text
//!   outcomes  + ids on each member ──► presence: lost, phantom, duplicate
//!   attempts  + promotions         ──► oracle:   double writers, stale acknowledgements
//!   acks      + time of a fault    ──► gaps:     write outages
//! ```
//!
//! Under `chaos/`, such negative controls cover:
//!
//! * Rows and values: `src/checker/presence.rs`, `src/workload/values.rs`, `blackbox/test_controls.py` and
//!   `blackbox/test_record.py`. The scenario `checker-control` deletes a row on real servers, also after a timeout.
//! * Second writers: `src/checker/oracle/tests.rs`.
//! * Restores, adoption and CDC: `src/restore/verify.rs`, `src/adopt/snapshot.rs` and `src/capture.rs`.
//! * Migrations and standbys, where a lost site may cost only its last 3 seconds: `src/adopt/ledger.rs`.
//! * Late, flickering or needless alarms: `blackbox/test_health_judge.py`.
//! * Released interfaces: `compat/test_contract.py` and `compat/test_check.py`.
//! * Failures that pass the second time: `tests/checks/reruns.rs`.

mod gaps;
mod oracle;
mod presence;

pub use gaps::{Gap, largest_gap, largest_gap_where};
pub use oracle::{Conflict, Oracle, Promotions};
pub(crate) use presence::Discrepancies;
pub use presence::{MemberCheck, RowCheckResult};
