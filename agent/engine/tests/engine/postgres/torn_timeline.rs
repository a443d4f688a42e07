//! Timelines that a crash leaves incomplete: an interrupted promotion, a stream that had just started, or a record torn between
//! segments.

use std::os::unix::fs::MetadataExt as _;

use regent_core::Position;
use regent_engine::SyncRule;
use regent_engine::traits::{Health as _, Replication as _};

use super::cluster::{lsn, superuser};
use super::{Cluster, Member, connect_app, count_rows};
use crate::support::wait::{TIMEOUT, until};

const SEGMENT_SIZE: u64 = 4 << 20;

/// Simulates a kill during promotion, which leaves segments of the next timeline but no history file.
fn fake_torn_promotion(member: &Member) {
    let wal_dir = member.host.real_path(&member.host.data_dir()).join("pg_wal");
    let entries = std::fs::read_dir(&wal_dir).expect("read pg_wal").flatten();
    let names: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| name.len() == 24).collect();
    let newest = names.iter().map(|name| &name[..8]).max().expect("a segment");
    let next = u32::from_str_radix(newest, 16).expect("a timeline") + 1;
    for name in names.iter().filter(|name| name.starts_with(newest)) {
        let (from, to) = (wal_dir.join(name), wal_dir.join(format!("{next:08X}{}", &name[8..])));
        std::fs::copy(&from, &to).expect("copy a segment");
        let owner = std::fs::metadata(&from).expect("its owner");
        std::os::unix::fs::chown(&to, Some(owner.uid()), Some(owner.gid())).expect("change the file's owner");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_killed_during_promotion_starts_and_is_promoted_again() {
    let cluster = Cluster::new("pg-torn-promotion", 1).await;
    let member = &cluster.members[0];
    let before = member.engine.status(TIMEOUT).await.expect("status").position;
    member.kill_tree();
    fake_torn_promotion(member);
    member.host.start(&member.engine).await;
    let end = member.freeze_receiver().await.position;
    assert!(end.contains(&before), "{end} does not contain {before}");
    member.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let after = member.engine.status(TIMEOUT).await.expect("status");
    assert!(after.writable && after.position.contains(&end), "{after:?}");
}

/// Simulates a primary that died while sending its new timeline. The standby has the history file and the first `pages` of the
/// fork segment (0: no segment).
fn fake_partial_timeline(member: &Member, end: &Position, pages: usize) {
    let Position::Postgres(end) = end else { panic!("{end} is not a PostgreSQL position") };
    let wal_dir = member.host.real_path(&member.host.data_dir()).join("pg_wal");
    let (fork, old) = (end.lsn.0, end.timeline);
    let segment = |timeline: u32| format!("{timeline:08X}{:08X}{:08X}", fork >> 32, (fork & 0xFFFF_FFFF) / SEGMENT_SIZE);
    let mut bytes = std::fs::read(wal_dir.join(segment(old))).expect("read the segment");
    assert!(
        bytes.len() as u64 == SEGMENT_SIZE && fork % SEGMENT_SIZE > 8192 * pages as u64,
        "{end} must be more than {pages} pages into a full segment"
    );
    bytes[8192 * pages..].fill(0);
    let lines = end.ancestors.iter().copied().chain([(old, end.lsn)]);
    let history: String = lines.map(|(timeline, fork)| format!("{timeline}\t{fork}\tno recovery target specified\n")).collect();
    let mut files = vec![(format!("{:08X}.history", old + 1), history.into_bytes())];
    if pages > 0 {
        files.push((segment(old + 1), bytes));
    }
    for (name, bytes) in files {
        std::fs::write(wal_dir.join(&name), bytes).expect("write into pg_wal");
        std::os::unix::fs::chown(wal_dir.join(&name), Some(999), Some(999)).expect("change the file's owner");
    }
}

/// Kills the primary after its standby has acknowledged all rows. Also returns the row count.
async fn cluster_with_dead_primary(name: &str) -> (Cluster, i64) {
    let cluster = Cluster::new(name, 2).await;
    let mut connection = connect_app(cluster.members[0].port).await.expect("connect");
    for first in [0, 500, 1000] {
        let rows = format!("INSERT INTO t SELECT generate_series({first}, {first} + 499)");
        sqlx::raw_sql(sqlx::AssertSqlSafe(rows)).execute(&mut connection).await.expect("write");
    }
    cluster.members[0].kill_tree();
    (cluster, 1500)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_with_a_partial_timeline_is_promoted_without_data_loss() {
    let (cluster, rows) = cluster_with_dead_primary("pg-torn-stream").await;
    let member = &cluster.members[1];
    let end = member.freeze_receiver().await.position;
    fake_partial_timeline(member, &end, 3);
    assert_eq!(member.freeze_receiver().await.position, end);
    if let Err(error) = member.engine.promote(&SyncRule::none(), TIMEOUT).await {
        panic!("promote: {error}\n{}", member.host.log_tail());
    }
    assert!(member.engine.status(TIMEOUT).await.expect("status").position.contains(&end));
    assert_eq!(count_rows(member.port).await, rows);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_with_a_partial_timeline_loses_no_acknowledged_write() {
    let (cluster, rows) = cluster_with_dead_primary("pg-torn-restart").await;
    let member = &cluster.members[1];
    let end = member.freeze_receiver().await.position;
    member.kill_tree();
    fake_partial_timeline(member, &end, 3);
    member.host.start(&member.engine).await;
    assert_eq!(member.freeze_receiver().await.position, end, "{}", member.host.log_tail());
    member.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    assert_eq!(count_rows(member.port).await, rows);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_replica_needs_reclone_if_primary_lacks_an_intermediate_timeline() {
    let mut cluster = Cluster::new("pg-torn-laggard", 3).await;
    cluster.members[2].freeze_receiver().await;
    let mut connection = connect_app(cluster.members[0].port).await.expect("connect");
    sqlx::raw_sql("INSERT INTO t SELECT generate_series(1, 500)").execute(&mut connection).await.expect("write");
    cluster.members[0].kill_tree();
    let end = cluster.members[1].freeze_receiver().await.position;
    fake_partial_timeline(&cluster.members[1], &end, 0);
    cluster.members[1].freeze_receiver().await;
    cluster.members[1].engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    cluster.primary = 1;
    cluster.follow(2, true).await;
    until("the member to report that it needs a reclone", async || {
        let status = cluster.members[2].engine.status(TIMEOUT).await.map_err(|error| error.to_string())?;
        let receiver = status.receiver.ok_or("no receiver")?;
        if receiver.diverged { Ok(()) } else { Err(format!("{receiver:?}")) }
    })
    .await;
}

/// Kills the primary when both replicas have a WAL record only up to a segment boundary. The primary's background writers are
/// stopped first, so that it flushes only full segments.
async fn cluster_with_torn_record(name: &str) -> Cluster {
    let cluster = Cluster::with_settings(name, 3, |_| vec![("wal_buffers".to_owned(), "64kB".to_owned())]).await;
    let tear = "DO $$ BEGIN EXECUTE format('COPY (SELECT WHERE false) TO PROGRAM %L', 'kill -STOP ' || \
        (SELECT string_agg(pid::text, ' ') FROM pg_stat_activity \
         WHERE backend_type IN ('walwriter', 'checkpointer', 'background writer'))); END $$; \
        SELECT pg_switch_wal(); SELECT pg_logical_emit_message(false, 'test', repeat('x', 6000000))";
    sqlx::raw_sql(tear).execute(&mut superuser(cluster.members[0].port).await).await.expect("write");
    let flushed = lsn(&cluster.members[0].engine.status(TIMEOUT).await.expect("status").position);
    assert_eq!(flushed % SEGMENT_SIZE, 0);
    for replica in &cluster.members[1..] {
        until("the end of the segment to be received", async || match replica.engine.status(TIMEOUT).await {
            Ok(status) if lsn(&status.position) == flushed => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
    cluster.members[0].kill_tree();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_replicate_after_failover_despite_a_wal_record_torn_between_segments() {
    let mut cluster = cluster_with_torn_record("pg-torn-record").await;
    cluster.fail_over().await;
    assert!(cluster.rejoin(0).await, "the former primary was recloned");
    cluster.wait_attached(0).await;
    let mut connection = connect_app(cluster.members[cluster.primary].port).await.expect("connect");
    sqlx::raw_sql("INSERT INTO t SELECT generate_series(1, 100000)")
        .execute(&mut connection)
        .await
        .expect("write past the torn record");
    for follower in cluster.replicas().into_iter().map(|index| &cluster.members[index]) {
        follower.engine.admit_clients(true, TIMEOUT).await.expect("admit clients");
        let has_all =
            async || Some(count_rows(follower.port).await).filter(|rows| *rows == 100_000).ok_or_else(|| "too few".to_owned());
        until("all rows to be replayed", has_all).await;
    }
}
