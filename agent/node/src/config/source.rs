//! The configuration source of commands that run next to the agent: a file, or the pod's environment.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use super::Config;
pub use crate::compat::config_source::*;
use crate::pod;

/// Where `regent init` and `regent join` write the configuration.
pub const INSTALLED_FILE: &str = "/etc/regent/regent.yaml";

#[derive(Clone, Debug, clap::Args)]
pub struct ConfigSource {
    /// Read this member's configuration file. For a restore, use that of a bootstrap member. The default is
    /// /etc/regent/regent.yaml.
    #[arg(long, env = "REGENT_CONFIG")]
    config: Option<PathBuf>,
    /// Read the configuration from the pod's environment, which the injection webhook sets.
    #[arg(long, conflicts_with = "config")]
    kubernetes: bool,
}

impl ConfigSource {
    /// `None` in a pod.
    fn file(&self) -> Option<&Path> {
        (!self.kubernetes).then(|| self.config.as_deref().unwrap_or_else(|| Path::new(INSTALLED_FILE)))
    }

    /// Reads and validates the configuration.
    pub fn load(&self) -> anyhow::Result<Config> {
        match self.file() {
            Some(path) => Ok(Config::load(path)?),
            None => pod::settings(),
        }
    }

    /// See [`Config::load_for_backups`].
    pub fn load_for_backups(&self) -> anyhow::Result<Config> {
        self.file().map_or_else(pod::settings, |path| Ok(Config::load_for_backups(path)?))
    }

    /// Like [`Self::load_for_backups`], without the cluster configuration.
    pub fn load_host_files(&self) -> anyhow::Result<Config> {
        self.file().map_or_else(pod::settings, |path| Ok(Config::parse_and_merge(path)?))
    }

    /// Like [`Self::load`], without `server_settings_file`, which may not exist yet.
    pub fn load_unmerged(&self) -> anyhow::Result<Config> {
        match self.file() {
            Some(path) => Ok(Config::load_unmerged(path)?),
            None => pod::sidecar::adoption_settings(),
        }
    }

    pub fn is_pod(&self) -> bool {
        self.kubernetes
    }

    /// The arguments that pass this source to another command.
    pub fn to_args(&self) -> Vec<OsString> {
        match self.file() {
            Some(path) => vec!["--config".into(), path.into()],
            None => vec!["--kubernetes".into()],
        }
    }
}

/// Formats the source as command-line arguments.
impl fmt::Display for ConfigSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.file() {
            Some(path) => write!(f, "--config {}", path.display()),
            None => f.write_str("--kubernetes"),
        }
    }
}
