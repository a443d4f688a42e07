//! Real members in one process, over mutual TLS on the loopback interface.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, unreachable_pub)]

mod alone;
mod figures;
mod hang_up;
mod harness;
mod keys;
mod leadership;
mod membership;
mod restart;
mod strangers;
