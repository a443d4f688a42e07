//! Tests of the backup repository. `catalog_memory` is a separate binary, because it measures its process's memory.

mod faults;
mod recovery_targets;
