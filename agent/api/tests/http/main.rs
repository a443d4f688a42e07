//! The HTTP API over a fake agent. `flood` is a separate binary, because it opens thousands of files.

#![allow(clippy::disallowed_methods)]

#[path = "../support/certificates.rs"]
mod certificates;
mod dashboard;
#[path = "../support/fake.rs"]
mod fake;
#[path = "../support/http.rs"]
mod http;
mod integrations;
#[path = "../support/program.rs"]
mod program;
mod requests;
mod tls;
