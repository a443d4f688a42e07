//! The `regent` binary, without a database server.

mod agent_directory;
mod bad_input;
mod joining_member;
mod reason_codes;
mod restore;
