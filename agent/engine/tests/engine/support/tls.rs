//! Tests replication TLS against an eavesdropper, and against an impostor that listens at a member's address.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use regent_core::{EngineKind, MemberId, ServerTls};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Certificate, EngineError, Host as _, ReplicationTls, Upstream};
use regent_supervisor::protocol::{FileContent, Rpc};
use sqlx::mysql::MySqlConnection;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

use super::TestHost;
use super::cluster::{Cluster, ServerSpec};
use super::sql::{insert, run, wait_for};
use super::wait::TIMEOUT;

/// A marker that occurs nowhere else in a stream.
pub(crate) const SECRET: &str = "nobody-reads-this-on-the-way";

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A TCP proxy that records the traffic to and from a server.
pub(crate) struct RecordingProxy {
    pub(crate) port: u16,
    sent: Arc<Mutex<Vec<u8>>>,
    received: Arc<Mutex<Vec<u8>>>,
    task: AbortHandle,
}

impl RecordingProxy {
    /// With `strip_tls`, it tells clients that the server does not support TLS.
    pub(crate) async fn in_front_of(port: u16, strip_tls: Option<EngineKind>) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("listen");
        let proxy_port = listener.local_addr().expect("an address").port();
        let (sent, received) = (Arc::<Mutex<Vec<u8>>>::default(), Arc::<Mutex<Vec<u8>>>::default());
        let (to, from) = (Arc::clone(&sent), Arc::clone(&received));
        let task = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(("127.0.0.1", port)).await else { continue };
                let ((client_reads, client_writes), (server_reads, server_writes)) = (client.into_split(), server.into_split());
                tokio::spawn(forward(client_reads, server_writes, Arc::clone(&to), None));
                tokio::spawn(forward(server_reads, client_writes, Arc::clone(&from), strip_tls));
            }
        });
        Self { port: proxy_port, sent, received, task: task.abort_handle() }
    }

    /// Whether `text` was captured in either direction.
    pub(crate) fn has_captured(&self, text: &str) -> bool {
        [&self.sent, &self.received].iter().any(|bytes| {
            let bytes = bytes.lock().expect("lock");
            bytes.windows(text.len()).any(|part| part == text.as_bytes())
        })
    }

    /// Bytes that the client received.
    pub(crate) fn received_bytes(&self) -> usize {
        self.received.lock().expect("lock").len()
    }

    /// Bytes that the client sent.
    pub(crate) fn sent_bytes(&self) -> usize {
        self.sent.lock().expect("lock").len()
    }
}

impl Drop for RecordingProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, capture: Arc<Mutex<Vec<u8>>>, strip_tls: Option<EngineKind>) {
    let (mut buffer, mut first) = (vec![0; 64 << 10], strip_tls);
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let bytes = &mut buffer[..length];
        match first.take() {
            Some(EngineKind::Postgres) => bytes[0] = b'N',
            Some(_) => {
                // Clear `CLIENT_SSL` in the server's greeting. The capability flags follow the version, the thread ID and the
                // first half of the challenge.
                let version = bytes[4..].iter().position(|byte| *byte == 0).expect("a greeting") + 4;
                bytes[version + 15] &= !0x08;
            }
            None => {}
        }
        capture.lock().expect("lock").extend_from_slice(bytes);
        if to.write_all(bytes).await.is_err() {
            return;
        }
    }
}

/// Tells the other members how to verify this member's server, as the agents would.
pub(crate) async fn share_certificate<'a>(
    (member, engine, host): (MemberId, &dyn DatabaseEngine, &TestHost),
    others: impl Iterator<Item = (&'a ReplicationTls, &'a TestHost)>,
) {
    let server_tls = engine.served_certificate_chain(host, TIMEOUT).await.expect("read the certificate").identity("127.0.0.1");
    for (tls, host) in others {
        tls.set_peer(member, Some(server_tls.clone()));
        if host.pid().is_some() {
            tls.write_anchors(host).await.expect("write the certificate");
        }
    }
}

