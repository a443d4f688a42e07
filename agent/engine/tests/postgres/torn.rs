//! Timelines that a kill leaves half made: a promotion that was interrupted, a stream that had just begun, or had ended between two segments.

use std::os::unix::fs::MetadataExt as _;

use regent_core::Position;
use regent_engine::{Engine as _, SyncRule};

use super::cluster::{lsn, superuser};
use super::support::wait::{LONG, until};
use super::{Cluster, Member, app, count};

/// Size of a WAL segment, bytes.
const SEGMENT: u64 = 4 << 20;

/// What a server leaves that is killed in the middle of its promotion: segments of the next timeline, and no history file yet.
fn begin_a_timeline(member: &Member) {
    let folder = member.host.outside(&member.host.data_dir()).join("pg_wal");
    let entries = std::fs::read_dir(&folder).expect("read pg_wal").flatten();
    let names: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| name.len() == 24).collect();
    let newest = names.iter().map(|name| &name[..8]).max().expect("a segment");
    let next = u32::from_str_radix(newest, 16).expect("a timeline") + 1;
    for name in names.iter().filter(|name| name.starts_with(newest)) {
        let (from, to) = (folder.join(name), folder.join(format!("{next:08X}{}", &name[8..])));
        std::fs::copy(&from, &to).expect("copy a segment");
        let owner = std::fs::metadata(&from).expect("its owner");
        std::os::unix::fs::chown(&to, Some(owner.uid()), Some(owner.gid())).expect("give it to the server");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_was_killed_in_the_middle_of_its_promotion_starts_and_is_promoted_again() {
    let cluster = Cluster::new("pg-torn-promotion", 1).await;
    let member = &cluster.members[0];
    let before = member.engine.status(LONG).await.expect("status").position;
    member.kill_tree();
    begin_a_timeline(member);
    member.host.start(&member.engine).await;
    let held = member.freeze().await.position;
    assert!(held.contains(&before), "{held} is on no timeline of {before}");
    member.engine.promote(&SyncRule::none(), LONG).await.expect("promote");
    let after = member.engine.status(LONG).await.expect("status");
    assert!(after.writable && after.position.contains(&held), "{after:?}");
}

/// What a standby is left with whose primary dies while it sends the beginning of its new timeline: the history, and the segment
/// with the fork up to `pages`; 0: no segment yet.
fn receive_a_timeline_in_part(member: &Member, held: &Position, pages: usize) {
    let Position::Postgres(held) = held else { panic!("{held} is no position of PostgreSQL") };
    let folder = member.host.outside(&member.host.data_dir()).join("pg_wal");
    let (fork, old) = (held.lsn.0, held.timeline);
    let segment = |timeline: u32| format!("{timeline:08X}{:08X}{:08X}", fork >> 32, (fork & 0xFFFF_FFFF) / SEGMENT);
    let mut bytes = std::fs::read(folder.join(segment(old))).expect("read the segment");
    assert!(bytes.len() as u64 == SEGMENT && fork % SEGMENT > 8192 * pages as u64, "{held} lies beyond {pages} pages");
    bytes[8192 * pages..].fill(0);
    let lines = held.ancestors.iter().copied().chain([(old, held.lsn)]);
    let history: String = lines.map(|(timeline, fork)| format!("{timeline}\t{fork}\tno recovery target specified\n")).collect();
    let mut files = vec![(format!("{:08X}.history", old + 1), history.into_bytes())];
    if pages > 0 {
        files.push((segment(old + 1), bytes));
    }
    for (name, bytes) in files {
        std::fs::write(folder.join(&name), bytes).expect("write into pg_wal");
        std::os::unix::fs::chown(folder.join(&name), Some(999), Some(999)).expect("give it to the server");
    }
}

/// A standby that has everything, and acknowledged it; its primary is dead. The number of rows.
async fn survivor(name: &str) -> (Cluster, i64) {
    let cluster = Cluster::new(name, 2).await;
    let mut connection = app(cluster.members[0].port).await.expect("connect");
    for first in [0, 500, 1000] {
        let rows = format!("INSERT INTO t SELECT generate_series({first}, {first} + 499)");
        sqlx::raw_sql(sqlx::AssertSqlSafe(rows)).execute(&mut connection).await.expect("write");
    }
    cluster.members[0].kill_tree();
    (cluster, 1500)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_whose_primary_died_at_the_beginning_of_its_timeline_is_promoted_with_all_that_it_holds() {
    let (cluster, rows) = survivor("pg-torn-stream").await;
    let member = &cluster.members[1];
    let held = member.freeze().await.position;
    receive_a_timeline_in_part(member, &held, 3);
    assert_eq!(member.freeze().await.position, held);
    if let Err(error) = member.engine.promote(&SyncRule::none(), LONG).await {
        panic!("promote: {error}\n{}", member.host.log_tail());
    }
    assert!(member.engine.status(LONG).await.expect("status").position.contains(&held));
    assert_eq!(count(member.port).await, rows);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_at_the_beginning_of_a_timeline_loses_nothing_that_was_acknowledged() {
    let (cluster, rows) = survivor("pg-torn-restart").await;
    let member = &cluster.members[1];
    let held = member.freeze().await.position;
    member.kill_tree();
    receive_a_timeline_in_part(member, &held, 3);
    member.host.start(&member.engine).await;
    assert_eq!(member.freeze().await.position, held, "{}", member.host.log_tail());
    member.engine.promote(&SyncRule::none(), LONG).await.expect("promote");
    assert_eq!(count(member.port).await, rows);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_the_new_primary_cannot_lead_over_a_timeline_it_never_received_is_copied() {
    let mut cluster = Cluster::new("pg-torn-laggard", 3).await;
    cluster.members[2].freeze().await;
    let mut connection = app(cluster.members[0].port).await.expect("connect");
    sqlx::raw_sql("INSERT INTO t SELECT generate_series(1, 500)").execute(&mut connection).await.expect("write");
    cluster.members[0].kill_tree();
    let held = cluster.members[1].freeze().await.position;
    receive_a_timeline_in_part(&cluster.members[1], &held, 0);
    cluster.members[1].freeze().await;
    cluster.members[1].engine.promote(&SyncRule::none(), LONG).await.expect("promote");
    cluster.primary = 1;
    cluster.follow(2, true).await;
    until("the member to say that it must be copied", async || {
        let status = cluster.members[2].engine.status(LONG).await.map_err(|error| error.to_string())?;
        let receiver = status.receiver.ok_or("no receiver")?;
        if receiver.diverged { Ok(()) } else { Err(format!("{receiver:?}")) }
    })
    .await;
}

/// Both replicas hold a record up to the end of a segment, and the primary is dead: without its writers in the background only full segments are flushed.
async fn torn_between_segments(name: &str) -> Cluster {
    let cluster = Cluster::with(name, 3, |_| vec![("wal_buffers".to_owned(), "64kB".to_owned())]).await;
    let tear = "DO $$ BEGIN EXECUTE format('COPY (SELECT WHERE false) TO PROGRAM %L', 'kill -STOP ' || \
        (SELECT string_agg(pid::text, ' ') FROM pg_stat_activity \
         WHERE backend_type IN ('walwriter', 'checkpointer', 'background writer'))); END $$; \
        SELECT pg_switch_wal(); SELECT pg_logical_emit_message(false, 'test', repeat('x', 6000000))";
    sqlx::raw_sql(tear).execute(&mut superuser(cluster.members[0].port).await).await.expect("write");
    let flushed = lsn(&cluster.members[0].engine.status(LONG).await.expect("status").position);
    assert_eq!(flushed % SEGMENT, 0);
    for replica in &cluster.members[1..] {
        until("the end of the segment to be received", async || match replica.engine.status(LONG).await {
            Ok(status) if lsn(&status.position) == flushed => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
    cluster.members[0].kill_tree();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_and_a_former_primary_follow_though_their_last_record_is_torn_between_two_segments() {
    let mut cluster = torn_between_segments("pg-torn-record").await;
    cluster.fail_over().await;
    assert!(cluster.rejoin(0).await, "the former primary was copied");
    cluster.all_attached(0).await;
    let mut connection = app(cluster.members[cluster.primary].port).await.expect("connect");
    sqlx::raw_sql("INSERT INTO t SELECT generate_series(1, 100000)").execute(&mut connection).await.expect("write beyond it");
    for follower in cluster.others().into_iter().map(|index| &cluster.members[index]) {
        follower.engine.admit_clients(true, LONG).await.expect("admit");
        let has_all =
            async || Some(count(follower.port).await).filter(|rows| *rows == 100_000).ok_or_else(|| "too few".to_owned());
        until("all rows to be replayed", has_all).await;
    }
}
