//! Major version upgrade of a data directory.
//!
//! ```text
//!   a copy of the data ─ start, promote, stop ─► [ old ] ─ initdb, pg_upgrade ─► [ new ] ─ start, look around, stop ─► a first database
//! ```

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;

use crate::error::EngineError;
use crate::host::Host;

/// What the new version's first database must have in common with the old one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// Who made the old one.
    pub superuser: String,
    /// Arguments of `initdb`.
    pub initdb: Vec<String>,
    /// Statements that restore what `pg_upgrade` drops, each with its database.
    pub carried: Vec<(String, String)>,
}

/// The old version: data that nobody needs any more as they are, and its programs.
#[derive(Clone, Debug)]
pub struct Ancestor {
    /// The data directory, whose server is stopped.
    pub data_dir: PathBuf,
    /// The folder of its programs.
    pub programs: PathBuf,
    /// See [`MajorUpgrade::part`].
    pub lineage: Lineage,
}

/// What is asked of private servers of two versions.
#[async_trait]
pub trait MajorUpgrade: Send + Sync {
    /// On the old one, while it runs: it leaves its history.
    ///
    /// # Errors
    /// What the next version cannot have is named.
    async fn part(&self, deadline: Duration) -> Result<Lineage, EngineError>;

    /// On the old one, stopped: the tool that upgrades it knows no password.
    ///
    /// # Errors
    /// The supervisor refused.
    async fn unlock(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// On the new one, whose data directory is empty: fills it with what `old` has. That one is worth nothing afterwards. `programs`: the
    /// folder of the new version's.
    ///
    /// # Errors
    /// In the tool's words, what the data have that the new version cannot take.
    async fn inherit(&self, host: &dyn Host, programs: &Path, old: &Ancestor) -> Result<(), EngineError>;

    /// On the new one, while it runs: becomes a primary, and knows at least roughly what its tables hold.
    ///
    /// # Errors
    /// Any of it failed.
    async fn look_around(&self, deadline: Duration) -> Result<(), EngineError>;

    /// After [`MajorUpgrade::look_around`]: runs the statements of [`Lineage::carried`].
    ///
    /// # Errors
    /// A statement failed.
    async fn restore_carried(&self, _lineage: &Lineage, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("restore the subscriptions"))
    }
}
