//! Test harness: clusters of real servers on one machine, fault injection, and result checkers.
//!
//! ```text
//!   demo, soak, up, suite, bench
//!        │ faults            ▲ views, acknowledgements
//!        ▼                   │
//!   [ Cluster ] starts `regent supervise` and `regent agent` per member, restarts them like the kubelet,
//!               partitions networks, kills and freezes processes, and always cleans up
//! ```

pub mod adopt;
pub mod apps;
pub mod background;
pub mod capture;
pub mod checker;
pub mod cluster;
pub mod demo;
pub mod http;
pub mod kube;
pub mod options;
pub mod record;
pub mod report;
pub mod rerun;
pub mod restore;
pub mod scenario;
pub mod suite;
pub mod test_runner;
pub mod upgrade;
pub mod verdict;
mod verifier;
pub mod workload;

pub use cluster::{
    Account, Binaries, Builder, Cluster, Component, CrashLoop, Direction, Isolation, Member, Ports, Profile, SignalledProcesses,
};
