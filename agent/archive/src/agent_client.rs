//! Client for the local agent's API, which reports the cluster state.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use regent_core::backup::BackupStatus;
use regent_core::settings::Settings;
use regent_core::view::{ClusterView, SiteView};
use serde::de::DeserializeOwned;

use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub struct Agent {
    client: reqwest::Client,
    url: String,
}

impl Agent {
    /// For the local agent, at its configured listen address.
    pub fn new(host: IpAddr, port: u16) -> Result<Self, Error> {
        let host = match host {
            IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            host => host,
        };
        // Plain HTTP to localhost, so no CA is trusted.
        let no_roots = crate::repository::tls_config(rustls::RootCertStore::empty())?;
        let client = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).tls_backend_preconfigured(no_roots).build();
        let client = client.map_err(|error| Error::Invalid(format!("cannot create an HTTP client: {error}")))?;
        Ok(Self { client, url: format!("http://{}", SocketAddr::new(host, port)) })
    }

    /// For another member's agent, at its advertised API address.
    pub fn at(address: &str) -> Result<Self, Error> {
        Ok(Self { url: format!("http://{address}"), ..Self::new(Ipv4Addr::LOCALHOST.into(), 0)? })
    }

    pub async fn cluster(&self) -> Result<ClusterView, Error> {
        self.get("/cluster").await
    }

    /// The effective cluster settings.
    pub async fn settings(&self) -> Result<Settings, Error> {
        self.get("/config").await
    }

    /// The backup status from that member's archiver.
    ///
    /// # Errors
    ///
    /// The agent is unreachable, or no archiver runs.
    pub async fn backups(&self) -> Result<BackupStatus, Error> {
        self.get("/backups").await
    }

    /// The certificates of the members' servers.
    pub async fn site(&self) -> Result<SiteView, Error> {
        self.get("/site").await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let unreachable =
            |error: String| Error::Away { store: self.url.clone(), why: format!("the agent does not answer: {error}") };
        let reply =
            self.client.get(format!("{}{path}", self.url)).send().await.map_err(|error| unreachable(error.to_string()))?;
        let body = reply.bytes().await.map_err(|error| unreachable(error.to_string()))?;
        serde_json::from_slice(&body).map_err(|error| unreachable(error.to_string()))
    }
}
