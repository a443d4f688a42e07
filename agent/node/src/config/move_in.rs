//! The `source` section of the configuration file: the server or cluster that this cluster replicates from until cutover.

use std::path::PathBuf;

use regent_core::EngineKind;
use serde::Deserialize;

use super::PeerConfig;
use super::check::has_port;
use super::passwords::read_user_password;

/// The replication source.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveIn {
    /// `host:port` at which all members reach the source server. It must not be a member's server. Required without `site`.
    #[serde(default)]
    pub from: String,
    /// Another Regent cluster to use as the source instead of `from`. This cluster follows it across failovers. Default: none.
    #[serde(default)]
    pub site: Option<SiteConfig>,
    /// An account with all privileges on the source. Required.
    pub login: String,
    /// File with the password of `login`. Required.
    pub password_file: PathBuf,
    /// CA certificates (PEM) for verifying the source server. Without them, Regent uses unverified TLS if the source supports
    /// TLS. Default: none.
    #[serde(default)]
    pub(crate) ca_file: Option<PathBuf>,
    /// MySQL and MariaDB, with `from` only. You stop writes on the source yourself before cutover. Regent checks that you did,
    /// and never blocks or re-enables writes there. Default: `false`.
    #[serde(default, rename = "manual_fencing", alias = "closed_by_hand")]
    pub closed_by_hand: bool,
    /// PostgreSQL, with `from` only. Migrate by [logical replication](../migrate/logical-replication.md): the cluster bootstraps
    /// normally and its primary subscribes to the source. Default: `false`.
    #[serde(default)]
    pub logical: bool,
}

/// The source cluster of a standby cluster.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteConfig {
    /// List of the API addresses (`host:port`) of the source cluster's members. Required.
    pub api: Vec<String>,
    /// File with an API token of the source cluster. Regent uses it to stop writes there. Required.
    pub token_file: PathBuf,
    /// CA certificate (PEM) of the source cluster's agents. Regent then reaches their API over verified TLS. Required unless all
    /// addresses are loopback.
    #[serde(default)]
    pub(crate) ca_file: Option<PathBuf>,
}

impl MoveIn {
    /// The source's address and login. Reads the password file.
    pub fn endpoint(&self) -> Result<regent_engine::SourceEndpoint, String> {
        let address = self.from.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        // A source cluster (`site`) has no fixed address, so use a placeholder. Its current primary is looked up later.
        let address = address.or_else(|| self.site.is_some().then_some(("", 0)));
        let (host, port) = address.ok_or_else(|| format!("source.from: '{}' is not host:port", self.from))?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let (login, password) = (self.login.clone(), read_user_password(&self.password_file)?);
        let (is_site, closed_by_hand) = (self.site.is_some(), self.closed_by_hand);
        Ok(regent_engine::SourceEndpoint { host, port, login, password, is_site, closed_by_hand })
    }

    pub fn trust_anchors(&self) -> Result<Option<String>, String> {
        let read = |path: &PathBuf| {
            std::fs::read_to_string(path).map_err(|error| format!("source.ca_file: cannot read {}: {error}", path.display()))
        };
        self.ca_file.as_ref().map(read).transpose()
    }

    pub(super) fn check(&self, engine: EngineKind, members: &[PeerConfig]) -> Result<(), String> {
        if self.logical && (self.site.is_some() || engine != EngineKind::Postgres) {
            return Err("source.logical: requires a single PostgreSQL source in `from`: remove it".to_owned());
        }
        if self.closed_by_hand && (self.site.is_some() || engine == EngineKind::Postgres) {
            let reason = if self.site.is_some() {
                "another site is fenced by its own agents"
            } else {
                "only Regent can verify that a running PostgreSQL server accepts no writes"
            };
            return Err(format!("source.manual_fencing: {reason}: remove it"));
        }
        if let Some(site) = &self.site {
            let is_loopback =
                |api: &String| api.starts_with("127.") || api.starts_with("[::1]:") || api.starts_with("localhost:");
            return match site.api.iter().find(|api| !has_port(api)) {
                _ if !self.from.is_empty() => Err("source: set either `from` (one server) or `site` (a cluster)".to_owned()),
                None if site.api.is_empty() => {
                    Err("source.site.api: list the API address (host:port) of each member of that site".to_owned())
                }
                Some(invalid) => Err(format!("source.site.api: '{invalid}' is not host:port")),
                None if site.ca_file.is_none() && !site.api.iter().all(is_loopback) => {
                    Err("source.site.ca_file: specify the CA of that site's agents, or the token would be sent in clear text"
                        .to_owned())
                }
                None => Ok(()),
            };
        }
        if !has_port(&self.from) {
            return Err(format!("source.from: '{}' is not host:port", self.from));
        }
        if let Some(member) = members.iter().find(|member| member.database == self.from) {
            return Err(format!(
                "source.from: {} is the server of {}: specify the source server, or remove `source` after the cutover",
                self.from, member.name
            ));
        }
        Ok(())
    }

    /// Whether the source acts as the primary: the cluster bootstraps as its replica, and has no own primary until cutover.
    pub fn is_primary(&self) -> bool {
        !self.logical
    }

    /// A warning about a valid but risky configuration.
    pub fn advice(&self) -> Option<&'static str> {
        // Without a CA, validation accepts only loopback addresses, such as the end of a tunnel.
        self.site.as_ref().filter(|site| site.ca_file.is_none()).map(|_| {
            "source.site.ca_file is missing, so the token is sent over plain HTTP: a site on Kubernetes refuses it, unless the \
             tunnel ends in the pod itself. Specify the CA of that site's agents; on Kubernetes it is ca.crt in ConfigMap \
             NAME-regent"
        })
    }
}
