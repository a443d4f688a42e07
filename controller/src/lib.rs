//! Regent in Kubernetes: injects the agent into database pods, and keeps the objects of each cluster.
//!
//! Decisions (`inject`, and the pure parts of `webhook` and `cluster`) are apart from what talks to the API server. Nothing
//! here is on the path of a failover: while the controller is away, pods are not created and nothing else happens.

pub mod client;
pub mod cluster;
pub mod database;
pub mod election;
pub mod events;
pub mod gateway;
pub mod health;
pub mod http;
pub mod inject;
pub mod metrics;
pub mod names;
pub mod policy;
mod rate_limit;
pub mod rest;
pub mod webhook;
