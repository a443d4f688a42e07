//! A user-defined `init_connect` statement.

use super::MYSQL;
use crate::support::cluster::Cluster;
use crate::support::sql::{insert, query_int, run};
use crate::support::wait::{TIMEOUT, until};

/// An `INSERT` in `init_connect` is a common login audit. It fails for replication accounts, which may not write, and the server
/// then closes their sessions.
#[tokio::test]
async fn init_connect_that_writes_an_audit_row_does_not_lock_out_replicas() {
    let cluster = Cluster::serving(&MYSQL, "mysql-init-connect", 2).await;
    cluster.enable_semi_sync().await;
    let (primary, mut admin) = (cluster.engine(0), cluster.admin(0).await);
    let binlog = primary.binlog_replication().expect("a binlog engine");
    cluster.freeze_receiver(1, None).await;
    cluster.wait_attached(0, &[]).await;
    run(&mut admin, "SET GLOBAL init_connect = 'INSERT INTO app_db.t (id) VALUES (CONNECTION_ID())'").await.expect("an audit");
    let attempt = cluster.follow(1, 0, true).await;
    assert!(primary.connected_replicas(TIMEOUT).await.expect("list replicas").is_empty(), "the replica connected: {attempt:?}");
    until("the replica to connect", async || {
        binlog.reserve_replica_connections(1, TIMEOUT).await.expect("admit the replica");
        cluster.follow(1, 0, true).await.map_err(|error| error.to_string())?;
        let attached = primary.connected_replicas(TIMEOUT).await.expect("list replicas");
        if attached.is_empty() { Err("none".to_owned()) } else { Ok(()) }
    })
    .await;
    insert(&mut cluster.client(0).await, 1).await.expect("an acknowledged write");

    run(&mut admin, "SET GLOBAL init_connect = 'SET NAMES latin1'").await.expect("set a harmless init_connect");
    binlog.reserve_replica_connections(1, TIMEOUT).await.expect("reserve a slot again");
    assert_eq!(
        query_int(&mut admin, "SELECT @@GLOBAL.init_connect = 'SET NAMES latin1'").await,
        1,
        "a harmless init_connect is kept"
    );
}
