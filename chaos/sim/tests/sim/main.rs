//! Runs the simulation and its negative controls.

mod controls;
mod cutover;
mod seeds;
