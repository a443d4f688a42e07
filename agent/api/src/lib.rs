//! An agent's HTTP API on one port: Patroni-compatible health checks, status, actions and metrics.
//!
//! ```text
//!   load balancers ── GET|HEAD|OPTIONS /primary /replica … ──► 200 or 503, from MemberView and ClusterView
//!   regentctl      ── GET /cluster /history /config        ──► JSON
//!                  ── POST /switchover … PATCH /config      ──► Backend         (certificate or bearer token)
//!   regent proxy   ── POST /proxy/…                         ──► ProxyBackend    (credentials, and only over TLS)
//!   Prometheus     ── GET /metrics                          ──► text
//! ```
//!
//! Changes, [`Diagnostics`] and the messages in a status need credentials. TLS and plain HTTP share the port.
//!
//! Health checks are answered from memory, without a query or a lock held across an await. A load balancer therefore learns of a
//! change at its next check.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod actions;
mod audience;
mod audit;
mod auth;
mod backend;
mod body;
mod certificates;
mod compat;
mod config;
mod connection;
mod diagnostics;
mod handler;
mod health;
mod lag;
pub mod metrics;
mod operations;
mod patroni;
mod proxies;
mod query;
mod server;
mod slot;

pub use crate::compat::root::*;
pub use audience::without_details;
pub use backend::{ActError, Action, Backend, BarrierRequest, Hidden, NewPassword, ServerFacts};
pub use certificates::Certificates;
pub use diagnostics::{Diagnostics, Topic};
pub use metrics::Metrics;
pub use operations::Operations;
pub use proxies::{ProxyBackend, ProxySessions};
pub use server::{Api, ApiError, ApiOptions, MemberServices};
