//! Real members in one process, over mutual TLS on the loopback interface.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, unreachable_pub)]

mod access;
mod disconnect;
mod harness;
mod latency;
mod leadership;
mod membership;
mod quorum_loss;
mod restart;
mod takeover;
mod transport;
