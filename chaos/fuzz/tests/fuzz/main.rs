//! Fuzzes the parsers, and replays the inputs that once broke them.

mod mutated;
mod regressions;
