//! The `regentctl` binary, against the real API over a fake agent.

#![allow(clippy::disallowed_methods)]

mod backup_errors;
#[path = "../../../api/tests/support/certificates.rs"]
mod certificates;
mod commands;
#[path = "../../../api/tests/support/fake.rs"]
mod fake;
mod secret_rotation;
