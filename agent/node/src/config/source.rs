//! Where what runs beside the agent finds the member's settings: in its file, or in the environment of its pod.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use super::Config;
use crate::pod;

// As the command line says it.
#[derive(Clone, Debug, clap::Args)]
pub struct Source {
    /// The settings file of this member; for a restore, of one of the first members.
    #[arg(long, env = "REGENT_CONFIG", required_unless_present = "kubernetes")]
    config: Option<PathBuf>,
    /// In a pod: the settings are what the injection webhook has put into the environment.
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
