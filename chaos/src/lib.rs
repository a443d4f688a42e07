//! Clusters of real servers on one machine, the faults that they must survive, and the programs that watch them.
//!
//! ```text
//!   demo, soak, up, suite, bench
//!        │ faults            ▲ views, acknowledgements
//!        ▼                   │
//!   [ Cluster ] starts `regent supervise` and `regent agent` per member, restarts what ends (it plays the kubelet),
//!               cuts networks, kills, freezes, and cleans up whatever happens
//! ```

pub mod adopt;
pub mod apps;
pub mod background;
pub mod capture;
pub mod checker;
pub mod cluster;
pub mod demo;
pub mod http;
mod judge;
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
pub mod workload;

pub use cluster::{Account, Builder, Cluster, CrashLoop, Direction, Isolation, Killed, Member, Part, Ports, Profile, Source};
