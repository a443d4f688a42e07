//! A member's configuration file. An invalid file is rejected before anything starts, with a message that names the key and the
//! remedy.
//!
//! `chaos/reference/generate.py` copies the keys' doc comments into `docs/reference/configuration.md`. Links in them are relative
//! to that page. Each comment ends with `Default: …` or `Required…`.

mod backup;
mod check;
mod database;
mod identity;
pub mod ignored_files;
mod move_in;
mod notifications;
mod overlay;
pub(crate) mod parse_error;
mod passwords;
pub mod policy;
pub mod source;
#[cfg(test)]
mod tests;
mod virtual_ip;

use std::path::{Path, PathBuf};
use std::time::Duration;

pub use crate::compat::config::*;
pub use backup::{Backup, Method};
pub use database::{ApplicationConfig, Database, OtherConfig, Supervisor};
pub use move_in::{MoveIn, SiteConfig};
pub use notifications::{NotificationFormat, NotificationTarget};
pub use passwords::read_user_password;
use regent_access::Network;
use regent_core::EngineKind;
use regent_core::settings::InitialSettings;
use regent_core::state::Tags;
use regent_journal::watch::BackupPlan;
use serde::Deserialize;
pub use virtual_ip::VirtualIp;

/// A member's configuration file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Cluster name, which the certificates carry. At most 100 letters, digits, `-`, `_` and `.`. Required.
    pub cluster: String,
    /// `mysql`, `mariadb` or `postgres`. Required.
    pub engine: EngineKind,
    /// This member's identity. Addresses given here override its entry in `members`. A changed address takes effect on all
    /// members when this agent restarts. Required.
    pub member: Me,
    /// The agent's state directory. It holds `raft/` (Raft log and identity) and `record.json` (the member's durable promises).
    /// Never restore it from a backup. Required.
    pub directory: PathBuf,
    /// Directory through which the agent and `regent archive` communicate if they run as
    /// [different users](../security/systemd.md). Default: `directory`. With the packaged units and no `backup` section in this
    /// file, `/var/lib/regent/exchange`.
    #[serde(default)]
    pub exchange: Option<PathBuf>,
    /// The agent's listening address and ports. Required.
    pub listen: Listen,
    /// The bootstrap members, including this one. Use the same list on each. They bootstrap the cluster once all are reachable. A
    /// list of only this member creates a cluster with one voter. IDs, names and addresses must be unique. Required without
    /// `join`.
    #[serde(default)]
    pub members: Vec<PeerConfig>,
    /// List of other agents' peer addresses (`host:port`). If `directory` is empty and a cluster exists, this member joins it as
    /// a new member. Names are resolved at each attempt and may resolve to several agents. With both `members` and `join`, a
    /// bootstrap member rejoins after losing its `directory`. Default: none.
    #[serde(default)]
    pub join: Vec<String>,
    /// The database server. A backup host uses it for temporary servers. Required except on other witnesses.
    #[serde(default)]
    pub database: Option<Database>,
    /// The supervisor, which starts and stops the database server. Required except on a witness.
    #[serde(default)]
    pub supervisor: Option<Supervisor>,
    /// Certificates for connections between agents and for the API. Use one of three forms: `ca` with `cert` and `key`, `ca` with
    /// `ca_key`, or `development`. The agent reloads certificate files when they change. Required.
    pub tls: TlsFiles,
    /// File of bearer tokens with the role `admin` in the API. One token per line, at least 16 characters each. The agent
    /// reads it at each request. Default: none.
    #[serde(default)]
    pub token_file: Option<PathBuf>,
    /// File of [named tokens](../security/audit.md) with roles, written by `regentctl token create`. The agent reads it at each
    /// request. Default: none.
    #[serde(default)]
    pub named_tokens_file: Option<PathBuf>,
    /// Reject tokens sent over plain HTTP from other hosts. Otherwise the agent accepts them and logs one warning. Default:
    /// `false`.
    #[serde(default)]
    pub token_needs_tls: bool,
    /// Initial [cluster settings](#cluster-settings). They are applied once, at bootstrap. Default: each setting's default.
    #[serde(default)]
    pub settings: InitialSettings,
    /// This member's tags, which replace those in `members` when the agent starts. `tags.nofailover` prevents promotion and even
    /// a restart as primary, except by `regentctl failover --allow-data-loss --to`. `tags.nosync` keeps the member out of the
    /// sync set. A higher `tags.priority` wins among equally advanced candidates. Default: `false`, `false`, `0`.
    #[serde(default)]
    pub(crate) tags: Tags,
    /// This member only votes and has no database. Must match its entry in `members`. Default: `false`.
    #[serde(default)]
    pub witness: bool,
    /// File of the devices for [power fencing](../start/power-fencing.md) between two members. Use the same file on both. The
    /// agent reads it when it starts. Default: none.
    #[serde(default)]
    pub fencing_file: Option<PathBuf>,
    /// A [virtual IP](../connect/virtual-ip.md), on which the router also listens. Use the same address on all database members.
    /// Default: none.
    #[serde(default)]
    pub virtual_ip: Option<VirtualIp>,
    /// List of the addresses and networks (CIDR) from which the router
    /// [accepts clients](../security/authentication.md#address-rules). Use the same list on all members, including witnesses.
    /// Default: all addresses.
    #[serde(default = "Network::all_addresses")]
    pub router_allow: Vec<Network>,
    /// How long the router holds a new connection while there is no writable primary. Default: `10000`.
    #[serde(default = "default_hold_ms")]
    pub router_hold_ms: u64,
    /// The [drain period](../operate/switchover.md#drain-period), during which a former primary keeps no client sessions. Pods
    /// use the chart's `agent.proxiesSyncSeconds` plus 3 s. Default: `4000`.
    #[serde(default = "default_drain_ms")]
    pub drain_ms: u64,
    /// MariaDB only. The router passes each [client's address](../connect/connection-strings.md) to the server and prevents
    /// clients from supplying their own. Must be the same on all members, including witnesses. Default: `false`.
    #[serde(default, rename = "proxy_protocol", alias = "tell_client_addresses")]
    pub tell_client_addresses: bool,
    /// How long a primary keeps serving after its supervisor is asked to stop, before it switches over. Pods use 2200 with the
    /// default `agent.proxiesSyncSeconds`, so that kube-proxy is idle again. Default: `0`.
    #[serde(default, rename = "switchover_delay_ms", alias = "hand_over_delay_ms")]
    pub hand_over_delay_ms: u64,
    /// The service manager's time between SIGTERM and SIGKILL (`TimeoutStopSec`). A primary has 60% of it to switch over. A
    /// server then has 30% to shut down cleanly. Pods use `terminationGracePeriodSeconds`. Default: `30000`.
    #[serde(default = "default_grace_ms")]
    pub(crate) grace_ms: u64,
    /// Percentage of one CPU that [consistency checks](../operate/consistency-checks.md) may use on this member's server, up
    /// to 50. `0` disables them. Default: `2`.
    #[serde(default = "default_verify_percent")]
    pub verify_percent: f64,
    /// [Backups](../backup/backups.md) and WAL or binlog archiving. Must be the same on all members. Default: no backups.
    #[serde(default)]
    pub backup: Option<Backup>,
    /// Receivers of [notifications](../operate/notifications.md). Must be the same on all members. Default: none.
    #[serde(default)]
    pub notifications: Vec<NotificationTarget>,
    /// Whether the agent samples sessions and statements for the [performance page](../operate/performance.md).
    /// Default: `false`.
    #[serde(default)]
    pub performance: bool,
    /// The source that this cluster replicates from until cutover, for an [online migration](../migrate/online.md) or a
    /// [standby cluster](../backup/standby-clusters.md). Must be the same on all members. Default: none.
    #[serde(default, rename = "source", alias = "move_in")]
    pub move_in: Option<MoveIn>,
    /// The hint reported, along with the addresses tried, if no agent admits this member.
    #[serde(skip)]
    pub join_remedy: Option<String>,
    /// The tokens with the role `proxy`, in a pod. The file need not exist.
    #[serde(skip)]
    pub proxy_token_file: Option<PathBuf>,
    /// The Kubernetes namespace, in a pod.
    #[serde(skip)]
    pub namespace: Option<String>,
    /// In a pod: the backup schedule and report interval of the archiver, which runs in another container.
    #[serde(skip)]
    pub sidecar_backups: Option<BackupPlan>,
}

