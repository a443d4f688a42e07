//! The backup repository. `catalog_memory` is a separate binary, because it measures its process.

mod faults;
mod recovery_targets;
