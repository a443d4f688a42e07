//! Scenarios on real servers. Each test has a row in `scenarios.yaml`.

mod apps;
mod archive;
mod catalog;
mod checker;
mod common;
mod connection_flood;
mod credentials;
mod demo;
mod members;
mod monitoring;
mod operational_faults;
#[path = "../../../agent/api/tests/support/program.rs"]
mod program;
mod scenario;
mod switchover;
