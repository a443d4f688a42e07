//! MySQL and MariaDB servers whose connection slots are all taken by clients.

use super::cluster::{Cluster, ServerSpec};
use super::sql::{insert, query_int};
use super::wait::{TIMEOUT, until};

/// Checks that a disconnected replica can reconnect, because the engine raises `max_connections` for it. Afterwards the user's
/// value is restored, and no client has lost its connection.
pub(crate) async fn check(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    let primary = cluster.engine(0);
    let binlog = primary.binlog_replication().expect("a binlog engine");
    let mut admin = cluster.admin(0).await;
    let limit = "SELECT @@GLOBAL.max_connections";
    let user_limit = query_int(&mut admin, limit).await;
    let mut clients = cluster.exhaust_connections(0).await;
    cluster.freeze_receiver(1, None).await;
    cluster.wait_attached(0, &[]).await;
    let before = clients.len();
    until("a client in the replica's connection slot", async || {
        clients.extend(cluster.exhaust_connections(0).await);
        if clients.len() > before { Ok(()) } else { Err("it is not free yet".to_owned()) }
    })
    .await;
    binlog.reserve_replica_connections(0, TIMEOUT).await.expect("reserve no slot");
    assert_eq!(query_int(&mut admin, limit).await, user_limit);
    let attempt = cluster.follow(1, 0, true).await;
    assert!(primary.connected_replicas(TIMEOUT).await.expect("list replicas").is_empty(), "a slot was free: {attempt:?}");

    until("the replica to connect", async || {
        binlog.reserve_replica_connections(1, TIMEOUT).await.expect("reserve a slot");
        cluster.follow(1, 0, true).await.map_err(|error| error.to_string())?;
        let attached = primary.connected_replicas(TIMEOUT).await.expect("list replicas");
        if attached.is_empty() { Err("none".to_owned()) } else { Ok(()) }
    })
    .await;
    assert!(query_int(&mut admin, limit).await > user_limit);
    binlog.reserve_replica_connections(0, TIMEOUT).await.expect("all replicas are connected");
    assert_eq!(query_int(&mut admin, limit).await, user_limit);
    for (id, client) in (1..).zip(&mut clients) {
        insert(client, id).await.expect("write on an existing connection");
    }
}
