//! What can be restored from an archive of the WAL after primaries have died one after the other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_engine::{Engine as _, Host as _, SyncRule};
use regent_supervisor::protocol::{Ask, FileContent};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions as _, Row as _};

use super::support::TestHost;
use super::support::wait::{LONG, until, until_within};
use super::{Cluster, cluster};

/// Where the servers archive to, as they see it.
fn archive(host: &TestHost) -> PathBuf {
    host.data_dir().ancestors().nth(2).expect("the folder of the test").join("archive")
}

/// Slow, away while there is a file `away`, and overwrites nothing.
///
/// A primary can die just after it has archived a file, which its successor then offers again. So an identical file is accepted, as
/// PostgreSQL's manual asks of an archive command.
fn settings(host: &TestHost) -> Vec<(String, String)> {
    let folder = archive(host).display().to_string();
    let is_same = format!(r#"test "$(cksum < %p)" = "$(cksum < {folder}/%f)""#);
    let store = format!("if test -f {folder}/%f; then {is_same}; else cp %p {folder}/%f.$$ && mv {folder}/%f.$$ {folder}/%f; fi");
    let command = format!("sleep 0.1; mkdir -p {folder}; test ! -e {folder}/away && {store}");
    [("archive_mode", "on"), ("archive_command", &command)].map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

struct World {
    cluster: Cluster,
    folder: PathBuf,
    rows: i64,
    left_out: Vec<String>,
}

impl World {
    /// A hundred rows more, acknowledged.
    async fn write(&mut self) {
        let mut connection = cluster::app(self.cluster.members[self.cluster.primary].port).await.expect("connect");
        let sql = format!("INSERT INTO t SELECT generate_series({}, {} + 99)", self.rows, self.rows);
        sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut connection).await.expect("write");
        self.rows += 100;
    }

    /// The agent sees to the archive until that is known to have all up to this timeline, or to a segment of it.
    async fn complete(&mut self, wanted: &str) {
        let primary = &self.cluster.members[self.cluster.primary];
        let left_out = &mut self.left_out;
        until_within(3 * LONG, "a complete archive", async || {
            let archiving = primary.engine.tend_archive(&primary.host, LONG).await.expect("see to the archive");
            left_out.extend((0..archiving.left_out).map(|_| format!("{:?}", archiving.trouble)));
            let mut session = cluster::superuser(primary.port).await;
            let sql = "SELECT coalesce(current_setting('regent.archived', true), '')";
            let known: String = sqlx::raw_sql(sql).fetch_one(&mut session).await.expect("ask").get_unchecked(0);
            if known.starts_with(wanted) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
            Err(format!("{known}\n{}", primary.host.log_tail()))
        })
        .await;
    }

    /// Alone, from now on.
    async fn serve(&mut self, member: usize) {
        let next = &self.cluster.members[member];
        next.freeze().await;
        next.engine.promote(&SyncRule::none(), LONG).await.expect("promote");
        self.cluster.primary = member;
    }

    /// Ends a segment: its name.
    async fn switch(&self) -> String {
        let mut session = cluster::superuser(self.cluster.members[self.cluster.primary].port).await;
        let row = sqlx::raw_sql("SELECT pg_walfile_name(pg_switch_wal())").fetch_one(&mut session).await.expect("switch");
        row.get_unchecked(0)
    }

    fn is_away(&self, away: bool) {
        let flag = self.folder.join("away");
        if away { std::fs::write(flag, "").expect("write") } else { std::fs::remove_file(flag).expect("remove") }
    }
}

/// The rows of a server that was restored: it is closed to clients.
async fn restored(port: u16) -> Result<i64, sqlx::Error> {
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username("regent").password("ad'min\\1");
    let mut session = options.database("app").ssl_mode(PgSslMode::Disable).connect().await?;
    let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN -1 ELSE (SELECT count(*) FROM t) END";
    Ok(sqlx::raw_sql(sql).fetch_one(&mut session).await?.get_unchecked::<i64, _>(0))
}

/// Puts the snapshot back and has the server recover from the archive alone, as far as it can.
async fn restore(member: &cluster::Member, folder: &Path) -> i64 {
    if member.host.pid().is_some() {
        member.stop().await;
    }
    member.host.snapshot(true);
    let mut start = member.engine.start();
    start.files.retain(|file| file.path != Path::new("standby.signal"));
    start.remove.push("standby.signal".into());
    start.files.push(FileContent { path: "recovery.signal".into(), text: String::new() });
    start.args.extend(["-c".to_owned(), format!("restore_command=cp {}/%f %p", folder.display())]);
    member.host.ask(Ask::Start(start), LONG).await.expect("start");
    until("the end of the recovery", async || match restored(member.port).await {
        Ok(rows) if rows >= 0 => Ok(rows),
        other => Err(format!("{other:?}\n{}", member.host.log_tail())),
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_ends_on_the_newest_timeline_with_every_row_though_primaries_died_before_they_had_archived_anything() {
    let cluster = Cluster::with("pg-archived", 3, settings).await;
    let inside = archive(&cluster.members[0].host);
    let folder = cluster.members[0].host.outside(&inside);
    let mut world = World { cluster, folder, rows: 0, left_out: Vec::new() };
    world.write().await;
    let before = world.switch().await;
    world.complete(&format!("2 {before}")).await;
    // The backup.
    let third = &world.cluster.members[2];
    third.stop().await;
    third.host.snapshot(false);
    third.host.start(&third.engine).await;
    world.cluster.follow(2, true).await;
    world.cluster.all_attached(0).await;

    // The archive is away while the next one serves: its successor alone can bring there what it wrote.
    world.is_away(true);
    world.cluster.members[0].kill_tree();
    world.cluster.fail_over().await;
    world.write().await;
    world.switch().await;
    world.write().await;
    let third = 3 - world.cluster.primary;
    world.cluster.members[world.cluster.primary].kill_tree();
    world.is_away(false);
    world.serve(third).await;
    world.write().await;
    world.complete("4 ").await;

    // One of whom nobody heard began there, too, archived its history and the rest of the last segment, and died.
    let began = world.switch().await;
    world.write().await;
    world.complete(&format!("4 {began}")).await;
    let next = format!("{:016X}", u64::from_str_radix(&began[8..], 16).expect("a segment") + 1);
    for foreign in ["00000005.history".to_owned(), format!("{}{next}.partial", &began[..8])] {
        std::fs::write(world.folder.join(foreign), "").expect("write");
    }
    let last = &world.cluster.members[third];
    last.kill_tree();
    last.host.start(&last.engine).await;
    last.freeze().await;
    last.engine.pass_timelines(&last.host, 6, LONG).await.expect("a timeline of its own");
    world.serve(third).await;
    world.write().await;
    world.complete("6 ").await;
    let segment = world.folder.join(world.switch().await);
    until("the last rows in the archive", async || if segment.exists() { Ok(()) } else { Err(String::new()) }).await;
    let rows = restore(&world.cluster.members[2], &inside).await;
    assert_eq!(rows, world.rows, "acknowledged rows are missing after the restore");
    assert_eq!(world.left_out.len(), 2, "only the foreign files are refused: {:#?}", world.left_out);
}
