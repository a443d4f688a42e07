//! TLS and plain HTTP on one port, with a real TLS client.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use regent_api::{Api, ApiOptions, Metrics};
use regent_testkit::assert_in_time;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::certificates::{ApiCerts, Authority, Identity};
use crate::fake::FakeAgent;
use crate::http::{get, send, send_over};

const EXPIRY_YEAR: i32 = 2100;
const BEARER: (&str, &str) = ("authorization", "Bearer 0123456789abcdef0123");

/// An API with a token and with certificates signed by `ca`.
struct Fixture {
    ca: Authority,
    certs: Arc<ApiCerts>,
    unprivileged_client: Identity,
    fake: FakeAgent,
    api: Api,
    _token: tempfile::NamedTempFile,
}

impl Fixture {
    fn new(timeout: Duration) -> Self {
        let ca = Authority::new();
        let unprivileged_client = ca.issue("newcomer", EXPIRY_YEAR);
        let certs = ApiCerts::new(ca.server_config(&ca.issue("localhost", EXPIRY_YEAR)), Some(&unprivileged_client));
        let token = tempfile::NamedTempFile::new().expect("file");
        std::fs::write(token.path(), "0123456789abcdef0123\n").expect("written");
        let options = ApiOptions {
            tls: Some(certs.clone()),
            token_file: Some(token.path().to_owned()),
            first_byte_timeout: timeout,
            header_timeout: timeout,
            handshake_timeout: timeout,
            max_connections: 2,
            ..ApiOptions::new("127.0.0.1:0".parse().expect("address"))
        };
        let fake = FakeAgent::new();
        let registry = Metrics::registry("shop", "db-1").expect("labels");
        let metrics = Arc::new(Metrics::register(&registry).expect("register the metrics"));
        let api = Api::start(options, Arc::new(fake.clone()), metrics).expect("the API starts");
        Self { ca, certs, unprivileged_client, fake, api, _token: token }
    }

    fn address(&self) -> SocketAddr {
        self.api.address()
    }

    /// Returns the HTTP status or the connection error. TLS 1.3 reports a rejected certificate only after the handshake.
    async fn post(&self, identity: Option<&Identity>, headers: &[(&str, &str)]) -> Result<u16, String> {
        let stream = connect(self.address(), &self.ca, identity).await?;
        match send_over(stream, "POST", "/pause", headers, "").await.status {
            0 => Err("closed without an answer".to_owned()),
            status => Ok(status),
        }
    }
}

async fn connect(
    address: SocketAddr,
    trusted: &Authority,
    identity: Option<&Identity>,
) -> Result<tokio_rustls::client::TlsStream<TcpStream>, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().expect("versions");
    let builder = builder.with_root_certificates(Arc::clone(&trusted.roots));
    let config = match identity {
        Some(identity) => builder.with_client_auth_cert(vec![identity.certificate.clone()], identity.key()).expect("identity"),
        None => builder.with_no_client_auth(),
    };
    let stream = TcpStream::connect(address).await.expect("connect");
    let name = ServerName::try_from("localhost").expect("name");
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn only_privileged_certificates_of_the_cluster_ca_allow_changes() {
    let env = Fixture::new(Duration::from_secs(20));
    assert_eq!(env.post(Some(&env.ca.issue("operator", EXPIRY_YEAR)), &[]).await, Ok(200));
    assert!(env.fake.with_state(|state| state.cluster.paused));
    let actions = env.fake.with_state(|state| state.actions.len());

    assert_eq!(env.post(None, &[]).await, Ok(401), "no certificate");
    assert_eq!(env.post(Some(&env.unprivileged_client), &[]).await, Ok(401), "an unprivileged certificate is rejected");
    let foreign = Authority::new().issue("operator", EXPIRY_YEAR);
    assert!(env.post(Some(&foreign), &[]).await.is_err(), "signed by another authority");
    assert!(env.post(Some(&foreign), &[BEARER]).await.is_err(), "a token does not make it trusted");
    let expired = env.ca.issue("operator", 2021);
    assert!(env.post(Some(&expired), &[]).await.is_err(), "expired");
    assert_eq!(env.fake.with_state(|state| state.actions.len()), actions, "no action reaches the agent");

    assert_eq!(env.post(None, &[BEARER]).await, Ok(200), "a token alone is accepted");
    assert_eq!(
        env.post(Some(&env.unprivileged_client), &[BEARER]).await,
        Ok(200),
        "a token is accepted with an unprivileged certificate"
    );
}

#[tokio::test]
async fn client_that_trusts_another_ca_fails_the_handshake() {
    let env = Fixture::new(Duration::from_secs(20));
    let error = connect(env.address(), &Authority::new(), None).await.expect_err("connect while trusting another CA");
    assert!(error.contains("certificate"), "{error}");
}

#[tokio::test]
async fn plain_http_allows_reads_and_needs_a_token_for_changes() {
    let env = Fixture::new(Duration::from_secs(20));
    assert_eq!(get(env.address(), "/primary").await.status, 200);
    assert_eq!(get(env.address(), "/cluster").await.status, 200);
    assert_eq!(send(env.address(), "POST", "/pause", &[], "").await.status, 401);
    assert!(env.fake.with_state(|state| state.actions.is_empty()));
    assert_eq!(
        send(env.address(), "POST", "/pause", &[BEARER], "").await.status,
        200,
        "a plaintext token is accepted from localhost"
    );
    let stream = connect(env.address(), &env.ca, None).await.expect("TLS");
    assert_eq!(send_over(stream, "GET", "/primary", &[], "").await.status, 200);
}

#[tokio::test]
async fn idle_and_stalled_handshakes_release_their_slots() {
    let env = Fixture::new(Duration::from_millis(300));
    // An idle client and an incomplete handshake occupy both slots.
    let mut idle = TcpStream::connect(env.address()).await.expect("connect");
    let mut stalled = TcpStream::connect(env.address()).await.expect("connect");
    stalled.write_all(&[0x16, 0x03, 0x01]).await.expect("sent");
    let started = Instant::now();
    assert_eq!(get(env.address(), "/primary").await.status, 200, "served once a slot is released");
    for stream in [&mut idle, &mut stalled] {
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut rest)).await;
        assert_in_time!(ended.is_ok(), "the stalled connection is closed");
    }
    println!("dropped after {:?}", started.elapsed());
}

#[tokio::test]
async fn renewed_certificates_apply_to_the_next_connection() {
    let env = Fixture::new(Duration::from_secs(20));
    let renewed = Authority::new();
    let operator = renewed.issue("operator", EXPIRY_YEAR);
    assert!(connect(env.address(), &renewed, Some(&operator)).await.is_err(), "the renewed certificate is not loaded yet");
    env.certs.renew(renewed.server_config(&renewed.issue("localhost", EXPIRY_YEAR)));
    let stream = connect(env.address(), &renewed, Some(&operator)).await.expect("trusted now");
    assert_eq!(send_over(stream, "POST", "/pause", &[], "").await.status, 200);
}

#[tokio::test]
async fn shutdown_does_not_wait_for_an_idle_client() {
    let env = Fixture::new(Duration::from_secs(600));
    let mut idle = TcpStream::connect(env.address()).await.expect("connect");
    // A reply on a later connection proves that the idle one was accepted.
    assert_eq!(get(env.address(), "/primary").await.status, 200);
    env.api.shutdown().await;
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(20), idle.read_to_end(&mut rest)).await;
    assert_in_time!(ended.is_ok(), "the idle client is disconnected at shutdown");
}