/// This member's identity.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Me {
    /// Unique number from 1, never reused. It is also the server ID, so MySQL and MariaDB allow at most 4294967295. Omit it with
    /// `join` alone: the Raft leader assigns an ID, which is stored in `directory`. Required with `members`.
    #[serde(default)]
    pub id: Option<u64>,
    /// Unique name. Must match the entry in `members`. A new member with the name of a lost member replaces that member.
    /// Required.
    pub name: String,
    /// `host:port` at which other agents reach this agent. Required without `members`.
    #[serde(default)]
    pub peer: Option<String>,
    /// `host:port` of this agent's API. Required without `members`.
    #[serde(default)]
    pub api: Option<String>,
    /// `host:port` of this member's database server. A witness has none. Required without `members`.
    #[serde(default)]
    pub database: Option<String>,
}

/// Ports of the agent.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// IP address for all of the agent's ports. Required.
    pub host: std::net::IpAddr,
    /// Port for other agents (mutual TLS). Required.
    pub peer: u16,
    /// HTTP port for health checks, status, changes and `/metrics`. Required.
    pub api: u16,
    /// Router port that forwards to the primary. Required.
    pub read_write: u16,
    /// Router port that forwards to the replicas in turn, or to the primary if there is no replica. Default: none.
    #[serde(default)]
    pub read_only: Option<u16>,
}

