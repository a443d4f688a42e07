//! A verifying TLS tunnel for the agent's sessions to another member's server. The client library trusts every public CA besides
//! the given one, so it cannot do the verification. A peer without that server's certificate is sent nothing.
//!
//! ```text
//!   client ── 127.0.0.1:<port> ──► [ Tunnel ] ── verified TLS ──► server       PostgreSQL: plain as far as here
//!                                                                           MySQL: TLS as far as here, too, for its password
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

use super::verifier::{TrustPolicy, client};
use super::{Certificate, greeting, scram_guard};

/// The client comes at once, and the server answers within this.
const BEGINS: Duration = Duration::from_secs(5);

/// Where to, and who must be there.
#[derive(Clone)]
pub(crate) struct Tunnel {
    kind: EngineKind,
    host: String,
    port: u16,
    believes: TrustPolicy,
    /// Shown to the own client, which believes anybody; PostgreSQL's needs none.
    own: Option<Certificate>,
}

/// Carries one session.
pub(crate) struct Bridge {
    /// On 127.0.0.1.
    pub(crate) port: u16,
    failure: Arc<Mutex<Option<String>>>,
}

// === impl Tunnel ===

impl Tunnel {
    pub(super) fn new(kind: EngineKind, (host, port): (&str, u16), believes: TrustPolicy, own: Certificate) -> Self {
        Self { kind, host: host.to_owned(), port, believes, own: Some(own) }
    }

    /// To another member's PostgreSQL of which nothing is known that would verify it.
    pub(crate) fn wary(host: &str, port: u16) -> Self {
        Self { kind: EngineKind::Postgres, host: host.to_owned(), port, believes: TrustPolicy::Anybody, own: None }
    }

    /// Opens it for the next client that comes.
    pub(crate) async fn open(&self) -> io::Result<Bridge> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let bridge = Bridge { port: listener.local_addr()?.port(), failure: Arc::default() };
        let (way, failure) = (self.clone(), Arc::clone(&bridge.failure));
        tokio::spawn(async move {
            let Ok(Ok((mut local, _))) = timeout(BEGINS, listener.accept()).await else { return };
            drop(listener);
            if let Err(error) = way.carry(&mut local).await {
                // Before the client is told by the end of its connection.
                *failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
            }
        });
        Ok(bridge)
    }

    pub(super) async fn carry(&self, local: &mut TcpStream) -> io::Result<()> {
        // Acknowledgements of replicas are small, and commits wait for them.
        local.set_nodelay(true)?;
        if matches!(self.believes, TrustPolicy::Anybody) {
            return self.carry_warily(local).await;
        }
        if self.kind == EngineKind::Postgres {
            let mut remote = timeout(BEGINS, async {
                let mut stream = self.connect().await?;
                match greeting::ask(self.kind, &mut stream).await? {
                    true => self.verify(stream).await,
                    false => Err(io::Error::other("the server does not offer TLS, although its member reports that it does")),
                }
            })
            .await??;
            return copy_bidirectional(local, &mut remote).await.map(drop);
        }
        let (mut local, mut remote) = timeout(BEGINS, async {
            let mut stream = self.connect().await?;
            let greeting = greeting::packet(&mut stream).await?;
            local.write_all(&greeting).await?;
            if !greeting::offers_tls(&greeting)? {
                return Err(io::Error::other("the server does not offer TLS, although its member reports that it does"));
            }
            // The client's own request: the server goes by its flags.
            let request = greeting::packet(local).await?;
            if request.len() != 36 {
                return Err(io::Error::other("the client did not request TLS"));
            }
            stream.write_all(&request).await?;
            let remote = self.verify(stream).await?;
            Ok::<_, io::Error>((TlsAcceptor::from(self.server()?).accept(local).await?, remote))
        })
        .await??;
        copy_bidirectional(&mut local, &mut remote).await.map(drop)
    }

    async fn carry_warily(&self, local: &mut TcpStream) -> io::Result<()> {
        let (speaks_tls, stream) = timeout(BEGINS, async {
            let mut stream = self.connect().await?;
            Ok::<_, io::Error>((greeting::ask(self.kind, &mut stream).await?, stream))
        })
        .await??;
        match speaks_tls {
            true => scram_guard::carry(local, timeout(BEGINS, self.verify(stream)).await??).await,
            false => scram_guard::carry(local, stream).await,
        }
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn verify(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let config = client(self.believes.clone()).map_err(io::Error::other)?;
        let name = ServerName::try_from("regent-server").map_err(io::Error::other)?;
        let stranger = |error: io::Error| {
            tracing::warn!(host = self.host, port = self.port, %error, "the peer at a member's address is not that member's server");
            io::Error::other(format!("the peer at {}:{} is not that member's server: {error}", self.host, self.port))
        };
        TlsConnector::from(config).connect(name, stream).await.map_err(stranger)
    }

    fn server(&self) -> io::Result<Arc<ServerConfig>> {
        let own = self.own.as_ref().ok_or_else(|| io::Error::other("this member has no certificate"))?;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(own.chain.as_bytes()).collect();
        let key = PrivateKeyDer::from_pem_slice(own.key.reveal().as_bytes()).map_err(io::Error::other)?;
        let builder = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?.with_no_client_auth();
        builder.with_single_cert(chain.map_err(io::Error::other)?, key).map(Arc::new).map_err(io::Error::other)
    }
}

// === impl Bridge ===

impl Bridge {
    /// Why there was no way, where there was none.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
