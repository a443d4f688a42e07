//! Tests the controller against a real API server, from `REGENT_TEST_KUBECONFIG` or `chaos/kube/up.sh --level api`.
//!
//! The tests create pods and set their status themselves. They also work on a full Kubernetes cluster: it creates no pods for
//! these StatefulSets, whose ServiceAccount does not exist, and does not schedule the tests' pods.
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
