//! Declared users and their grants.

use regent_engine::traits::DeclaredObjects as _;
use sqlx::Executor as _;
use tokio::time::Instant;

use super::cluster::{Cluster, connect_app};
use crate::support::wait::TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_grant_is_given_again() {
    let cluster = Cluster::new("pg-declared", 1).await;
    let member = &cluster.members[0];
    let mut app = connect_app(member.port).await.unwrap();
    app.execute("CREATE TABLE orders (id serial)").await.unwrap();
    let user = serde_json::json!({ "name": "shop", "password": "secret", "grants": { "app": "write" } });
    let declaration = serde_json::from_value(serde_json::json!({ "users": [user] })).unwrap();
    let changes = async || member.engine.apply(&declaration, 0, Instant::now() + TIMEOUT).await.unwrap().changed;
    assert_eq!([changes().await, changes().await], [true, false]);
    for revoke in ["REVOKE UPDATE ON orders FROM shop", "REVOKE USAGE ON orders_id_seq FROM shop"] {
        app.execute(revoke).await.unwrap();
        assert_eq!([changes().await, changes().await], [true, false], "{revoke}");
    }
    let has_both =
        "SELECT has_table_privilege('shop', 'orders', 'UPDATE') AND has_sequence_privilege('shop', 'orders_id_seq', 'USAGE')";
    assert!(sqlx::query_scalar::<_, bool>(has_both).fetch_one(&mut app).await.unwrap());
}
