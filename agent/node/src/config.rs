//! The settings file of one member. What cannot work is refused before anything is started, with one message that names the
//! thing and the remedy.

mod backup;
mod check;
mod database;
pub mod ignored_files;
mod outside;
mod own;
pub(crate) mod parse_error;
mod passwords;
pub mod source;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

pub use backup::Backup;
pub use database::{ApplicationConfig, Database, OtherConfig, Supervisor};
pub use outside::{MoveIn, SiteConfig};
pub use passwords::read_given;
use regent_core::EngineKind;
use regent_core::settings::FirstSettings;
use regent_core::state::Tags;
use serde::Deserialize;

/// One member's settings file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Name of the cluster.
    pub cluster: String,
    /// `mysql`, `mariadb` or `postgres`.
    pub engine: EngineKind,
    /// This member.
    pub member: Me,
    /// The agent's own directory: Raft log, identity, record.
    pub directory: PathBuf,
    /// Where the agent and `regent archive` leave word for each other, if they are two users; else in `directory`.
    #[serde(default)]
    pub exchange: Option<PathBuf>,
    /// Where it listens.
    pub listen: Listen,
    /// The first members, the same text on each; this member alone founds a cluster of one voter.
    #[serde(default)]
    pub members: Vec<PeerConfig>,
    /// `host:port` of agents that take this member in when its directory is empty. Names are resolved at each attempt; one
    /// that stands for several agents is fine.
    #[serde(default)]
    pub join: Vec<String>,
    /// The database server; none for a witness.
    #[serde(default)]
    pub database: Option<Database>,
    /// The supervisor; none for a witness.
    #[serde(default)]
    pub supervisor: Option<Supervisor>,
    /// Certificates for the peers.
    pub tls: TlsFiles,
    /// Token for changing calls of the API.
    #[serde(default)]
    pub token_file: Option<PathBuf>,
    /// Refuses that token over plain HTTP from other machines.
    #[serde(default)]
    pub token_needs_tls: bool,
    /// Settings of the cluster, used by whoever creates it.
    #[serde(default)]
    pub settings: FirstSettings,
    /// What this member may become.
    #[serde(default)]
    pub(crate) tags: Tags,
    /// Votes only.
    #[serde(default)]
    pub witness: bool,
    /// How long the router holds a new connection while the primary changes, ms.
    #[serde(default = "default_hold")]
    pub router_hold_ms: u64,
    /// How long a former primary keeps no client session, ms.
    #[serde(default = "default_drain")]
    pub drain_ms: u64,
    /// Whether the router tells servers that take it from where a client comes, and lets no client say so (MariaDB).
    #[serde(default)]
    pub tell_client_addresses: bool,
    /// How long the member goes on after the supervisor was told to end, before it hands over, ms.
    #[serde(default)]
    pub hand_over_delay_ms: u64,
    /// What the service manager grants between its request to end and its SIGKILL, ms.
    #[serde(default = "default_grace")]
    pub(crate) grace_ms: u64,
    /// Share of one processor, in percent, that comparing its data with the primary's may take on this member; 0: never compared.
    #[serde(default = "default_verify_percent")]
    pub verify_percent: f64,
    /// Where backups go; none: there are none.
    #[serde(default)]
    pub backup: Option<Backup>,
    /// A server outside that the cluster receives from until it takes over; the same on all members.
    #[serde(default)]
    pub move_in: Option<MoveIn>,
    /// What to do if nobody ever takes this member in; said beside who was asked.
    #[serde(skip)]
    pub join_remedy: Option<String>,
}

/// Who this member is.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Me {
    /// Needed where `members` names this member; else the leader assigns it, and the directory keeps it.
    #[serde(default)]
    pub id: Option<u64>,
    /// Unique in the cluster, unless this member replaces a lost one of the same name.
    pub name: String,
    /// `host:port` where other agents reach this one; needed where `members` does not say it.
    #[serde(default)]
    pub peer: Option<String>,
    /// `host:port` of its API, likewise.
    #[serde(default)]
    pub api: Option<String>,
    /// `host:port` of its database server, likewise; none for a witness.
    #[serde(default)]
    pub database: Option<String>,
}

/// Ports of the agent.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// An IP address.
    pub host: std::net::IpAddr,
    /// Raft and orders.
    pub peer: u16,
    /// HTTP.
    pub api: u16,
    /// Router to the primary.
    pub read_write: u16,
    /// Router to replicas.
    #[serde(default)]
    pub read_only: Option<u16>,
}

/// One of the initial members.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerConfig {
    pub id: u64,
    pub name: String,
    pub peer: String,
    pub api: String,
    #[serde(default)]
    pub database: String,
    #[serde(default)]
    pub witness: bool,
    #[serde(default)]
    pub(crate) tags: Tags,
}

/// Certificates.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum TlsFiles {
    /// Made by `regent certs`, or by the platform.
    Files {
        /// The cluster's CA.
        ca: PathBuf,
        /// This member's certificate.
        cert: PathBuf,
        /// Its key.
        key: PathBuf,
    },
    /// The agent issues its own certificate, in memory, for the id that it has.
    Authority {
        /// The cluster's CA.
        ca: PathBuf,
        /// The CA's key.
        ca_key: PathBuf,
    },
    /// Made here when missing; for development only.
    Development {
        /// Directory of all members' certificates.
        development: PathBuf,
    },
}

/// A settings file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// Not read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// Not understood.
    #[error("{path}: {message}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// Where and why.
        message: String,
    },
    /// Understood, and impossible.
    #[error("{path}: {message}")]
    Invalid {
        /// The file.
        path: PathBuf,
        /// What, and the remedy.
        message: String,
    },
}

fn default_hold() -> u64 {
    10_000
}

/// kube-proxy needs a second, and a load balancer a few failed checks.
pub(crate) fn default_drain() -> u64 {
    4_000
}

/// So little that nobody notices it.
pub(crate) fn default_verify_percent() -> f64 {
    2.0
}

fn default_grace() -> u64 {
    30_000
}

// === impl Config ===

impl Config {
    /// How long a primary that is told to end waits for a successor.
    pub fn hand_over_patience(&self) -> Duration {
        Duration::from_millis(self.grace_ms / 10 * 6)
    }

    /// How long the server may take for an orderly stop. What is left of the grace is for the kill and the agent's own end.
    pub fn stop_patience(&self) -> Duration {
        Duration::from_millis(self.grace_ms / 10 * 3)
    }

    /// Where the agent and the archive process leave word for each other.
    pub fn exchange(&self) -> &Path {
        self.exchange.as_deref().unwrap_or(&self.directory)
    }

    /// Reads and checks a settings file.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut config = Self::load_alone(path)?;
        config.take_server_settings().map_err(|message| ConfigError::Invalid { path: path.to_owned(), message })?;
        Ok(config)
    }

    /// The same without the file of server settings, which may still have to be written.
    pub fn load_alone(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let config: Self = serde_saphyr::from_str(&text).map_err(|error| {
            let line = error.location().and_then(|place| usize::try_from(place.line()).ok());
            ConfigError::Parse { path: path.to_owned(), message: parse_error::words(&text, line, &error.to_string()) }
        })?;
        config.check().map_err(|message| ConfigError::Invalid { path: path.to_owned(), message })?;
        Ok(config)
    }
}
