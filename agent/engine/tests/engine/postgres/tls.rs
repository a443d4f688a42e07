//! TLS and server verification between members.

use std::time::Duration;

use regent_core::{EngineKind, MemberId, ServerTls};
use regent_engine::Upstream;
use regent_engine::traits::{Health as _, Replication as _, Tls as _};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{ConnectOptions as _, Executor as _};

use super::cluster::{Cluster, connect_app, superuser};
use crate::support::tls::{RecordingProxy, SECRET};
use crate::support::wait::{TIMEOUT, until};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Logs in with the replication account of member m2, without TLS.
pub(super) async fn plain_login(port: u16) -> Result<PgConnection, sqlx::Error> {
    let options =
        PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username("regent_m2").password("re:pl\\i'2");
    options.database("postgres").ssl_mode(PgSslMode::Disable).disable_statement_logging().connect().await
}

async fn is_streaming(cluster: &Cluster, index: usize) -> bool {
    let status = cluster.members[index].engine.status(TIMEOUT).await.expect("status");
    status.receiver.is_some_and(|receiver| receiver.connected)
}

/// m3 is the impostor: it has all accounts and passwords, but not m1's certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_is_encrypted_and_rejects_an_impostor_primary() {
    let cluster = Cluster::new("pg-tls", 3).await;
    let (first, second) = (&cluster.members[0], &cluster.members[1]);
    let follow = async |port: u16| {
        let upstream = Upstream { port, ..cluster.upstream(true) };
        second.engine.follow(&upstream, TIMEOUT).await.expect("follow");
    };
    let wait_streaming = async || {
        until("the stream", async || if is_streaming(&cluster, 1).await { Ok(()) } else { Err(second.host.log_tail()) }).await;
    };
    let mut client = connect_app(first.port).await.expect("connect");
    client.execute("CREATE TABLE words (word text)").await.expect("a table");

    let proxy = RecordingProxy::in_front_of(first.port, None).await;
    follow(proxy.port).await;
    wait_streaming().await;
    client.execute(sqlx::AssertSqlSafe(format!("INSERT INTO words VALUES ('{SECRET}')"))).await.expect("an acknowledged write");
    assert!(proxy.received_bytes() > 1000 && !proxy.has_captured(SECRET), "the row was sent in plain text");

    // A renewed certificate takes effect without interrupting a connection.
    let new = first.host.authority().issue(&["127.0.0.1".to_owned()], 10 * DAY).expect("a certificate");
    first.engine.renew_certificate(&first.host, new, TIMEOUT).await.expect("renew");
    until("the new certificate", async || {
        let chain = first.engine.served_certificate_chain(&first.host, TIMEOUT).await.expect("a chain");
        if chain.expires_within(11 * DAY) && !chain.expires_within(9 * DAY) { Ok(()) } else { Err("the old one".to_owned()) }
    })
    .await;
    client.execute("INSERT INTO words VALUES ('after')").await.expect("the session and the stream survive");
    assert!(is_streaming(&cluster, 1).await);

    // Members must now use TLS. Clients are unaffected.
    plain_login(first.port).await.expect("older members may still connect without TLS");
    first.engine.set_tls_required(&first.host, true, TIMEOUT).await.expect("require TLS");
    until("connections without TLS to be refused", async || match plain_login(first.port).await {
        Err(error) if error.to_string().contains("rejects") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    connect_app(first.port).await.expect("a client without TLS");
    follow(first.port).await;
    wait_streaming().await;

    // An impostor at m1's address learns nothing, with or without TLS.
    for strip_tls in [None, Some(EngineKind::Postgres)] {
        let impostor = RecordingProxy::in_front_of(cluster.members[2].port, strip_tls).await;
        follow(impostor.port).await;
        until(
            "an attempt",
            async || if impostor.received_bytes() > 0 { Ok(()) } else { Err("no connection attempt".to_owned()) },
        )
        .await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!is_streaming(&cluster, 1).await, "the replica streams from an impostor");
        assert!(!impostor.has_captured("regent_m2"), "the impostor learned the account name");
    }

    // If a user's certificate cannot be verified, SCRAM channel binding authenticates the server.
    let tls = ServerTls { known: true, speaks: true, binds: true, ..ServerTls::default() };
    second.engine.replication_tls().set_peer(MemberId(1), Some(tls));
    follow(first.port).await;
    wait_streaming().await;
    let sql = "SELECT count(*)::int FROM pg_stat_ssl JOIN pg_stat_replication USING (pid) WHERE ssl";
    let encrypted = sqlx::raw_sql(sql).fetch_one(&mut superuser(first.port).await).await.expect("count");
    assert_eq!(sqlx::Row::get_unchecked::<i32, _>(&encrypted, 0), 2, "both replicas by TLS");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_can_disable_tls() {
    let cluster = Cluster::with_settings("pg-own-tls", 1, |_| vec![("ssl".to_owned(), "off".to_owned())]).await;
    let member = &cluster.members[0];
    let tls = member.engine.served_certificate_chain(&member.host, TIMEOUT).await.expect("a chain").identity("127.0.0.1");
    assert!(!tls.speaks && tls.trouble.contains("ssl"), "{tls:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_starts_to_follow_while_its_certificate_is_renewed() {
    let cluster = Cluster::new("pg-reloaded", 2).await;
    let replica = &cluster.members[1];
    let follow = async {
        for _ in 0..10 {
            replica.freeze_receiver().await;
            cluster.follow(1, true).await;
        }
    };
    let renew = async {
        loop {
            let new = replica.host.authority().issue(&["127.0.0.1".to_owned()], 10 * DAY).expect("a certificate");
            replica.engine.renew_certificate(&replica.host, new, TIMEOUT).await.expect("renew");
        }
    };
    tokio::select! {
        () = follow => cluster.wait_attached(0).await,
        () = renew => {}
    }
}
