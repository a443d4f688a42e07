//! Checks the clients' log of write attempts against the servers' rows. The checks open no files or connections themselves, so
//! tests can feed them fabricated violations.
//!
//! ```text
//!   outcomes  + ids on each member ──► presence: lost, phantom, duplicate
//!   attempts  + promotions         ──► oracle:   double writers, stale acknowledgements
//!   acks      + time of a fault    ──► gaps:     write outages
//! ```

mod gaps;
mod oracle;
mod presence;

pub use gaps::{Gap, largest_gap, largest_gap_where};
pub use oracle::{Conflict, Oracle, Promotions};
pub(crate) use presence::Discrepancies;
pub use presence::{MemberCheck, RowCheckResult};
