//! The controller against a real API server: `chaos/kube/up.sh --level api`, or what `REGENT_TEST_KUBECONFIG` names.
//!
//! The tests create pods and their status themselves. A full cluster does not interfere: it cannot create pods for these
//! StatefulSets, whose ServiceAccount does not exist, and it schedules none.
#![allow(clippy::unwrap_used, reason = "in a test a panic is the message")]

#[path = "api/certificates.rs"]
mod certificates;
#[path = "api/database.rs"]
mod database;
#[path = "api/election.rs"]
mod election;
#[path = "api/gateway.rs"]
mod gateway;
#[path = "api/injection.rs"]
mod injection;
#[path = "api/janitor.rs"]
mod janitor;
#[path = "api/objects.rs"]
mod objects;
#[path = "api/policy.rs"]
mod policy;
#[path = "api/ports.rs"]
mod ports;
#[path = "api/repoint.rs"]
mod repoint;
#[path = "api/rest.rs"]
mod rest;
#[path = "api/scale.rs"]
mod scale;
#[path = "api/support.rs"]
mod support;
#[path = "api/watching.rs"]
mod watching;
