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
    /// The properties that the new data directory must match, from [`MajorUpgrade::prepare_old_cluster`].
    pub lineage: UpgradeProfile,
}

/// The steps of an upgrade, on temporary servers of the old and the new version.
#[regent_compat::released_names]
#[async_trait]
pub trait MajorUpgrade: Send + Sync {
    /// Prepares the running old server: promotes it to a new timeline, and reads its profile.
    ///
    /// # Errors
    /// The error names what cannot be upgraded.
    #[released_as(part)]
    async fn prepare_old_cluster(&self, deadline: Duration) -> Result<UpgradeProfile, EngineError>;

    /// Allows logins without a password on the stopped old server, because `pg_upgrade` is given no password.
    #[released_as(unlock)]
    async fn allow_trust_auth(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// Upgrades `old` into the new server's empty data directory. `old` is unusable afterwards. `bin_dir` has the new binaries.
    ///
    /// # Errors
    /// The data are incompatible with the new version. The error quotes the tool.
    #[released_as(inherit)]
    async fn run_pg_upgrade(&self, host: &dyn Host, bin_dir: &Path, old: &OldInstallation) -> Result<(), EngineError>;

    /// Finishes the upgrade on the running new server: promotes it, and gathers rough table statistics.
    #[released_as(look_around)]
    async fn finish_upgrade(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Restores the subscriptions that `pg_upgrade` drops ([`UpgradeProfile::carried`]). Call it after
    /// [`MajorUpgrade::finish_upgrade`].
    async fn restore_carried(&self, _profile: &UpgradeProfile, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("restore the subscriptions"))
    }
}
