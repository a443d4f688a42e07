//! Reconciles each cluster's Services, slices, Secret, bootstrap record, RBAC and disruption budget, and cleans up after pods.
//!
//! ```text
//!   watches, sweep ──► Queue ──► look: Blueprint ──► standing ──► objects      nothing is touched if a name is taken
//!                                        └─────────► janitor, roles, members
//! ```
//!
//! It never selects a primary: the agents write that into the slice. Decisions are in modules without I/O: `blueprint`,
//! `objects`, `standing`, `janitor`, `way`, `members`, `queue`.

mod advice;
pub mod agents;
pub mod api;
pub mod blueprint;
mod cleanup;
mod grace_periods;
pub mod janitor;
mod lost_secret;
pub mod members;
pub mod objects;
mod platform;
pub(crate) mod preflight;
pub mod queue;
pub mod reconciler;
pub mod secrets;
pub mod standing;
pub mod trust;
mod unjoined;
pub mod watch;
pub mod way;
