//! Runs the simulation and its negative controls.

mod controls;
mod cutover;
mod power_fencing;
mod seeds;
