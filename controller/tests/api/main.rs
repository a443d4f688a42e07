//! The controller against a real API server: `chaos/kube/up.sh --level api`, or what `REGENT_TEST_KUBECONFIG` names.
//!
//! The tests create pods and their status themselves. A full cluster does not interfere: it cannot create pods for these
//! StatefulSets, whose ServiceAccount does not exist, and it schedules none.
#![allow(clippy::unwrap_used, reason = "in a test a panic is the message")]

mod certificates;
mod database;
mod election;
mod gateway;
mod injection;
mod janitor;
mod objects;
mod policy;
mod ports;
mod repoint;
mod rest;
mod scale;
mod support;
mod watching;
