//! Cloning a member that has files on separate volumes.

use std::path::Path;

use regent_engine::{Donor, Fault};

use super::MYSQL;
use crate::support::cluster::{Cluster, ServerSpec};
use crate::support::sql::{insert, query_int, wait_for};
use crate::support::wait::TIMEOUT;

/// Puts logs and system tablespaces outside the data directory.
const SPLIT_DIRS: ServerSpec = ServerSpec {
    server_settings: &[
        ("innodb_log_group_home_dir", "{volume}/redo"),
        ("innodb_undo_directory", "{volume}/undo"),
        ("innodb-data-home-dir", "{volume}/system"),
        ("innodb_doublewrite_dir", "{volume}/double"),
        ("innodb_temp_tablespaces_dir", "{volume}/temporary"),
        ("max_allowed_packet", "1M"),
    ],
    ..MYSQL
};

#[tokio::test]
async fn clone_of_a_replica_starts_detached_and_follows_the_primary() {
    let cluster = Cluster::serving(&SPLIT_DIRS, "mysql-copy", 3).await;
    cluster.engine(1).admit_clients(true, TIMEOUT).await.expect("admit connections on the donor");
    insert(&mut cluster.client(0).await, 1).await.expect("write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.t", 1).await;
    // The local data directory is corrupt, so a temporary server receives the clone.
    let broken = &cluster.members[2];
    let origin = broken.engine.status(TIMEOUT).await.expect("status").origin;
    broken.host.kill9();
    let volume = |name: &str| broken.host.real_path(Path::new(&broken.host.expand_dir_setting(&format!("{{volume}}/{name}"))));
    std::fs::write(volume("system").join("ibdata1"), b"nothing").expect("corrupt ibdata1");
    let reports = broken.host.progress_log().len();
    cluster.reclone(2, 1).await;
    assert!(broken.host.progress_log().len() > reports, "the clone reported no progress");
    // The clone must use its own redo and undo logs. With those of the previous data it would silently lose rows.
    assert!(volume("redo").join("#innodb_redo").exists() && volume("undo").join("undo_001").exists());
    assert!(!broken.host.real_path(&broken.host.data_dir()).join("#innodb_redo").exists());
    assert!(!broken.host.log_tail().contains("log sequence number"), "{}", broken.host.log_tail());
    let rows = "SELECT CAST(SUM(CRC32(id)) AS SIGNED) FROM app_db.t";
    assert_eq!(query_int(&mut cluster.admin(2).await, rows).await, query_int(&mut cluster.admin(0).await, rows).await);
    let status = broken.engine.status(TIMEOUT).await.expect("status");
    assert!(!status.writable && !status.open, "{status:?}");
    assert_ne!(status.origin, origin, "a clone has its own identity");
    assert_eq!(status.position, cluster.position(0).await);
    cluster.follow(2, 0, true).await.expect("follow the primary");
    insert(&mut cluster.client(0).await, 2).await.expect("write");
    wait_for(&mut cluster.admin(2).await, "SELECT COUNT(*) FROM app_db.t", 2).await;
    // A clone that does not fit on the disk is refused before anything is changed.
    let huge = Donor { bytes: Some(u64::MAX / 2), ..cluster.donor(0) };
    broken.host.kill9();
    let error = broken.engine.reclone(&broken.host, &huge).await.expect_err("a clone without enough disk space");
    assert_eq!(error.fault, Fault::DiskFull, "{error}");
    // A clone from an unreachable donor fails, and the old data directory still starts.
    let error = broken
        .engine
        .reclone(&broken.host, &Donor { port: cluster.ports.unused(), ..cluster.donor(0) })
        .await
        .expect_err("no donor");
    println!("no donor: {error}");
    broken.host.start(&*broken.engine).await;
}
