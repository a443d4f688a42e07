//! Servers that know each other.

use std::time::Duration;

use regent_core::{EngineKind, MemberId, ServerTls};
use regent_engine::{Engine as _, Upstream};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{ConnectOptions as _, Executor as _};

use super::cluster::{Cluster, app, superuser};
use super::support::wait::{LONG, until};
use super::support::wired::{SECRET, Tap};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// m2's account, without TLS.
pub(super) async fn plain(port: u16) -> Result<PgConnection, sqlx::Error> {
    let options =
        PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username("regent_m2").password("re:pl\\i'2");
    options.database("postgres").ssl_mode(PgSslMode::Disable).disable_statement_logging().connect().await
}

async fn streams(cluster: &Cluster, who: usize) -> bool {
    let status = cluster.members[who].engine.status(LONG).await.expect("status");
    status.receiver.is_some_and(|receiver| receiver.connected)
}

/// m3 is the stranger: it has all accounts and passwords, and another certificate than m1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_are_read_by_nobody_on_the_way_and_who_merely_answers_at_a_primarys_address_learns_nothing() {
    let cluster = Cluster::new("pg-wired", 3).await;
    let (first, second) = (&cluster.members[0], &cluster.members[1]);
    let follow = async |port: u16| {
        let upstream = Upstream { port, ..cluster.upstream(true) };
        second.engine.follow(&upstream, LONG).await.expect("follow");
    };
    let attached = async || {
        until("the stream", async || if streams(&cluster, 1).await { Ok(()) } else { Err(second.host.log_tail()) }).await;
    };
    let mut client = app(first.port).await.expect("connect");
    client.execute("CREATE TABLE words (word text)").await.expect("a table");

    let way = Tap::before(first.port, None).await;
    follow(way.port).await;
    attached().await;
    client.execute(sqlx::AssertSqlSafe(format!("INSERT INTO words VALUES ('{SECRET}')"))).await.expect("an acknowledged write");
    assert!(way.answered() > 1000 && !way.read(SECRET), "the row can be read on the way");

    // A renewed certificate interrupts nobody, and counts.
    let new = first.host.authority().issue(&["127.0.0.1".to_owned()], 10 * DAY).expect("a certificate");
    first.engine.renew_certificate(&first.host, new, LONG).await.expect("renew");
    until("the new certificate", async || {
        let shown = first.engine.shown(&first.host, LONG).await.expect("look");
        if shown.ends_within(11 * DAY) && !shown.ends_within(9 * DAY) { Ok(()) } else { Err("the old one".to_owned()) }
    })
    .await;
    client.execute("INSERT INTO words VALUES ('after')").await.expect("the session and the stream go on");
    assert!(streams(&cluster, 1).await);

    // Members get in by TLS only, and clients as before.
    plain(first.port).await.expect("as long as older members come without");
    first.engine.demand_tls(&first.host, true, LONG).await.expect("demand TLS");
    until("the closed door", async || match plain(first.port).await {
        Err(error) if error.to_string().contains("rejects") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    app(first.port).await.expect("a client without TLS");
    follow(first.port).await;
    attached().await;

    // Who merely answers at m1's address learns nothing, with TLS or without.
    for strips in [None, Some(EngineKind::Postgres)] {
        let stranger = Tap::before(cluster.members[2].port, strips).await;
        follow(stranger.port).await;
        until("an attempt", async || if stranger.answered() > 0 { Ok(()) } else { Err("nobody came".to_owned()) }).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!streams(&cluster, 1).await, "it receives from a stranger");
        assert!(!stranger.read("regent_m2"), "the stranger was told who comes");
    }

    // With a certificate of people's that nothing verifies, the password's verifier is proved over it.
    let told = ServerTls { known: true, speaks: true, binds: true, ..ServerTls::default() };
    second.engine.wire().learn(MemberId(1), Some(told));
    follow(first.port).await;
    attached().await;
    let sql = "SELECT count(*)::int FROM pg_stat_ssl JOIN pg_stat_replication USING (pid) WHERE ssl";
    let encrypted = sqlx::raw_sql(sql).fetch_one(&mut superuser(first.port).await).await.expect("count");
    assert_eq!(sqlx::Row::get_unchecked::<i32, _>(&encrypted, 0), 2, "both replicas by TLS");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_people_say_of_tls_counts() {
    let cluster = Cluster::with("pg-own-tls", 1, |_| vec![("ssl".to_owned(), "off".to_owned())]).await;
    let member = &cluster.members[0];
    let told = member.engine.shown(&member.host, LONG).await.expect("look").judge("127.0.0.1");
    assert!(!told.speaks && told.trouble.contains("ssl"), "{told:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_starts_to_follow_while_its_certificate_is_renewed() {
    let cluster = Cluster::new("pg-reloaded", 2).await;
    let replica = &cluster.members[1];
    let follow = async {
        for _ in 0..10 {
            replica.freeze().await;
            cluster.follow(1, true).await;
        }
    };
    let renew = async {
        loop {
            let new = replica.host.authority().issue(&["127.0.0.1".to_owned()], 10 * DAY).expect("a certificate");
            replica.engine.renew_certificate(&replica.host, new, LONG).await.expect("renew");
        }
    };
    tokio::select! {
        () = follow => cluster.all_attached(0).await,
        () = renew => {}
    }
}
