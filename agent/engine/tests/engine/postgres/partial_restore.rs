//! Restoring one table.

use regent_core::EngineKind;
use regent_engine::partial_restore::{Destination, Part, PartialRestore as _, Primary};

use super::cluster::{Cluster, connect_app};

#[tokio::test]
async fn table_restore_is_allowed_if_the_backup_already_contains_the_target_table() {
    let (backup, live) = (Cluster::new("pg-part-backup", 1).await, Cluster::new("pg-part-live", 1).await);
    let (backup, live) = (&backup.members[0], &live.members[0]);
    let sql = "INSERT INTO t VALUES (1), (2); CREATE SCHEMA copied; CREATE TABLE copied.t (LIKE t INCLUDING ALL)";
    sqlx::raw_sql(sql).execute(&mut connect_app(backup.port).await.expect("connect")).await.expect("create an earlier copy");

    let part = Part::read(EngineKind::Postgres, "app.t").expect("a table name");
    let primary = Primary { config: &live.config, loader: &live.host, loader_dir: &live.config.run_dir, dry_run: true };
    let report = backup.engine.restore(&backup.host, &part, "copied", Destination::Primary(primary), false).await;
    assert_eq!(report.expect("plan the restore").rows, 2);
}
