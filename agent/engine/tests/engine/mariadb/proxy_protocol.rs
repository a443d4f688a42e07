//! The PROXY protocol, which host-based accounts need for clients that connect through a router.

use regent_engine::Config;
use sqlx::mysql::MySqlSslMode;
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::MARIADB;
use crate::support::cluster::{Cluster, ServerSpec};
use crate::support::sql::{connect, query_int};
use crate::support::wait::TIMEOUT;

const PROXY_ENABLED: ServerSpec = ServerSpec { server_settings: &[("proxy_protocol_networks", "127.0.0.0/8")], ..MARIADB };

#[tokio::test]
async fn server_sees_the_client_address_behind_a_router() {
    let cluster = Cluster::serving(&PROXY_ENABLED, "mariadb-proxied", 1).await;
    let config = &cluster.members[0].config;
    let supported = cluster
        .engine(0)
        .proxy_protocol()
        .expect("PROXY protocol support")
        .accepts_proxy_protocol(config.member, ("127.0.0.1", config.port), TIMEOUT)
        .await;
    assert_eq!(supported, Ok(true));

    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("listen");
    let via_router = Config { port: listener.local_addr().expect("an address").port(), ..config.clone() };
    let port = config.port;
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.expect("a client");
        let mut server = TcpStream::connect(("127.0.0.1", port)).await.expect("connect");
        // The header that the router sends.
        server.write_all(b"PROXY TCP4 10.9.8.7 10.0.0.1 40000 3307\r\n").await.expect("send the PROXY header");
        let _ended = copy_bidirectional(&mut client, &mut server).await;
    });
    let mut client = connect(&via_router, MySqlSslMode::Disabled, "app", "app", true).await.expect("connect as the application");
    assert_eq!(query_int(&mut client, "SELECT USER() = 'app@10.9.8.7'").await, 1);
}
