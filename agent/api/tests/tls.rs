//! TLS and plain HTTP on one port, with a real TLS client.

#[path = "support/certificates.rs"]
mod certificates;
#[allow(dead_code, reason = "other test binaries need more of it")]
#[path = "support/fake.rs"]
mod fake;
#[allow(dead_code, reason = "other test binaries need more of it")]
#[path = "support/http.rs"]
mod http;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use certificates::{Authority, Identity, Port};
use fake::Fake;
use http::{ask, ask_over, get};
use regent_api::{Api, ApiOptions, Metrics};
use regent_testkit::assert_in_time;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const VALID: i32 = 2100;
const BEARER: (&str, &str) = ("authorization", "Bearer 0123456789abcdef0123");

/// An API with certificates of `ours` and a token.
struct World {
    ours: Authority,
    port: Arc<Port>,
    newcomer: Identity,
    fake: Fake,
    api: Api,
    _token: tempfile::NamedTempFile,
}

impl World {
    fn new(limit: Duration) -> Self {
        let ours = Authority::new();
        let newcomer = ours.identity("newcomer", VALID);
        let port = Port::new(ours.server(&ours.identity("localhost", VALID)), Some(&newcomer));
        let token = tempfile::NamedTempFile::new().expect("file");
        std::fs::write(token.path(), "0123456789abcdef0123\n").expect("written");
        let options = ApiOptions {
            tls: Some(port.clone()),
            token_file: Some(token.path().to_owned()),
            first_byte_timeout: limit,
            header_timeout: limit,
            handshake_timeout: limit,
            max_connections: 2,
            ..ApiOptions::new("127.0.0.1:0".parse().expect("address"))
        };
        let fake = Fake::new();
        let registry = Metrics::registry("shop", "db-1").expect("labels");
        let metrics = Arc::new(Metrics::register(&registry).expect("figures"));
        let api = Api::start(options, Arc::new(fake.clone()), metrics).expect("the API starts");
        Self { ours, port, newcomer, fake, api, _token: token }
    }

    fn address(&self) -> SocketAddr {
        self.api.address()
    }

    /// The status, or why there is no answer: TLS 1.3 tells a client of a refused certificate after its handshake.
    async fn post(&self, identity: Option<&Identity>, headers: &[(&str, &str)]) -> Result<u16, String> {
        let stream = connect(self.address(), &self.ours, identity).await?;
        match ask_over(stream, "POST", "/pause", headers, "").await.status {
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
async fn a_certificate_of_the_authority_allows_changes_and_no_other_does() {
    let world = World::new(Duration::from_secs(20));
    assert_eq!(world.post(Some(&world.ours.identity("operator", VALID)), &[]).await, Ok(200));
    assert!(world.fake.with(|world| world.cluster.paused));
    let actions = world.fake.with(|world| world.actions.len());

    assert_eq!(world.post(None, &[]).await, Ok(401), "no certificate");
    assert_eq!(world.post(Some(&world.newcomer), &[]).await, Ok(401), "a certificate that gives no right");
    let foreign = Authority::new().identity("operator", VALID);
    assert!(world.post(Some(&foreign), &[]).await.is_err(), "signed by another authority");
    assert!(world.post(Some(&foreign), &[BEARER]).await.is_err(), "a token does not make it trusted");
    let expired = world.ours.identity("operator", 2021);
    assert!(world.post(Some(&expired), &[]).await.is_err(), "expired");
    assert_eq!(world.fake.with(|world| world.actions.len()), actions, "nothing was asked of the agent");

    assert_eq!(world.post(None, &[BEARER]).await, Ok(200), "the token");
    assert_eq!(world.post(Some(&world.newcomer), &[BEARER]).await, Ok(200), "the token beside a powerless certificate");
}

#[tokio::test]
async fn a_client_that_trusts_another_authority_goes_away() {
    let world = World::new(Duration::from_secs(20));
    let error = connect(world.address(), &Authority::new(), None).await.expect_err("a foreign certificate");
    assert!(error.contains("certificate"), "{error}");
}

#[tokio::test]
async fn plain_http_on_the_same_port_reads_and_needs_the_token_to_change() {
    let world = World::new(Duration::from_secs(20));
    assert_eq!(get(world.address(), "/primary").await.status, 200);
    assert_eq!(get(world.address(), "/cluster").await.status, 200);
    assert_eq!(ask(world.address(), "POST", "/pause", &[], "").await.status, 401);
    assert!(world.fake.with(|world| world.actions.is_empty()));
    assert_eq!(ask(world.address(), "POST", "/pause", &[BEARER], "").await.status, 200, "from this very machine");
    let stream = connect(world.address(), &world.ours, None).await.expect("TLS");
    assert_eq!(ask_over(stream, "GET", "/primary", &[], "").await.status, 200);
}

#[tokio::test]
async fn clients_that_say_nothing_or_stop_in_the_handshake_give_their_place_back() {
    let world = World::new(Duration::from_millis(300));
    // Both places are taken, one by silence, one by half a handshake.
    let mut silent = TcpStream::connect(world.address()).await.expect("connect");
    let mut half = TcpStream::connect(world.address()).await.expect("connect");
    half.write_all(&[0x16, 0x03, 0x01]).await.expect("sent");
    let begun = Instant::now();
    assert_eq!(get(world.address(), "/primary").await.status, 200, "served when a place was given back");
    for stream in [&mut silent, &mut half] {
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut rest)).await;
        assert_in_time!(ended.is_ok(), "dropped");
    }
    println!("dropped after {:?}", begun.elapsed());
}

#[tokio::test]
async fn renewed_certificates_count_for_the_next_connection() {
    let world = World::new(Duration::from_secs(20));
    let renewed = Authority::new();
    let operator = renewed.identity("operator", VALID);
    assert!(connect(world.address(), &renewed, Some(&operator)).await.is_err(), "not yet");
    world.port.renew(renewed.server(&renewed.identity("localhost", VALID)));
    let stream = connect(world.address(), &renewed, Some(&operator)).await.expect("trusted now");
    assert_eq!(ask_over(stream, "POST", "/pause", &[], "").await.status, 200);
}

#[tokio::test]
async fn a_stop_does_not_wait_for_a_client_that_says_nothing() {
    let world = World::new(Duration::from_secs(600));
    let mut silent = TcpStream::connect(world.address()).await.expect("connect");
    // It has been accepted when a later one is answered.
    assert_eq!(get(world.address(), "/primary").await.status, 200);
    world.api.shutdown().await;
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(20), silent.read_to_end(&mut rest)).await;
    assert_in_time!(ended.is_ok(), "dropped at the stop");
}
