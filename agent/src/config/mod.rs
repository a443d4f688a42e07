//! The settings file of one member. What cannot work is refused before anything is started, with one message that names the
//! thing and the remedy.

mod backup;
mod check;
mod database;
mod outside;
mod own;
mod passwords;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) use backup::Backup;
pub(crate) use database::{ApplicationConfig, Database, OtherConfig, Supervisor};
pub(crate) use outside::{MoveIn, SiteConfig};
pub(crate) use passwords::read_given;
use regent_core::EngineKind;
use regent_core::settings::FirstSettings;
use regent_core::state::Tags;
use serde::Deserialize;

use crate::malformed;

/// One member's settings file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    /// Name of the cluster.
    pub(crate) cluster: String,
    /// `mysql`, `mariadb` or `postgres`.
    pub(crate) engine: EngineKind,
    /// This member.
    pub(crate) member: Me,
    /// The agent's own directory: Raft log, identity, record.
    pub(crate) directory: PathBuf,
    /// Where the agent and `regent archive` leave word for each other, if they are two users; else in `directory`.
    #[serde(default)]
    pub(crate) exchange: Option<PathBuf>,
    /// Where it listens.
    pub(crate) listen: Listen,
    /// The first members, the same text on each; this member alone founds a cluster of one voter.
    #[serde(default)]
    pub(crate) members: Vec<PeerConfig>,
    /// `host:port` of agents that take this member in when its directory is empty. Names are resolved at each attempt; one
    /// that stands for several agents is fine.
    #[serde(default)]
    pub(crate) join: Vec<String>,
    /// The database server; none for a witness.
    #[serde(default)]
    pub(crate) database: Option<Database>,
    /// The supervisor; none for a witness.
    #[serde(default)]
    pub(crate) supervisor: Option<Supervisor>,
    /// Certificates for the peers.
    pub(crate) tls: TlsFiles,
    /// Token for changing calls of the API.
    #[serde(default)]
    pub(crate) token_file: Option<PathBuf>,
    /// Refuses that token over plain HTTP from other machines.
    #[serde(default)]
    pub(crate) token_needs_tls: bool,
    /// Settings of the cluster, used by whoever creates it.
    #[serde(default)]
    pub(crate) settings: FirstSettings,
    /// What this member may become.
    #[serde(default)]
    pub(crate) tags: Tags,
    /// Votes only.
    #[serde(default)]
    pub(crate) witness: bool,
    /// How long the router holds a new connection while the primary changes, ms.
    #[serde(default = "default_hold")]
    pub(crate) router_hold_ms: u64,
    /// How long a former primary keeps no client session, ms.
    #[serde(default = "default_drain")]
    pub(crate) drain_ms: u64,
    /// Whether the router tells servers that take it from where a client comes, and lets no client say so (MariaDB).
    #[serde(default)]
    pub(crate) tell_client_addresses: bool,
    /// How long the member goes on after the supervisor was told to end, before it hands over, ms.
    #[serde(default)]
    pub(crate) hand_over_delay_ms: u64,
    /// What the service manager grants between its request to end and its SIGKILL, ms.
    #[serde(default = "default_grace")]
    pub(crate) grace_ms: u64,
    /// Share of one processor, in percent, that comparing its data with the primary's may take on this member; 0: never compared.
    #[serde(default = "default_verify_percent")]
    pub(crate) verify_percent: f64,
    /// Where backups go; none: there are none.
    #[serde(default)]
    pub(crate) backup: Option<Backup>,
    /// A server outside that the cluster receives from until it takes over; the same on all members.
    #[serde(default)]
    pub(crate) move_in: Option<MoveIn>,
    /// What to do if nobody ever takes this member in; said beside who was asked.
    #[serde(skip)]
    pub(crate) join_remedy: Option<String>,
}

/// Who this member is.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Me {
    /// Needed where `members` names this member; else the leader assigns it, and the directory keeps it.
    #[serde(default)]
    pub(crate) id: Option<u64>,
    /// Unique in the cluster, unless this member replaces a lost one of the same name.
    pub(crate) name: String,
    /// `host:port` where other agents reach this one; needed where `members` does not say it.
    #[serde(default)]
    pub(crate) peer: Option<String>,
    /// `host:port` of its API, likewise.
    #[serde(default)]
    pub(crate) api: Option<String>,
    /// `host:port` of its database server, likewise; none for a witness.
    #[serde(default)]
    pub(crate) database: Option<String>,
}

/// Ports of the agent.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Listen {
    /// An IP address.
    pub(crate) host: std::net::IpAddr,
    /// Raft and orders.
    pub(crate) peer: u16,
    /// HTTP.
    pub(crate) api: u16,
    /// Router to the primary.
    pub(crate) read_write: u16,
    /// Router to replicas.
    #[serde(default)]
    pub(crate) read_only: Option<u16>,
}

/// One of the initial members.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PeerConfig {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) peer: String,
    pub(crate) api: String,
    #[serde(default)]
    pub(crate) database: String,
    #[serde(default)]
    pub(crate) witness: bool,
    #[serde(default)]
    pub(crate) tags: Tags,
}

/// Certificates.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub(crate) enum TlsFiles {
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
pub(crate) enum ConfigError {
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
    pub(crate) fn hand_over_patience(&self) -> Duration {
        Duration::from_millis(self.grace_ms / 10 * 6)
    }

    /// How long the server may take for an orderly stop. What is left of the grace is for the kill and the agent's own end.
    pub(crate) fn stop_patience(&self) -> Duration {
        Duration::from_millis(self.grace_ms / 10 * 3)
    }

    /// Where the agent and the archive process leave word for each other.
    pub(crate) fn exchange(&self) -> &Path {
        self.exchange.as_deref().unwrap_or(&self.directory)
    }

    /// Reads and checks a settings file.
    pub(crate) fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut config = Self::load_alone(path)?;
        config.take_server_settings().map_err(|message| ConfigError::Invalid { path: path.to_owned(), message })?;
        Ok(config)
    }

    /// The same without the file of server settings, which may still have to be written.
    pub(crate) fn load_alone(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let config: Self = serde_saphyr::from_str(&text).map_err(|error| {
            let line = error.location().and_then(|place| usize::try_from(place.line()).ok());
            ConfigError::Parse { path: path.to_owned(), message: malformed::words(&text, line, &error.to_string()) }
        })?;
        config.check().map_err(|message| ConfigError::Invalid { path: path.to_owned(), message })?;
        Ok(config)
    }
}
