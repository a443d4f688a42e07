//! Regent's decision logic, without I/O, clock or runtime.
//!
//! ```text
//!   events, time ──► [ Member ]       the local server: freeze, follow, promote, fence
//!   events, time ──► [ Coordinator ]  the cluster, while this agent is the Raft leader
//!   commands     ──► [ ClusterState ] what the agents agreed on, by Raft
//! ```
//!
//! External events come in with the current time ([`Clocks`]), and actions go out as commands. The same code runs in production,
//! in the simulation and in the model.
//!
//! Architecture invariant: this crate depends on no runtime, reads no clock and uses no `HashMap`. Its `clippy.toml` enforces that.

/// Stops the process when an invariant of the protocol does not hold; stays on in release builds.
#[macro_export]
macro_rules! invariant {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            panic!("invariant broken: {}", format_args!($($message)+));
        }
    };
}

pub mod backup;
pub mod builds;
pub mod capture;
pub mod compat;
pub mod configuration;
pub mod coordinator;
pub mod counts;
pub mod declared;
pub mod errant;
pub mod health;
pub mod ids;
pub mod lease;
pub mod lineage;
pub mod logical;
pub mod member;
pub mod member_names;
pub mod membership;
pub mod message;
pub mod mounts;
pub mod operation;
pub mod pace;
pub mod pod_env;
pub mod position;
pub mod power_fencing;
pub mod preflight;
pub mod quorum_loss;
pub mod reason;
mod reasons;
pub mod replies;
pub mod requests;
pub mod restore;
pub mod retry;
pub mod server_log;
pub mod server_settings;
pub mod server_tls;
pub mod serving;
pub mod settings;
pub mod shutdown;
pub mod standby;
pub mod state;
pub mod status_keys;
pub mod switchover;
pub mod task;
pub mod time;
pub mod verify;
pub mod versions;
pub mod view;

pub use crate::compat::names::root::*;
pub use ids::{Ballot, EngineKind, Epoch, MemberId, Nonce};
pub use position::Position;
pub use reason::Reason;
pub use reasons::Reasons;
pub use server_tls::ServerTls;
pub use settings::Settings;
pub use state::ClusterState;
pub use time::{Clocks, Deadline};
