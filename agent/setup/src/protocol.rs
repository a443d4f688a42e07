//! The messages between `regent join` and the join service: one line of JSON each way per TLS connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::future::join_all;
use jiff::Timestamp;
use regent_certs::{PeerName, SignedBy};
use regent_core::{MemberId, Reason};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::config_text::Peer;
use crate::plan::File;
use crate::token::{self, RENEW_HINT, Token};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The ID in the join service's certificate. No member has this ID, so none can pose as the service to collect the secret.
pub(crate) const SERVICE_ID: MemberId = MemberId::SOURCE;
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(60);

type Tls = (TlsConnector, ServerName<'static>);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// This request and its reply must never change, because they detect a version mismatch.
    Hello,
    Call {
        secret: String,
        call: Call,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    /// Returns the text of the fencing file, if there is one.
    FencingFile,
    /// Returns a [`Description`].
    Describe,
    /// Fails unless the service reaches the candidate's ports.
    Probe(Candidate),
    /// Returns a [`Grant`], or `None` while another host is joining.
    Admit(Candidate),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub(crate) address: IpAddr,
    pub(crate) witness: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: String,
    pub(crate) ca: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) config: String,
    pub(crate) server_version: String,
    pub(crate) members: Vec<Peer>,
    pub(crate) next_id: MemberId,
    /// The members' ports that the new host must reach. Closed ones are left out, so a lost member cannot block its replacement.
    pub(crate) endpoints: Vec<String>,
    /// See [`crate::parameter_paths`].
    #[serde(default)]
    pub(crate) parameter_paths: regent_core::configuration::Values,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) id: MemberId,
    pub(crate) members: Vec<Peer>,
    pub(crate) files: Vec<File>,
}

/// A client of the join service. It trusts only the CA certificate whose SHA-256 hash is in the join token.
pub(crate) struct Client<'a> {
    address: &'a str,
    token: &'a Token,
    tls: Tls,
    /// This host's address on the route to the service.
    pub(crate) local_ip: IpAddr,
}

impl<'a> Client<'a> {
    pub(crate) async fn open(address: &'a str, token: &'a Token) -> anyhow::Result<Self> {
        let stream = connect(address, token).await?;
        let local = stream.local_addr()?.ip();
        let hello: Hello = exchange(stream, unverified_tls()?, &Request::Hello).await?;
        let Some(ca) = regent_certs::parse_cas(&hello.ca)?.into_iter().find(|ca| token::sha256(&ca.certificate) == token.pin)
        else {
            bail!(Reason::AccessDenied.tag(format!("the CA of {address} does not match the join token: {RENEW_HINT}")));
        };
        let versions = format!("{address} runs Regent {}, but this host has {VERSION}", hello.version.escape_debug());
        ensure!(hello.version == VERSION, Reason::VersionMismatch.tag(format!("{versions}: install the same version on both")));
        let mut roots = RootCertStore::empty();
        roots.add(ca.certificate)?;
        Ok(Self { address, token, tls: verified_tls(roots.into(), SERVICE_ID)?, local_ip: local })
    }

    pub(crate) async fn call<T: DeserializeOwned>(&self, call: Call) -> anyhow::Result<T> {
        let request = Request::Call { secret: self.token.secret.clone(), call };
        exchange(connect(self.address, self.token).await?, self.tls.clone(), &request).await
    }
}

pub(crate) fn verified_tls(roots: Arc<RootCertStore>, id: MemberId) -> anyhow::Result<Tls> {
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    Ok((Arc::new(config).into(), PeerName::dns(id).try_into()?))
}

pub(crate) fn unverified_tls() -> anyhow::Result<Tls> {
    let accept_any = Arc::new(SignedBy::insecure(&rustls::crypto::ring::default_provider()));
    let config = ClientConfig::builder().dangerous().with_custom_certificate_verifier(accept_any).with_no_client_auth();
    Ok((Arc::new(config).into(), PeerName::dns(SERVICE_ID).try_into()?))
}

async fn connect(address: &str, token: &Token) -> anyhow::Result<TcpStream> {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(stream) => Ok(stream),
        Err(_) if Timestamp::now() >= token.expires => {
            bail!(Reason::AccessDenied.tag(format!("the join token expired at {}: {RENEW_HINT}", token.expires)))
        }
        Err(error) => {
            bail!(Reason::MemberUnreachable.tag(format!(
                "this host cannot reach {address} ({error}): open that port in the firewall. If it is open, {RENEW_HINT}"
            )))
        }
    }
}

async fn exchange<T: DeserializeOwned>(stream: TcpStream, (connector, name): Tls, request: &Request) -> anyhow::Result<T> {
    let address = stream.peer_addr()?;
    let round_trip = async {
        let mut stream = connector.connect(name, stream).await?;
        send(&mut stream, request).await?;
        receive::<Result<T, String>>(&mut stream, 16 << 20).await
    };
    let reply = timeout(EXCHANGE_TIMEOUT, round_trip).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    reply
        .map_err(|error| anyhow!("{address} does not answer as the join service ({error}): {RENEW_HINT}"))?
        .map_err(anyhow::Error::msg)
}

pub(crate) async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> anyhow::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes()).await?;
    Ok(stream.flush().await?)
}

pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin), limit: u64) -> anyhow::Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(limit)).read_line(&mut line).await?;
    serde_json::from_str(&line).context("malformed message")
}

/// The addresses that accept no connection for some seconds.
pub(crate) async fn closed_ports(addresses: &[String]) -> Vec<String> {
    let probe = async |address: &String| {
        let connect = async {
            while TcpStream::connect(address).await.is_err() {
                sleep(Duration::from_millis(250)).await;
            }
        };
        timeout(CONNECT_TIMEOUT, connect).await.is_err().then(|| address.clone())
    };
    join_all(addresses.iter().map(probe)).await.into_iter().flatten().collect()
}

pub(crate) async fn require_reachable(from: &str, addresses: &[String]) -> anyhow::Result<()> {
    let closed = closed_ports(addresses).await;
    let message = format!("{from} cannot reach {}: allow that in the firewall, between all members", closed.join(", "));
    ensure!(closed.is_empty(), Reason::MemberUnreachable.tag(message));
    Ok(())
}
