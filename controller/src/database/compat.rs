//! The names of release `2485ba03`, for programs written against it.

pub use super::backup::snapshots;
pub use super::restore::origin;
pub use super::{apply as act, metrics as figures, observe as look, switchover as switch};

/// The released name of [`crate::database::observed`].
pub mod state {
    pub use crate::database::observed::{ObservedState as Seen, *};
}
