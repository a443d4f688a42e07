//! Uses the partial restore API of release `2485ba03`, to check that code written against it still works.

use regent_core::EngineKind;
use regent_engine::{Config, Engine, EngineError, Host as _, Part};
use regent_supervisor::protocol::{Job, Rpc, RpcReply};

use super::TestHost;
use super::cluster::{Cluster, ServerSpec};
use super::sql::{insert, wait_for};
use super::wait::TIMEOUT;

/// Copies `table` into the database or schema `copied`. `after_dump` runs between the dump and the load.
#[expect(deprecated)]
pub(crate) async fn copy_table(engine: &dyn Engine, host: &TestHost, table: &str, after_dump: impl Future) {
    let (parts, part) = (engine.parts(), Part::read(engine.kind(), table).expect("a name"));
    let file = host.run_dir().join("part.sql");
    let run = async |job| {
        let done = host.call_supervisor(Rpc::Run(job), TIMEOUT).await.expect("the tool runs");
        assert!(matches!(done, RpcReply::JobDone { code: 0, .. }), "{done:?}");
    };
    assert!(parts.size(&part, TIMEOUT).await.expect("size") > 0);
    run(parts.take_out(&part, "copied", &file, TIMEOUT).await.expect("the dump")).await;
    after_dump.await;
    let load = parts.put_in(&part, "copied", &file, TIMEOUT).await.expect("the load");
    if engine.kind() == EngineKind::Mariadb {
        let is_limited = matches!(&load, Job::Tool { secrets, .. } if secrets[0].text.contains("user=\"restore_part\""));
        assert!(is_limited, "the load uses an account that bypasses read_only");
    }
    parts.begin(&part, "copied", TIMEOUT).await.expect("begin");
    run(load).await;
    parts.settle(&part, "copied", true, TIMEOUT).await.expect("settle");
}

pub(crate) async fn check_mysql_family<E: Engine>(
    spec: &'static ServerSpec,
    new: fn(Config) -> Result<E, EngineError>,
    test: &str,
) {
    let cluster = Cluster::serving(spec, test, 1).await;
    insert(&mut cluster.client(0).await, 7).await.expect("write");
    let engine = new(cluster.members[0].config.clone()).expect("an engine");
    copy_table(&engine, &cluster.members[0].host, "app_db.t", async {}).await;
    wait_for(&mut cluster.client(0).await, "SELECT COUNT(*) FROM copied.t WHERE id = 7", 1).await;
}
