//! Regent's Kubernetes controller: injects the agent into database pods, and reconciles each cluster's objects.
//!
//! Decisions (`inject`, and the pure parts of `webhook` and `cluster`) are separate from API server calls. No failover depends on
//! this crate: while the controller is down, only the creation of pods stops.

pub mod client;
pub mod cluster;
mod compat;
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
