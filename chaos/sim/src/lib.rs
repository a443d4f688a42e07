//! Seeded simulation of the core: real `Member`s and `Coordinator`s, everything around them is made up and may fail.
//!
//! ```text
//!   seed ─► [ faults ]      [ clients ]
//!              │                │ writes to whatever server takes them
//!              ▼                ▼
//!   [ network, clocks, disks, supervisors, fake servers, atomic log ] ◄──► [ Member, Coordinator ]
//!              │
//!              ▼ after every event
//!          [ checks ]
//! ```
//!
//! One thread, one queue of events, one stream of random numbers: the same seed is the same run to the byte.

pub mod check;
pub mod clock;
pub mod control;
pub mod coverage;
pub mod cutover;
pub mod network;
pub mod node;
pub mod options;
pub mod raft;
pub mod random;
pub mod run;
pub mod server;
pub mod world;

pub use check::Violation;
pub use control::Control;
pub use coverage::Coverage;
pub use options::{Maintenance, Options};
pub use run::{Report, run};
