//! The `regent` binary, without a database server.

#![allow(clippy::disallowed_methods)]

mod agent_directory;
mod bad_input;
mod joining_member;
mod reason_codes;
mod restore;
