//! The controller against a real API server: `chaos/kube/up.sh --level api`, or what `REGENT_TEST_KUBECONFIG` names.
//!
//! Pods are made by hand, and their status too. A whole cluster leaves them to the tests: it cannot make pods of these
//! StatefulSets, whose service account does not exist, and schedules none.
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
#[path = "api/rest.rs"]
mod rest;
#[path = "api/scale.rs"]
mod scale;
#[path = "api/support.rs"]
mod support;
#[path = "api/watching.rs"]
mod watching;
#[path = "api/ways.rs"]
mod ways;
