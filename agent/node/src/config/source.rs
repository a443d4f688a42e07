//! The configuration source of commands that run next to the agent: a file, or the pod's environment.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use super::Config;
use crate::pod;

// As the command line says it.
#[derive(Clone, Debug, clap::Args)]
pub struct Source {
    /// Read this member's configuration file. For a restore, use that of a bootstrap member.
    #[arg(long, env = "REGENT_CONFIG", required_unless_present = "kubernetes")]
    config: Option<PathBuf>,
    /// Read the configuration from the pod's environment, which the injection webhook sets.
    #[arg(long, conflicts_with = "config")]
    kubernetes: bool,
}

// === impl Source ===

impl Source {
    /// Reads and checks them.
    ///
    /// # Errors
    /// What is wrong, and where.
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

    /// Reads them without the file of server settings, which may still have to be written.
    ///
    /// # Errors
    /// As [`Source::load`].
    pub fn load_alone(&self) -> anyhow::Result<Config> {
        match &self.config {
            Some(path) => Ok(Config::load_alone(path)?),
            None => pod::sidecar::settings_alone(),
        }
    }

    pub fn is_pod(&self) -> bool {
        self.config.is_none()
    }

    /// For another command of the same member.
    pub fn words(&self) -> Vec<OsString> {
        match &self.config {
            Some(path) => vec!["--config".into(), path.into()],
            None => vec!["--kubernetes".into()],
        }
    }
}

/// As people say it to a command.
impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.config {
            Some(path) => write!(f, "--config {}", path.display()),
            None => f.write_str("--kubernetes"),
        }
    }
}
