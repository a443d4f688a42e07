//! Major version upgrade of a data directory.
//!
//! ```text
//!   copy of the data ─ start, promote, stop ─► [ old ] ─ initdb, pg_upgrade ─► [ new ] ─ start, analyze, stop ─► initial database
//! ```

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;

pub use crate::compat::names::major_upgrade::*;
use crate::error::EngineError;
use crate::host::Host;

/// The properties that the new version's data directory must share with the old one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeProfile {
    /// The bootstrap superuser of the old data directory.
    pub superuser: String,
    /// Arguments of `initdb`.
    pub initdb: Vec<String>,
    /// Statements that restore what `pg_upgrade` drops, each with its database.
    pub carried: Vec<(String, String)>,
}

/// The old version's binaries, and a disposable copy of its data.
#[derive(Clone, Debug)]
pub struct OldInstallation {
    /// The data directory, whose server is stopped.
    pub data_dir: PathBuf,
    /// The directory of its binaries.
    pub programs: PathBuf,
    /// See [`MajorUpgrade::part`].
    pub lineage: UpgradeProfile,
}

/// The steps of an upgrade, on temporary servers of the old and the new version.
#[async_trait]
pub trait MajorUpgrade: Send + Sync {
    /// Prepares the running old server: promotes it to a new timeline, and reads its profile.
    ///
    /// # Errors
    /// The error names what cannot be upgraded.
    async fn part(&self, deadline: Duration) -> Result<UpgradeProfile, EngineError>;

    /// Allows logins without a password on the stopped old server, because `pg_upgrade` has none.
    async fn unlock(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// Upgrades `old` into the new server's empty data directory. `old` is unusable afterwards. `bin_dir` has the new binaries.
    ///
    /// # Errors
    /// The data are incompatible with the new version. The error quotes the tool.
    async fn inherit(&self, host: &dyn Host, bin_dir: &Path, old: &OldInstallation) -> Result<(), EngineError>;

    /// Finishes the upgrade on the running new server: promotes it, and gathers rough table statistics.
    async fn look_around(&self, deadline: Duration) -> Result<(), EngineError>;

    /// After [`MajorUpgrade::look_around`]: runs the statements of [`UpgradeProfile::carried`].
    async fn restore_carried(&self, _profile: &UpgradeProfile, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("restore the subscriptions"))
    }
}
