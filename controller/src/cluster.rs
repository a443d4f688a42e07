//! Reconciles each cluster's Services, EndpointSlices, Secret, bootstrap record (a ConfigMap), RBAC and disruption budget, and
//! removes stale endpoints and members.
//!
//! Watches and a periodic list of all StatefulSets add clusters to a queue. A reconcile derives the desired state (`Blueprint`)
//! from the pod template and writes the objects, unless an object of another owner has one of their names. It also empties an
//! EndpointSlice whose pod is gone (`janitor`), labels pods with their roles, and removes members after a scale-down.
//!
//! The controller never selects a primary: the agents write the primary into the EndpointSlice. Decisions are in modules without
//! I/O: `blueprint`, `objects`, `ownership`, `janitor`, `routing`, `members`, `queue`.

mod advice;
pub mod agents;
pub mod api;
pub mod blueprint;
mod cleanup;
mod grace_periods;
pub(crate) mod inherited;
pub mod janitor;
mod lost_secret;
pub mod members;
pub mod objects;
pub mod ownership;
mod platform;
pub(crate) mod poller;
pub(crate) mod preflight;
pub mod queue;
pub mod reconciler;
pub mod routing;
pub mod secrets;
pub mod trust;
mod unjoined;
pub mod watch;

pub use crate::compat::cluster::*;
