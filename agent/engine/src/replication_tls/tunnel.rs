//! A verifying TLS tunnel for the agent's sessions to another member's server. The client library trusts every public CA in
//! addition to the configured CA, so it cannot do the verification. A peer without that server's certificate is sent nothing.
//!
//! ```text
//!   client ── 127.0.0.1:<port> ──► [ Tunnel ] ── verified TLS ──► server
//!   The local leg is plaintext for PostgreSQL. MySQL uses TLS there too, to send its password.
//! ```

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use regent_core::EngineKind;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ServerConfig, crypto};
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::verifier::{TrustPolicy, client_config};
use super::{Certificate, greeting, scram_guard};

/// Limits both the wait for the local client and the handshake with the server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The address of a server, and how to verify it.
#[derive(Clone)]
pub(crate) struct Tunnel {
    kind: EngineKind,
    host: String,
    port: u16,
    policy: TrustPolicy,
    /// Presented to the local client, which accepts any certificate. PostgreSQL needs none.
    identity: Option<Certificate>,
}

/// The local end of a tunnel, for one session.
pub(crate) struct LocalEnd {
    /// On 127.0.0.1.
    pub(crate) port: u16,
    failure: Arc<Mutex<Option<String>>>,
}

impl Tunnel {
    pub(super) fn new(kind: EngineKind, (host, port): (&str, u16), policy: TrustPolicy, identity: Certificate) -> Self {
        Self { kind, host: host.to_owned(), port, policy, identity: Some(identity) }
    }

    /// A tunnel to another member's PostgreSQL server that has no known trust anchor. It enforces SCRAM instead.
    pub(crate) fn scram_only(host: &str, port: u16) -> Self {
        Self { kind: EngineKind::Postgres, host: host.to_owned(), port, policy: TrustPolicy::Any, identity: None }
    }

    /// Listens for one client.
    pub(crate) async fn open(&self) -> io::Result<LocalEnd> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let end = LocalEnd { port: listener.local_addr()?.port(), failure: Arc::default() };
        let (tunnel, failure) = (self.clone(), Arc::clone(&end.failure));
        tokio::spawn(async move {
            let Ok(Ok((mut local, _))) = timeout(CONNECT_TIMEOUT, listener.accept()).await else { return };
            drop(listener);
            if let Err(error) = tunnel.forward(&mut local).await {
                // Record the error before the client sees its connection close.
                *failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
            }
        });
        Ok(end)
    }

    pub(super) async fn forward(&self, local: &mut TcpStream) -> io::Result<()> {
        // Disable Nagle's algorithm: replica acknowledgements are small, and commits wait for them.
        local.set_nodelay(true)?;
        if matches!(self.policy, TrustPolicy::Any) {
            return self.forward_scram_only(local).await;
        }
        if self.kind == EngineKind::Postgres {
            let mut remote = timeout(CONNECT_TIMEOUT, async {
                let mut stream = self.connect().await?;
                match greeting::request_tls(self.kind, &mut stream).await? {
                    true => self.verify(stream).await,
                    false => Err(io::Error::other("the server does not offer TLS, although its member reports that it does")),
                }
            })
            .await??;
            return copy_bidirectional(local, &mut remote).await.map(drop);
        }
        let (mut local, mut remote) = timeout(CONNECT_TIMEOUT, async {
            let mut stream = self.connect().await?;
            let greeting = greeting::read_packet(&mut stream).await?;
            local.write_all(&greeting).await?;
            if !greeting::offers_tls(&greeting)? {
                return Err(io::Error::other("the server does not offer TLS, although its member reports that it does"));
            }
            // Forward the client's own TLS request, because the server uses its capability flags.
            let request = greeting::read_packet(local).await?;
            if request.len() != 36 {
                return Err(io::Error::other("the client did not request TLS"));
            }
            stream.write_all(&request).await?;
            let remote = self.verify(stream).await?;
            Ok::<_, io::Error>((TlsAcceptor::from(self.server_config()?).accept(local).await?, remote))
        })
        .await??;
        copy_bidirectional(&mut local, &mut remote).await.map(drop)
    }

    async fn forward_scram_only(&self, local: &mut TcpStream) -> io::Result<()> {
        let (speaks_tls, stream) = timeout(CONNECT_TIMEOUT, async {
            let mut stream = self.connect().await?;
            Ok::<_, io::Error>((greeting::request_tls(self.kind, &mut stream).await?, stream))
        })
        .await??;
        match speaks_tls {
            true => scram_guard::forward(local, timeout(CONNECT_TIMEOUT, self.verify(stream)).await??).await,
            false => scram_guard::forward(local, stream).await,
        }
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn verify(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let config = client_config(self.policy.clone()).map_err(io::Error::other)?;
        let name = ServerName::try_from("regent-server").map_err(io::Error::other)?;
        let unknown_peer = |error: io::Error| {
            tracing::warn!(host = self.host, port = self.port, %error, "the peer at a member's address is not that member's server");
            io::Error::other(format!("the peer at {}:{} is not that member's server: {error}", self.host, self.port))
        };
        TlsConnector::from(config).connect(name, stream).await.map_err(unknown_peer)
    }

    fn server_config(&self) -> io::Result<Arc<ServerConfig>> {
        let identity = self.identity.as_ref().ok_or_else(|| io::Error::other("this member has no certificate"))?;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(identity.chain.as_bytes()).collect();
        let key = PrivateKeyDer::from_pem_slice(identity.key.reveal().as_bytes()).map_err(io::Error::other)?;
        let builder = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?.with_no_client_auth();
        builder.with_single_cert(chain.map_err(io::Error::other)?, key).map(Arc::new).map_err(io::Error::other)
    }
}

impl LocalEnd {
    /// The tunnel's failure, if that caused the client's `error`. A server that refuses a login may then close without a TLS
    /// farewell, which must not hide its reason.
    pub(crate) fn cause_of(&self, error: &sqlx::Error) -> Option<String> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone().filter(|_| error.as_database_error().is_none())
    }
}
