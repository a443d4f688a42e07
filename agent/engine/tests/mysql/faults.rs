//! What is wrong with a server is told apart.

use std::time::{Duration, Instant};

use regent_core::MemberId;
use regent_engine::{Config, Engine as _, Fault, Mysql, Secret};
use regent_testkit::assert_in_time;

use super::support::cluster::Cluster;
use super::support::wait::{LONG, until};
use super::{MYSQL, REPLICATION, SECOND};

#[tokio::test]
async fn faults_are_told_apart() {
    let cluster = Cluster::serving(&MYSQL, "mysql-faults", 1).await;
    let member = &cluster.members[0];
    let wrong = Config { admin_password: Secret::new("wrong"), ..member.config.clone() };
    let wrong = Mysql::new(wrong).expect("an engine");
    assert_eq!(wrong.status(LONG).await.expect_err("a wrong password").fault, Fault::Denied);
    assert_eq!(wrong.probe_connect(LONG).await.expect_err("a wrong password").fault, Fault::Denied);

    // 20 clients, and one more that only an administrator gets.
    let mut clients = cluster.all_connections(0).await;
    until("the agent's own connection", async || match member.engine.probe_connect(LONG).await {
        Err(error) if error.fault == Fault::TooManyConnections => Err(error.to_string()),
        other => other.map_err(|error| panic!("the reserved connection: {error}")),
    })
    .await;
    clients.push(cluster.reserved_connection(0).await);
    let full = member.engine.probe_connect(LONG).await.expect_err("no connection is left");
    assert_eq!(full.fault, Fault::TooManyConnections, "{full}");
    member.engine.status(LONG).await.expect("the admin port has no limit");
    member.engine.probe_write(LONG).await.expect("the admin port has no limit");
    drop(clients);

    assert_eq!(member.engine.soft_fence(LONG).await, Ok(()));
    assert_eq!(member.engine.probe_write(LONG).await.expect_err("a write on a fenced server").fault, Fault::ReadOnly);

    member.host.stand_still();
    let begun = Instant::now();
    let limit = Duration::from_millis(300);
    assert_eq!(member.engine.status(limit).await.expect_err("a stopped server").fault, Fault::Timeout);
    assert_eq!(member.engine.probe_connect(limit).await.expect_err("a stopped server").fault, Fault::Timeout);
    assert_in_time!(begun.elapsed() < 10 * SECOND, "the deadline was not kept: {:?}", begun.elapsed());
    member.host.go_on();
    member.engine.status(LONG).await.expect("it goes on");
    member.host.kill9();
    assert_eq!(member.engine.status(LONG).await.expect_err("no server").fault, Fault::Unreachable);
    assert_eq!(member.engine.probe_connect(LONG).await.expect_err("no server").fault, Fault::Unreachable);

    // As the manual makes certificates, with an OpenSSL that gives them X.509's first version. Key and certificate are in one file.
    for file in ["server-cert.pem", "server-key.pem"] {
        let path = member.host.outside(&member.host.data_dir()).join(file);
        std::fs::write(path, include_str!("../support/x509v1.pem")).expect("another certificate");
    }
    member.host.start(&*member.engine).await;
    member.engine.probe_connect(LONG).await.expect("by the key of the server, without TLS");
    member.host.kill9();

    let owned = Config { server_settings: vec![("skip-log-bin".into(), "1".into())], ..member.config.clone() };
    assert_eq!(Mysql::new(owned).err().expect("refused").fault, Fault::Refused);
    let again = member.engine.initialise(&member.host, &[MemberId(1)]).await.expect_err("initialise twice");
    assert_eq!(again.fault, Fault::Refused, "{again}");
    let words = format!("{:?} {:?}", member.engine.start(), member.config);
    assert!(!words.contains("secret") && !words.contains(REPLICATION), "a password in the arguments");
}
