//! The volumes of a `Database`.

pub(crate) mod deleted;
pub(crate) mod retained;
pub(crate) mod size;
