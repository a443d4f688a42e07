//! The released names of [`regent_connlimit`], for programs written against `2485ba03`.

pub use regent_connlimit::{Limiter as Doors, Slot as Place, *};
