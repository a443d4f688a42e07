//! A base backup, and the WAL replay that recovers it to a later point in time.

use std::fs;
use std::path::Path;

use regent_engine::traits::{Accounts as _, Health as _, Lifecycle as _};
use regent_engine::{Config, Donor, Host as _, Postgres, Secret, TemporaryOps as _};
use regent_supervisor::protocol::Rpc;
use sqlx::Row as _;

use super::cluster::{Cluster, config, connect_app, superuser};
use super::password_reset::SocketLink;
use crate::support::TestHost;
use crate::support::wait::{TIMEOUT, until};

async fn write(port: u16, from: i64, to: i64) {
    let mut client = connect_app(port).await.expect("connect as the application");
    let sql = format!("INSERT INTO t SELECT generate_series({from}, {to})");
    sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut client).await.expect("write");
}

/// Stands in for the archive: copies the primary's segments and history files.
fn ship_wal(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("the primary's WAL").flatten().filter(|entry| entry.path().is_file()) {
        let target = to.join(entry.file_name());
        fs::copy(entry.path(), &target).expect("ship a file");
        std::os::unix::fs::chown(&target, Some(999), Some(999)).expect("change the file's owner");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_backup_replays_later_wal() {
    let cluster = Cluster::new("pg-replayed", 2).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    write(primary.port, 1, 100).await;

    let host = TestHost::new(&cluster.dir, "base");
    let _link = SocketLink::new(&host);
    let settings = config(&host, replica.id, cluster.ports.server(2));
    let copier = Postgres::new(settings.clone()).expect("an engine");
    let donor = Donor {
        member: replica.id,
        host: "127.0.0.1".to_owned(),
        port: replica.port,
        bytes: None,
        keeps_log: true,
        stream: None,
    };
    copier.copy_for_backup(&host, &donor).await.expect("copy the replica");
    host.swap_in().await;
    host.start(&copier).await;
    assert!(copier.scan_all_tables(TIMEOUT).await.expect("scan all tables") > 100, "the scan includes the system catalogs");
    host.call_supervisor(Rpc::Stop { how: copier.stop_mode(), kill_after_ms: 20_000 }, TIMEOUT)
        .await
        .expect("stop the base backup's server");
    let mut client = superuser(replica.port).await;
    let slots = sqlx::raw_sql("SELECT count(*) FROM pg_replication_slots").fetch_one(&mut client).await.expect("slots");
    assert_eq!(slots.get_unchecked::<i64, _>(0), 0, "a base backup leaves no replication slot on the donor");

    write(primary.port, 101, 300).await;
    let end = primary.engine.status(TIMEOUT).await.expect("status").position;
    let wal = |host: &TestHost| host.real_path(&host.data_dir()).join("pg_wal");
    ship_wal(&wal(&primary.host), &wal(&host));

    // The passwords have changed since the backup.
    let current = Config { admin_password: Secret::new("an'other"), ..settings.clone() };
    let server = Postgres::new(current).expect("an engine");
    let reset = server.password_reset_start(&Secret::new("made"));
    server.prepare_start(&host).await.expect("prepare the start");
    let start = server.configure_replay(reset.start, &end);
    host.call_supervisor(Rpc::Start(start), TIMEOUT).await.expect("start the server");
    host.wait_ready(&server).await;
    let reached = until("the end of the WAL", async || match server.replay_progress(&host, TIMEOUT).await.expect("poll") {
        replayed if replayed.is_over && replayed.position.contains(&end) => Ok(replayed),
        replayed => Err(format!("{replayed:?}\n{}", host.log_tail())),
    })
    .await;
    server.finish_replay(&host, &end, TIMEOUT).await.expect("finish the replay");
    server.smoke_test(TIMEOUT).await.expect("write and read");
    let status = server.status(TIMEOUT).await.expect("status");
    assert!(status.writable && status.position.contains(&reached.position), "{status:?}, {reached:?}");
    assert!(status.position.timeline() > end.timeline(), "the restored server is on a new, higher timeline");
    let mut client = connect_app(settings.port).await.expect("connect with the application's unchanged password");
    let row = sqlx::raw_sql("SELECT count(*), max(n) FROM t").fetch_one(&mut client).await.expect("read");
    assert_eq!((row.get_unchecked::<i64, _>(0), row.get_unchecked::<i64, _>(1)), (300, 300));
}
