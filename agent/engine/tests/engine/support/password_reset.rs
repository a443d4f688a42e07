//! Resetting the lost passwords of `regent` and the replication accounts on existing data.

use regent_engine::config::Application;
use regent_engine::{Config, Host as _, Secret, SyncRule};
use regent_supervisor::protocol::Rpc;

use super::cluster::{Cluster, ServerSpec};
use super::sql::{connect, insert, query_int};
use super::wait::TIMEOUT;

/// Short enough for MySQL replication, and needs escaping in SQL.
const PASSWORD: &str = r"new'\pass";

pub(crate) async fn check(spec: &'static ServerSpec, test: &str) {
    let mut cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    insert(&mut cluster.client(0).await, 1).await.expect("write");
    let written = cluster.position(0).await;
    cluster.wait_position(1, &written).await;
    for index in [1, 0] {
        let member = &mut cluster.members[index];
        member.host.kill9();
        let application = Application {
            user: "app".into(),
            password: Secret::new(PASSWORD),
            database: "app_db".into(),
            owner: None,
            reader: None,
        };
        let config = Config {
            admin_password: Secret::new("another"),
            replication_password: Secret::new(PASSWORD),
            application: Some(application),
            ..member.config.clone()
        };
        member.engine = (spec.new_engine)(config.clone()).expect("an engine");
        member.config = config;
        let reset = member.engine.password_reset_start(&Secret::new(PASSWORD));
        member.host.call_supervisor(Rpc::Start(reset.start), TIMEOUT).await.expect("start the server");
        member.host.wait_ready(&*member.engine).await;
        member.engine.recover(&member.host, TIMEOUT).await.expect("recover");
        let status = member.engine.status(TIMEOUT).await.expect("the agent logs in");
        assert!(!status.writable && !status.open, "{status:?}");
        assert!(written.contains(&status.position), "the reset wrote to the binlog: {}", status.position);
    }
    cluster.engine(0).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    cluster.follow(1, 0, true).await.expect("the replica follows");
    cluster.enable_semi_sync().await;
    let mut app =
        connect(&cluster.members[0].config, spec.ssl, "app", PASSWORD, true).await.expect("the application's new password");
    insert(&mut app, 2).await.expect("an acknowledged write");
    assert_eq!(query_int(&mut app, "SELECT COUNT(*) FROM t").await, 2);
}
