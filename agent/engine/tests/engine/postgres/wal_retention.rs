//! Every member that may have to archive WAL retains it, and releases it before the volume is full.

use std::path::PathBuf;
use std::time::Duration;

use regent_engine::ArchivedLog;
use regent_engine::traits::{Backup as _, Health as _};
use sqlx::{AssertSqlSafe, Row as _};

use super::cluster::{Cluster, superuser};
use crate::support::wait::{TIMEOUT, until};

/// Uses up one 4 MiB segment.
const WRITE_SEGMENT: &str = "SELECT pg_logical_emit_message(true, 'test', 'wal'); SELECT pg_switch_wal();";
/// How many segments to write: more than the servers retain without a replication slot.
const SEGMENTS: usize = 30;

async fn write_and_checkpoint(cluster: &Cluster) {
    let mut primary = superuser(cluster.members[0].port).await;
    sqlx::raw_sql(AssertSqlSafe(WRITE_SEGMENT.repeat(SEGMENTS))).execute(&mut primary).await.expect("write");
    sqlx::raw_sql("CHECKPOINT").execute(&mut primary).await.expect("a checkpoint");
    let written = cluster.members[0].engine.status(TIMEOUT).await.expect("status").position;
    let replica = &cluster.members[1];
    let has_all = async || match replica.engine.status(TIMEOUT).await {
        Ok(status) if status.position.contains(&written) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    until("the replica to catch up", has_all).await;
    sqlx::raw_sql("CHECKPOINT").execute(&mut superuser(replica.port).await).await.expect("a restart point");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unarchived_wal_is_retained_while_disk_space_allows() {
    let cluster = Cluster::new("pg-retention", 2).await;
    let position = cluster.members[0].engine.status(TIMEOUT).await.expect("status").position;
    let sql = "SELECT pg_walfile_name(pg_current_wal_flush_lsn())";
    let row = sqlx::raw_sql(sql).fetch_one(&mut superuser(cluster.members[0].port).await).await.expect("a name");
    let segment = row.get_unchecked::<String, _>(0);
    let files: Vec<PathBuf> = cluster
        .members
        .iter()
        .map(|member| member.host.real_path(&member.host.data_dir()).join("pg_wal").join(&segment))
        .collect();
    let retain = async |free_space| {
        let archived = ArchivedLog { position: position.clone(), age: Duration::ZERO, room: Some(free_space) };
        for member in &cluster.members {
            member.engine.retain_unarchived_log(Some(&archived), TIMEOUT).await.expect("set the WAL retention");
        }
    };
    retain(1 << 40).await;
    // The second call advances the slot to the archived position.
    retain(1 << 40).await;
    write_and_checkpoint(&cluster).await;
    assert!(files.iter().all(|file| file.exists()), "{segment} is gone");
    retain(1 << 20).await;
    write_and_checkpoint(&cluster).await;
    assert!(files.iter().all(|file| !file.exists()), "{segment} is kept on a volume that is nearly full");
}
