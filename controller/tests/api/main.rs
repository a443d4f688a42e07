//! Tests the controller against a real API server, from `REGENT_TEST_KUBECONFIG` or `chaos/kube/up.sh --level api`.
//!
//! The tests create pods and set their status themselves. They also work on a full Kubernetes cluster: it creates no pods for
//! these StatefulSets, whose ServiceAccount does not exist, and does not schedule the tests' pods.
//!
//! They need `kubectl` and `helm`. Without that variable they start a cluster `ctltests`, and leave it for the next run unless
//! `CI` is set. `REGENT_TEST_HOST` (default: `127.0.0.1`) is where the API server reaches the webhook.
//! `chaos/kube/lost-secret.sh` and `token.sh` use the same kubeconfig. `make test-kube` runs the former on an engine that
//! `SEED` chooses.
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
