//! Interfaces of release `2485ba03` that Regent itself no longer uses. They stay for programs written against it.

mod engine;
pub(crate) mod names;
mod parts;

pub use engine::Engine;
pub use parts::Parts;

pub use crate::{
    ExternalServer as Outside, MajorUpgrade as Successor, ReplicationTls as Wire, TemporaryOps as Alone, UserAccounts as People,
};

/// The released name of [`crate::temporary`].
pub mod alone {
    pub use super::Alone;
    pub use crate::temporary::*;
}

/// The released name of [`crate::partial_restore`].
pub mod part {
    pub use super::Parts;
    pub use crate::partial_restore::*;
}

/// The released name of [`crate::major_upgrade`].
pub mod successor {
    pub use super::Successor;
    pub use crate::major_upgrade::*;
}

/// The released name of [`crate::replication_tls`].
pub mod wire {
    pub use super::Wire;
    pub use crate::replication_tls::*;
}
