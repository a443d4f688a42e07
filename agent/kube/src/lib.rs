//! The agent's writes to Kubernetes: the primary's endpoint, Events and the bootstrap record.
//!
//! ```text
//!   agent's loop ── Standing (watch, newest only) ──► Publisher ── GET, PUT with resourceVersion ──► c-primary-v4, c-primary-v6
//!                ── Happening (bounded queue) ──────► Recorder ── Events ──► API server
//!   start ─────────────────────────────────────────► claim ── PUT with resourceVersion ──► ConfigMap c-regent
//! ```
//!
//! Nothing in the agent waits for any of it: with the API server down the cluster fails over as always, and the newest epoch
//! is published when the server is back. What decides is in [`decision`] and [`target`], without I/O.

pub mod access;
mod authority;
pub mod decision;
pub mod events;
pub mod founding;
pub mod metrics;
mod pause;
pub mod publisher;
pub mod scaling;
pub mod standing;
pub mod target;

pub use access::{Access, AccessError, ApiError, Source};
pub use authority::{publish_authority, publish_database_ca};
pub use decision::{Claim, Decision, Seen, decide};
pub use events::{Happening, Recorder};
pub use founding::{Founding, claim};
pub use metrics::KubeMetrics;
pub use publisher::{Published, Publisher, PublisherOptions};
pub use scaling::is_superfluous;
pub use standing::Standing;
pub use target::{Family, Pod, Repoint, Target};
