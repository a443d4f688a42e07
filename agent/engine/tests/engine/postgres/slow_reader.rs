//! A client that stops reading keeps its session, as on a stock server.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use regent_engine::traits::ClientControl as _;

use super::cluster::{Cluster, connect_app};
use crate::support::wait::TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_pauses_in_a_large_result_gets_every_row() {
    let cluster = Cluster::new("pg-slow-reader", 2).await;
    let primary = &cluster.members[0];
    let mut client = connect_app(primary.port).await.expect("connect");
    let mut rows = sqlx::raw_sql("SELECT repeat('x', 65536) FROM generate_series(1, 1000)").fetch(&mut client);
    rows.try_next().await.expect("the first row");
    // Pause for longer than it takes to end a dead client's session.
    tokio::time::sleep(Duration::from_secs(65)).await;
    primary.engine.end_dead_clients(TIMEOUT).await.expect("check for dead clients");
    let rest = tokio::time::timeout(TIMEOUT, rows.try_fold(0, async |count, _| Ok(count + 1))).await;
    assert_eq!(rest.expect("in time").expect("the other rows"), 999);
}
