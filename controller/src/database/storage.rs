//! The volumes of a `Database`.

pub(crate) mod retained;
pub(crate) mod size;
