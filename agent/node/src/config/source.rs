//! The configuration source of commands that run next to the agent: a file, or the pod's environment.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use super::Config;
pub use crate::compat::config_source::*;
use crate::pod;

#[derive(Clone, Debug, clap::Args)]
pub struct ConfigSource {
    /// Read this member's configuration file. For a restore, use that of a bootstrap member.
    #[arg(long, env = "REGENT_CONFIG", required_unless_present = "kubernetes")]
    config: Option<PathBuf>,
    /// Read the configuration from the pod's environment, which the injection webhook sets.
    #[arg(long, conflicts_with = "config")]
    kubernetes: bool,
}

impl ConfigSource {
    /// Reads and validates the configuration.
    pub fn load(&self) -> anyhow::Result<Config> {
        match &self.config {
            Some(path) => Ok(Config::load(path)?),
            None => pod::settings(),
        }
    }

    /// See [`Config::load_for_backups`].
    pub fn load_for_backups(&self) -> anyhow::Result<Config> {
        self.config.as_ref().map_or_else(pod::settings, |path| Ok(Config::load_for_backups(path)?))
    }

    /// Like [`Self::load_for_backups`], without the cluster configuration.
    pub fn load_host_files(&self) -> anyhow::Result<Config> {
        self.config.as_ref().map_or_else(pod::settings, |path| Ok(Config::parse_and_merge(path)?))
    }

    /// Like [`Self::load`], without `server_settings_file`, which may not exist yet.
    pub fn load_unmerged(&self) -> anyhow::Result<Config> {
        match &self.config {
            Some(path) => Ok(Config::load_unmerged(path)?),
            None => pod::sidecar::adoption_settings(),
        }
    }

    pub fn is_pod(&self) -> bool {
        self.config.is_none()
    }

    /// The arguments that pass this source to another command.
    pub fn to_args(&self) -> Vec<OsString> {
        match &self.config {
            Some(path) => vec!["--config".into(), path.into()],
            None => vec!["--kubernetes".into()],
        }
    }
}

/// Formats the source as command-line arguments.
impl fmt::Display for ConfigSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.config {
            Some(path) => write!(f, "--config {}", path.display()),
            None => f.write_str("--kubernetes"),
        }
    }
}