/// Checks that MySQL or MariaDB replication is encrypted, and that the replica verifies its primary, m1. m3 acts as the impostor:
/// it has all accounts and passwords, but not m1's certificate.
pub(crate) async fn check_replication_tls(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 3).await;
    let mut app = cluster.client(0).await;
    run(&mut app, "CREATE TABLE words (word VARCHAR(60))").await.expect("a table");
    let follow = async |port: u16| {
        let upstream = Upstream { port, primary_position: Some(cluster.position(0).await), ..cluster.upstream(0, true) };
        cluster.engine(1).follow(&upstream, TIMEOUT).await
    };

    let proxy = RecordingProxy::in_front_of(cluster.members[0].config.port, None).await;
    follow(proxy.port).await.expect("follow m1");
    cluster.wait_receiver(1, |receiver| receiver.is_some_and(|receiver| receiver.connected)).await;
    run(&mut app, &format!("INSERT INTO words VALUES ('{SECRET}')")).await.expect("write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.words", 1).await;
    assert!(proxy.received_bytes() > 1000 && !proxy.has_captured(SECRET), "the row was sent in plain text");

    // A renewed certificate takes effect without interrupting any connection.
    let sent_before = proxy.sent_bytes();
    let first = &cluster.members[0];
    let authority = first.host.authority();
    let new = authority.issue(&["127.0.0.1".to_owned()], 10 * DAY).expect("a certificate");
    if spec.kind == EngineKind::Mysql {
        // MySQL generates its own certificates, so replace them as an operator would.
        let file = |path: &str, text: &str| FileContent { path: path.into(), text: text.to_owned() };
        let files = vec![
            file("server-cert.pem", &new.chain),
            file("server-key.pem", new.key.reveal()),
            file("ca.pem", authority.certificate()),
        ];
        first.host.call_supervisor(Rpc::Write { files }, TIMEOUT).await.expect("write");
        run(&mut cluster.admin(0).await, "ALTER INSTANCE RELOAD TLS").await.expect("reload");
        share_certificate_with(&cluster, 0, 1).await;
    } else {
        first.engine.renew_certificate(&first.host, new, TIMEOUT).await.expect("renew");
    }
    let presented = cluster.engine(0).served_certificate_chain(&cluster.members[0].host, TIMEOUT).await.expect("a chain");
    assert!(presented.expires_within(11 * DAY) && !presented.expires_within(9 * DAY), "the server presents the old certificate");
    run(&mut app, "INSERT INTO words VALUES ('after')").await.expect("the session survives");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.words", 2).await;
    assert!(proxy.sent_bytes() - sent_before < 1000, "the stream restarted");
    follow(cluster.members[0].config.port).await.expect("a new session connects");
    cluster.wait_receiver(1, |receiver| receiver.is_some_and(|receiver| receiver.connected)).await;

    // Member accounts can log in only over TLS.
    cluster.engine(0).set_tls_required(&cluster.members[0].host, true, TIMEOUT).await.expect("require TLS");
    let without_tls = "SELECT COUNT(*) FROM mysql.user WHERE User REGEXP '^regent_m' AND ssl_type = ''";
    wait_for(&mut cluster.admin(0).await, without_tls, 0).await;
    follow(cluster.members[0].config.port).await.expect("follow by TLS");
    cluster.wait_receiver(1, |receiver| receiver.is_some_and(|receiver| receiver.connected)).await;

    // An impostor at m1's address learns nothing, with or without TLS.
    for strip_tls in [None, Some(spec.kind)] {
        let impostor = RecordingProxy::in_front_of(cluster.members[2].config.port, strip_tls).await;
        let _refused = follow(impostor.port).await;
        cluster
            .wait_receiver(1, |receiver| receiver.is_some_and(|receiver| receiver.error.contains("SSL connection error")))
            .await;
        assert!(impostor.received_bytes() > 0, "the impostor was not contacted");
        assert!(!impostor.has_captured("regent_m2"), "the impostor learned the account name");
    }
    follow(cluster.members[0].config.port).await.expect("follow m1 again");
    insert(&mut app, 1).await.expect("write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.t", 1).await;
    if spec.kind != EngineKind::Mariadb {
        // Skip the remaining checks, because MySQL reloads a certificate only together with the CA that signed it.
        return;
    }
    check_pinned_certificate(&cluster, &mut app, &follow).await;

    // Without DNS, a server is reached by IP address. This certificate has only the host name, so the agent verifies it.
    let new = authority.issue(&["db1".to_owned()], 10 * DAY).expect("a certificate");
    first.engine.renew_certificate(&first.host, new, TIMEOUT).await.expect("renew");
    let server_tls = first.engine.served_certificate_chain(&first.host, TIMEOUT).await.expect("a chain").identity("db1");
    assert!(server_tls.named && !server_tls.numbered, "{server_tls:?}");
    let tls = cluster.engine(1).replication_tls();
    tls.set_peer(MemberId(1), Some(server_tls));
    // The replica connects through its local agent's tunnel, and verifies that tunnel with its own member's CA.
    let second = &cluster.members[1].host;
    let own_tls = ServerTls { known: true, anchors: second.authority().certificate().to_owned(), ..ServerTls::default() };
    tls.set_peer(MemberId(2), Some(own_tls));
    tls.write_anchors(second).await.expect("write the certificate");
    tls.set_ip_fallback(Some(MemberId(1)));
    let proxy = RecordingProxy::in_front_of(cluster.members[0].config.port, None).await;
    follow(proxy.port).await.expect("follow by IP address");
    cluster.wait_receiver(1, |receiver| receiver.is_some_and(|receiver| receiver.connected)).await;
    insert(&mut app, 2).await.expect("write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.t", 3).await;
    let impostor = RecordingProxy::in_front_of(cluster.members[2].config.port, None).await;
    let _refused = follow(impostor.port).await;
    cluster.wait_receiver(1, |receiver| receiver.is_some_and(|receiver| !receiver.connected && !receiver.error.is_empty())).await;
    assert!(impostor.received_bytes() > 0 && !impostor.has_captured("regent_m2"), "the impostor learned the account name");
    tls.set_ip_fallback(None);
    assert!(tls.is_outdated(), "with DNS back, the receiver should connect directly");
}