/// One of the initial members.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerConfig {
    /// That member's `member.id`. Required.
    pub id: u64,
    /// That member's `member.name`. Required.
    pub name: String,
    /// `host:port` at which other agents reach its agent. Required.
    pub peer: String,
    /// `host:port` of its API. Required.
    pub api: String,
    /// `host:port` at which replicas and routers reach its server. Required except for a witness.
    #[serde(default)]
    pub database: String,
    /// The member only votes. Default: `false`.
    #[serde(default)]
    pub witness: bool,
    /// The same keys as the top-level `tags`. Other members' tags are read only at bootstrap. Default: none.
    #[serde(default)]
    pub(crate) tags: Tags,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "`tls` has an unknown or missing key: set `ca`, `cert` and `key`")]
pub enum TlsFiles {
    /// Made by `regent certs`, or by the platform.
    Files {
        /// The cluster's CA certificate. Required without `development`.
        ca: PathBuf,
        /// This member's certificate, as created by `regent certs`. Required with `key`.
        cert: PathBuf,
        /// This member's private key. Required with `cert`.
        key: PathBuf,
    },
    /// The agent issues its own certificate, in memory, for the id that it has.
    Authority {
        /// The cluster's CA certificate. Required without `development`.
        ca: PathBuf,
        /// The CA's private key. The agent uses it to issue its own certificate in memory, which suits members with an assigned
        /// ID. Anyone who can read this key can impersonate any member. Default: none.
        ca_key: PathBuf,
    },
    /// Made here when missing; for development only.
    Development {
        /// Directory in which the agent creates missing certificates. All members must share it. Not for production. Default:
        /// none.
        development: PathBuf,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{path}: {message}")]
    Parse { path: PathBuf, message: String },
    /// The file was parsed, but failed validation.
    #[error("{path}: {message}")]
    Invalid {
        path: PathBuf,
        /// The problem and its remedy.
        message: String,
    },
}

fn default_hold_ms() -> u64 {
    10_000
}

/// Long enough for traffic to move away from a former primary. kube-proxy needs a second for that, and a load balancer needs a
/// few failed health checks.
pub(crate) fn default_drain_ms() -> u64 {
    4_000
}

/// The CPU share of consistency checks. It is low enough to have no noticeable effect on the workload.
pub(crate) fn default_verify_percent() -> f64 {
    2.0
}

fn default_grace_ms() -> u64 {
    30_000
}

impl Config {
    /// How long a primary that is shutting down waits for a switchover.
    pub fn switchover_timeout(&self) -> Duration {
        Duration::from_millis(self.grace_ms / 10 * 6)
    }

    /// `None` if the cluster takes no backups.
    pub fn backup_plan(&self) -> Option<BackupPlan> {
        let own = self.backup.as_ref().map(|backup| BackupPlan { at: backup.at.clone(), interval_s: backup.interval_s });
        own.or_else(|| self.sidecar_backups.clone())
    }

    /// Limits the server's clean shutdown. The rest of the grace period is for killing it and for the agent's own exit.
    pub fn stop_timeout(&self) -> Duration {
        Duration::from_millis(self.grace_ms / 10 * 3)
    }

    /// The directory through which the agent and the archiver exchange files.
    pub fn exchange(&self) -> &Path {
        self.exchange.as_deref().unwrap_or(&self.directory)
    }

    /// Reads and validates a configuration file, and applies the cluster configuration that the agent has saved.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_for_backups(path).map(Self::strip_witness_server)
    }

    /// Like [`Config::load`], but keeps a witness's `database` and `supervisor` sections. On the backup host (the witness that
    /// `backup.member` names), they describe the temporary servers for backups and restore drills.
    pub fn load_for_backups(path: &Path) -> Result<Self, ConfigError> {
        Self::parse_and_merge(path)?
            .with_saved_cluster_values()
            .map_err(|message| ConfigError::Invalid { path: path.to_owned(), message })
    }

    /// [`Config::load`] without the cluster configuration.
    pub fn load_host_files(path: &Path) -> Result<Self, ConfigError> {
        Self::parse_and_merge(path).map(Self::strip_witness_server)
    }

    fn parse_and_merge(path: &Path) -> Result<Self, ConfigError> {
        let mut config = Self::parse(path)?;
        config.merge_settings_file().map_err(|message| ConfigError::Invalid { path: path.to_owned(), message })?;
        Ok(config)
    }

    /// [`Config::load`] without `server_settings_file`, which may not exist yet.
    pub fn load_unmerged(path: &Path) -> Result<Self, ConfigError> {
        Self::parse(path).map(Self::strip_witness_server)
    }

    fn strip_witness_server(self) -> Self {
        if self.witness { Self { database: None, supervisor: None, ..self } } else { self }
    }

    fn parse(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let mut config: Self = serde_saphyr::from_str(&text).map_err(|error| {
            let line = error.location().and_then(|location| usize::try_from(location.line()).ok());
            ConfigError::Parse { path: path.to_owned(), message: parse_error::explain(&text, line, &error.to_string()) }
        })?;
        config.default_to_packaged_exchange();
        config.check().map_err(|message| ConfigError::Invalid { path: path.to_owned(), message })?;
        Ok(config)
    }
}
