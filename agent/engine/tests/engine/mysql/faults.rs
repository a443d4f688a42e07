//! The classification of server faults.

use std::time::{Duration, Instant};

use regent_core::MemberId;
use regent_engine::traits::Health as _;
use regent_engine::{Config, Fault, Mysql, Secret};
use regent_testkit::assert_in_time;

use super::{MYSQL, REPL_PASSWORD, SECOND};
use crate::support::cluster::Cluster;
use crate::support::wait::{TIMEOUT, until};

#[tokio::test]
async fn server_errors_map_to_the_right_fault_kind() {
    let cluster = Cluster::serving(&MYSQL, "mysql-faults", 1).await;
    let member = &cluster.members[0];
    let wrong = Config { admin_password: Secret::new("wrong"), ..member.config.clone() };
    let wrong = Mysql::new(wrong).expect("an engine");
    assert_eq!(wrong.status(TIMEOUT).await.expect_err("a wrong password").fault, Fault::Denied);
    assert_eq!(wrong.probe_connect(TIMEOUT).await.expect_err("a wrong password").fault, Fault::Denied);

    // Take all 20 client connections, and then the extra connection reserved for administrators.
    let mut clients = cluster.exhaust_connections(0).await;
    until("the agent's own connection", async || match member.engine.probe_connect(TIMEOUT).await {
        Err(error) if error.fault == Fault::TooManyConnections => Err(error.to_string()),
        other => other.map_err(|error| panic!("the reserved connection: {error}")),
    })
    .await;
    clients.push(cluster.reserved_connection(0).await);
    let full = member.engine.probe_connect(TIMEOUT).await.expect_err("connect at max_connections");
    assert_eq!(full.fault, Fault::TooManyConnections, "{full}");
    member.engine.status(TIMEOUT).await.expect("the admin port has no limit");
    member.engine.probe_write(TIMEOUT).await.expect("the admin port has no limit");
    drop(clients);

    assert_eq!(member.engine.soft_fence(TIMEOUT).await, Ok(()));
    assert_eq!(member.engine.probe_write(TIMEOUT).await.expect_err("a write on a fenced server").fault, Fault::ReadOnly);

    member.host.suspend();
    let started = Instant::now();
    let timeout = Duration::from_millis(300);
    assert_eq!(member.engine.status(timeout).await.expect_err("a stopped server").fault, Fault::Timeout);
    assert_eq!(member.engine.probe_connect(timeout).await.expect_err("a stopped server").fault, Fault::Timeout);
    assert_in_time!(started.elapsed() < 10 * SECOND, "the deadline was exceeded: {:?}", started.elapsed());
    member.host.resume();
    member.engine.status(TIMEOUT).await.expect("the server has resumed");
    member.host.kill9();
    assert_eq!(member.engine.status(TIMEOUT).await.expect_err("no server").fault, Fault::Unreachable);
    assert_eq!(member.engine.probe_connect(TIMEOUT).await.expect_err("no server").fault, Fault::Unreachable);

    // The agent must still connect with an X.509 v1 certificate, which some OpenSSL versions create with the commands in MySQL's
    // manual. The fixture holds both key and certificate.
    for file in ["server-cert.pem", "server-key.pem"] {
        let path = member.host.real_path(&member.host.data_dir()).join(file);
        std::fs::write(path, include_str!("../support/x509v1.pem")).expect("another certificate");
    }
    member.host.start(&*member.engine).await;
    member.engine.probe_connect(TIMEOUT).await.expect("log in with the server's public key, without TLS");
    member.host.kill9();

    let conflicting = Config { server_settings: vec![("skip-log-bin".into(), "1".into())], ..member.config.clone() };
    assert_eq!(Mysql::new(conflicting).err().expect("refused").fault, Fault::Refused);
    let again = member.engine.initialise(&member.host, &[MemberId(1)]).await.expect_err("initialise twice");
    assert_eq!(again.fault, Fault::Refused, "{again}");
    let printed = format!("{:?} {:?}", member.engine.start_request(), member.config);
    assert!(!printed.contains("secret") && !printed.contains(REPL_PASSWORD), "a password in the arguments");
}
