//! Client for the local agent's API, which reports the cluster state.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use regent_client::{Connection, Request};
use regent_core::backup::BackupStatus;
use regent_core::settings::Settings;
use regent_core::view::{ClusterView, SiteView};
use serde::de::DeserializeOwned;

use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub struct Agent {
    address: String,
}

impl Agent {
    /// Creates a client for the local agent, from its configured listen address.
    pub fn new(host: IpAddr, port: u16) -> Result<Self, Error> {
        let host = match host {
            IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            host => host,
        };
        Self::at(&SocketAddr::new(host, port).to_string())
    }

    /// Creates a client for another member's agent, from its advertised API address.
    pub fn at(address: &str) -> Result<Self, Error> {
        Ok(Self { address: address.to_owned() })
    }

    pub async fn cluster(&self) -> Result<ClusterView, Error> {
        self.get("/cluster").await
    }

    /// The effective cluster settings.
    pub async fn settings(&self) -> Result<Settings, Error> {
        self.get("/config").await
    }

    /// The backup status from the archiver of this agent's member.
    ///
    /// # Errors
    ///
    /// The agent is unreachable, or no archiver runs.
    pub async fn backups(&self) -> Result<BackupStatus, Error> {
        self.get("/backups").await
    }

    /// The site status, which says how to verify the TLS certificate of each member's database server.
    pub async fn site(&self) -> Result<SiteView, Error> {
        self.get("/site").await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let failed = |why: String| Error::Away { store: format!("http://{}", self.address), why };
        let exchange = async {
            let connection = Connection::open(&self.address, None).await.map_err(|error| error.to_string())?;
            connection.send(&self.address, Request::get(path)).await.map_err(|error| error.to_string())
        };
        let reply = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| Err("timed out".to_owned()));
        let reply = reply.map_err(|error| failed(format!("the agent does not answer: {error}")))?;
        if !reply.status.is_success() {
            return Err(failed(format!("the agent answered GET {path} with {}", reply.status)));
        }
        reply.json().map_err(|error| failed(format!("cannot parse the agent's reply to GET {path}: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    #[tokio::test]
    async fn http_error_names_the_request_and_the_status_code() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let agent = Agent::at(&listener.local_addr().unwrap().to_string()).unwrap();
        tokio::spawn(async move {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            lines.get_mut().write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        });
        let error = agent.backups().await.unwrap_err().to_string();
        assert!(error.ends_with("GET /backups with 404 Not Found"), "{error}");
    }
}
