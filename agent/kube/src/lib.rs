//! The agent's writes to Kubernetes: the primary's endpoint, Events and the bootstrap record. `c` below is the cluster name.
//!
//! ```text
//!   event loop ── PublishState (watch) ──────► Publisher ── GET, PUT with resourceVersion ──► c-primary-v4, c-primary-v6
//!              ── PodEvent (bounded queue) ──► Recorder ── Events ──► API server
//!   startup ─────────────────────────────────► claim ── PUT with resourceVersion ──► ConfigMap c-regent
//! ```
//!
//! The agent never waits for these writes. Failover works while the API server is down, and the newest epoch is published when it
//! returns. The decision logic is in [`decision`] and [`target`], and does no I/O.

mod backoff;
pub mod bootstrap;
mod ca;
pub mod client;
mod compat;
pub mod decision;
pub mod events;
pub mod metrics;
pub mod publisher;
pub mod scaling;
pub mod state;
pub mod target;

pub use crate::compat::root::*;
pub use bootstrap::{BootstrapClaim, claim};
pub use ca::{publish_cluster_ca, publish_database_ca};
pub use client::{AccessError, ApiError, KubeClient, Source};
pub use decision::{Claim, Decision, ObjectState, decide};
pub use events::{PodEvent, Recorder};
pub use metrics::KubeMetrics;
pub use publisher::{Published, Publisher, PublisherOptions};
pub use scaling::is_scaled_down;
pub use state::PublishState;
pub use target::{Family, Pod, Repoint, Target};
