//! Checks the protocol models and their negative controls.

mod controls;
mod protocol;
