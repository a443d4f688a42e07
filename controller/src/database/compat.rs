//! The names that renamed modules had in release `2485ba03`. They stay for programs written against that release.

pub use super::backup::snapshots;
pub use super::restore::origin;
pub use super::{apply as act, metrics as figures, observe as look, switchover as switch};

/// The released name of [`crate::database::observed`].
pub mod state {
    pub use crate::database::observed::{ObservedState as Seen, *};
}
