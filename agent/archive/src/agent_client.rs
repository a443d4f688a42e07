//! Client for the local agent's API, which reports the cluster state.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use regent_core::backup::BackupStatus;
use regent_core::settings::Settings;
use regent_core::view::{ClusterView, SiteView};
use serde::de::DeserializeOwned;

use crate::error::Error;

const LIMIT: Duration = Duration::from_secs(3);

/// The agent beside.
#[derive(Clone, Debug)]
pub struct Agent {
    client: reqwest::Client,
    url: String,
}

// === impl Agent ===

impl Agent {
    /// Where it listens, as its settings say.
    ///
    /// # Errors
    ///
    /// There is no client to be had.
    pub fn new(host: IpAddr, port: u16) -> Result<Self, Error> {
        let host = match host {
            IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            host => host,
        };
        // Plain HTTP to this very machine: nobody's certificates are trusted.
        let nobody = crate::store::trust(rustls::RootCertStore::empty())?;
        let client = reqwest::Client::builder().no_proxy().timeout(LIMIT).tls_backend_preconfigured(nobody).build();
        let client = client.map_err(|error| Error::Invalid(format!("cannot create an HTTP client: {error}")))?;
        Ok(Self { client, url: format!("http://{}", SocketAddr::new(host, port)) })
    }

    /// Another member's, by the address that the cluster knows of its API.
    ///
    /// # Errors
    ///
    /// There is no client to be had.
    pub fn at(address: &str) -> Result<Self, Error> {
        Ok(Self { url: format!("http://{address}"), ..Self::new(Ipv4Addr::LOCALHOST.into(), 0)? })
    }

    /// The cluster as it is now.
    ///
    /// # Errors
    ///
    /// The agent does not answer.
    pub async fn cluster(&self) -> Result<ClusterView, Error> {
        self.get("/cluster").await
    }

    /// The cluster's settings in force.
    ///
    /// # Errors
    ///
    /// The agent does not answer.
    pub async fn settings(&self) -> Result<Settings, Error> {
        self.get("/config").await
    }

    /// How the backups are, as the archive process beside that agent knows it.
    ///
    /// # Errors
    ///
    /// The agent does not answer, or there is no such process.
    pub async fn backups(&self) -> Result<BackupStatus, Error> {
        self.get("/backups").await
    }

    /// The certificates of the members' servers.
    ///
    /// # Errors
    ///
    /// The agent does not answer.
    pub async fn site(&self) -> Result<SiteView, Error> {
        self.get("/site").await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let away = |error: String| Error::Away { store: self.url.clone(), why: format!("the agent does not answer: {error}") };
        let answer = self.client.get(format!("{}{path}", self.url)).send().await.map_err(|error| away(error.to_string()))?;
        let body = answer.bytes().await.map_err(|error| away(error.to_string()))?;
        serde_json::from_slice(&body).map_err(|error| away(error.to_string()))
    }
}
