//! Interfaces of release `2485ba03` that Regent itself no longer uses. They stay for programs written against it.

pub(crate) mod engine;
pub(crate) mod parts;