/// Checks replication from a primary (m1) whose user-supplied certificate comes without its CA. The replica's server cannot
/// verify that certificate, so it could send its password to an impostor. The replica's agent therefore compares the certificate
/// with the one that m1's agent reported.
async fn check_pinned_certificate(
    cluster: &Cluster,
    app: &mut MySqlConnection,
    follow: &impl AsyncFn(u16) -> Result<(), EngineError>,
) {
    let (first, second) = (&cluster.members[0], &cluster.members[1]);
    let new = first.host.authority().issue(&["127.0.0.1".to_owned()], 10 * DAY).expect("a certificate");
    let leaf = new.chain.split_inclusive("-----END CERTIFICATE-----\n").next().expect("extract the leaf certificate").to_owned();
    let leaf = Certificate { chain: leaf, key: new.key.clone() };
    first.engine.renew_certificate(&first.host, leaf, TIMEOUT).await.expect("renew");
    let server_tls = first.engine.served_certificate_chain(&first.host, TIMEOUT).await.expect("a chain").identity("127.0.0.1");
    assert!(server_tls.anchors.is_empty() && !server_tls.pin.is_empty(), "{server_tls:?}");
    let tls = cluster.engine(1).replication_tls();
    tls.set_peer(MemberId(1), Some(server_tls));
    let own_tls = ServerTls { known: true, anchors: second.host.authority().certificate().to_owned(), ..ServerTls::default() };
    tls.set_peer(MemberId(2), Some(own_tls));
    tls.write_anchors(&second.host).await.expect("write the certificate");
    assert!(tls.is_outdated(), "the receiver connected directly");
    follow(first.config.port).await.expect("follow through the agent");
    cluster.wait_receiver(1, |receiver| receiver.is_some_and(|receiver| receiver.connected)).await;
    insert(app, 10).await.expect("write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.t WHERE id = 10", 1).await;
    let impostor = RecordingProxy::in_front_of(cluster.members[2].config.port, None).await;
    let _refused = follow(impostor.port).await;
    cluster.wait_receiver(1, |receiver| receiver.is_some_and(|receiver| !receiver.connected && !receiver.error.is_empty())).await;
    assert!(impostor.received_bytes() > 0 && !impostor.has_captured("regent_m2"), "the impostor learned the account name");
}

async fn share_certificate_with(cluster: &Cluster, from: usize, to: usize) {
    let (member, other) = (&cluster.members[from], &cluster.members[to]);
    share_certificate(
        (member.config.member, &*member.engine, &member.host),
        std::iter::once((other.engine.replication_tls(), &other.host)),
    )
    .await;
}
