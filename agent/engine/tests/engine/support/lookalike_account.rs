//! A user's account whose name begins like those of the members.

use super::cluster::{Cluster, ServerSpec};
use super::sql::{connect, run, wait_for};
use super::wait::TIMEOUT;

pub(crate) async fn check(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 2).await;
    let mut admin = cluster.admin(0).await;
    let create = "CREATE USER regent_monitor IDENTIFIED BY 'Secret-1'; GRANT SELECT ON app_db.* TO regent_monitor";
    run(&mut admin, create).await.expect("create the account");
    let _client = connect(&cluster.members[0].config, spec.ssl, "regent_monitor", "Secret-1", true).await.expect("log in");
    cluster.engine(0).soft_fence(TIMEOUT).await.expect("fence");
    wait_for(&mut admin, "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'regent_monitor'", 0).await;
}
