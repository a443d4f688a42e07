//! Re-exports [`regent_connlimit`] under its old names, for programs written against the release at commit `2485ba03`.

pub use regent_connlimit::{Limiter as Doors, Slot as Place, *};
