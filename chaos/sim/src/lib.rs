//! Seeded simulation of the core. Real `Member`s and `Coordinator`s run in a simulated environment in which anything may fail.
//!
//! ```text
//!   seed ─► [ faults ]      [ clients ]
//!              │                │ write to any server that accepts writes
//!              ▼                ▼
//!   [ network, clocks, disks, supervisors, fake servers, atomic log ] ◄──► [ Member, Coordinator ]
//!              │
//!              ▼ after every event
//!          [ checks ]
//! ```
//!
//! There is one thread, one event queue and one stream of random numbers, so a seed reproduces a run exactly.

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
