//! Restoring from a WAL archive after successive primary failures.

use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_engine::traits::{Lifecycle as _, Replication as _, WalRecovery as _, WalRetention as _};
use regent_engine::{Host as _, SyncRule};
use regent_supervisor::protocol::{FileContent, Rpc};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions as _, Row as _};

use super::{Cluster, cluster};
use crate::support::TestHost;
use crate::support::wait::{TIMEOUT, until, until_within};

/// The archive directory, as the servers see it.
fn archive_dir(host: &TestHost) -> PathBuf {
    host.data_dir().ancestors().nth(2).expect("the test's directory").join("archive")
}

/// The settings that enable archiving. The archive command is slow, fails while a file `away` exists, and overwrites nothing.
///
/// A primary can die just after archiving a file, which the next primary then archives again. So an identical file is accepted,
/// as PostgreSQL's manual asks of an archive command.
fn archive_settings(host: &TestHost) -> Vec<(String, String)> {
    let dir = archive_dir(host).display().to_string();
    let is_same = format!(r#"test "$(cksum < %p)" = "$(cksum < {dir}/%f)""#);
    let store = format!("if test -f {dir}/%f; then {is_same}; else cp %p {dir}/%f.$$ && mv {dir}/%f.$$ {dir}/%f; fi");
    let command = format!("sleep 0.1; mkdir -p {dir}; test ! -e {dir}/away && {store}");
    [("archive_mode", "on"), ("archive_command", &command)].map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

struct Scenario {
    cluster: Cluster,
    dir: PathBuf,
    rows_written: i64,
    skip_reasons: Vec<String>,
}

impl Scenario {
    /// Commits 100 more rows.
    async fn write(&mut self) {
        let mut connection = cluster::connect_app(self.cluster.members[self.cluster.primary].port).await.expect("connect");
        let sql = format!("INSERT INTO t SELECT generate_series({}, {} + 99)", self.rows_written, self.rows_written);
        sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut connection).await.expect("write");
        self.rows_written += 100;
    }

    /// Maintains the archive as the agent does, until it is complete up to the `wanted` timeline or segment.
    async fn wait_archived(&mut self, wanted: &str) {
        let primary = &self.cluster.members[self.cluster.primary];
        let skipped = &mut self.skip_reasons;
        until_within(3 * TIMEOUT, "a complete archive", async || {
            let archiving = primary.engine.maintain_wal_archive(&primary.host, TIMEOUT).await.expect("maintain the archive");
            skipped.extend((0..archiving.left_out).map(|_| format!("{:?}", archiving.trouble)));
            let mut session = cluster::superuser(primary.port).await;
            let sql = "SELECT coalesce(current_setting('regent.archived', true), '')";
            let archived: String = sqlx::raw_sql(sql).fetch_one(&mut session).await.expect("query").get_unchecked(0);
            if archived.starts_with(wanted) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
            Err(format!("{archived}\n{}", primary.host.log_tail()))
        })
        .await;
    }

    /// Promotes the member without synchronous replicas.
    async fn promote(&mut self, member: usize) {
        let next = &self.cluster.members[member];
        next.freeze_receiver().await;
        next.engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
        self.cluster.primary = member;
    }

    /// Switches the primary to a new WAL segment, and returns the name of the completed one.
    async fn switch_wal(&self) -> String {
        let mut session = cluster::superuser(self.cluster.members[self.cluster.primary].port).await;
        let row = sqlx::raw_sql("SELECT pg_walfile_name(pg_switch_wal())").fetch_one(&mut session).await.expect("switch WAL");
        row.get_unchecked(0)
    }

    fn set_outage(&self, is_down: bool) {
        let flag = self.dir.join("away");
        if is_down { std::fs::write(flag, "").expect("write") } else { std::fs::remove_file(flag).expect("remove") }
    }
}

/// Counts rows as the superuser, because a restored server is closed to clients. Returns -1 during recovery.
async fn restored_rows(port: u16) -> Result<i64, sqlx::Error> {
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username("regent").password("ad'min\\1");
    let mut session = options.database("app").ssl_mode(PgSslMode::Disable).connect().await?;
    let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN -1 ELSE (SELECT count(*) FROM t) END";
    Ok(sqlx::raw_sql(sql).fetch_one(&mut session).await?.get_unchecked::<i64, _>(0))
}

/// Restores the snapshot, and recovers as far as possible from the archive only. Returns the row count.
async fn restore(member: &cluster::Member, dir: &Path) -> i64 {
    if member.host.pid().is_some() {
        member.stop().await;
    }
    member.host.snapshot(true);
    let mut start = member.engine.start_request();
    start.files.retain(|file| file.path != Path::new("standby.signal"));
    start.remove.push("standby.signal".into());
    start.files.push(FileContent { path: "recovery.signal".into(), text: String::new() });
    start.args.extend(["-c".to_owned(), format!("restore_command=cp {}/%f %p", dir.display())]);
    member.host.call_supervisor(Rpc::Start(start), TIMEOUT).await.expect("start");
    until("the end of the recovery", async || match restored_rows(member.port).await {
        Ok(rows) if rows >= 0 => Ok(rows),
        other => Err(format!("{other:?}\n{}", member.host.log_tail())),
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_reaches_newest_timeline_although_primaries_died_before_archiving() {
    let cluster = Cluster::with_settings("pg-archived", 3, archive_settings).await;
    let chroot_dir = archive_dir(&cluster.members[0].host);
    let dir = cluster.members[0].host.real_path(&chroot_dir);
    let mut scenario = Scenario { cluster, dir, rows_written: 0, skip_reasons: Vec::new() };
    scenario.write().await;
    let before = scenario.switch_wal().await;
    scenario.wait_archived(&format!("2 {before}")).await;
    // Take the base backup.
    let third = &scenario.cluster.members[2];
    third.stop().await;
    third.host.snapshot(false);
    third.host.start(&third.engine).await;
    scenario.cluster.follow(2, true).await;
    scenario.cluster.wait_attached(0).await;

    // The archive is down for as long as the second primary serves, so only the third primary can archive that WAL.
    scenario.set_outage(true);
    scenario.cluster.members[0].kill_tree();
    scenario.cluster.fail_over().await;
    scenario.write().await;
    scenario.switch_wal().await;
    scenario.write().await;
    let third = 3 - scenario.cluster.primary;
    scenario.cluster.members[scenario.cluster.primary].kill_tree();
    scenario.set_outage(false);
    scenario.promote(third).await;
    scenario.write().await;
    scenario.wait_archived("4 ").await;

    // Simulate an unknown primary that forked at the same segment, archived its history file and a partial segment, and died.
    let fork = scenario.switch_wal().await;
    scenario.write().await;
    scenario.wait_archived(&format!("4 {fork}")).await;
    let next = format!("{:016X}", u64::from_str_radix(&fork[8..], 16).expect("a segment") + 1);
    for foreign in ["00000005.history".to_owned(), format!("{}{next}.partial", &fork[..8])] {
        std::fs::write(scenario.dir.join(foreign), "").expect("write");
    }
    let last = &scenario.cluster.members[third];
    last.kill_tree();
    last.host.start(&last.engine).await;
    last.freeze_receiver().await;
    last.engine.skip_timeline_ids(&last.host, 6, TIMEOUT).await.expect("a new timeline");
    scenario.promote(third).await;
    scenario.write().await;
    scenario.wait_archived("6 ").await;
    let segment = scenario.dir.join(scenario.switch_wal().await);
    until("the last rows in the archive", async || if segment.exists() { Ok(()) } else { Err(String::new()) }).await;
    let rows = restore(&scenario.cluster.members[2], &chroot_dir).await;
    assert_eq!(rows, scenario.rows_written, "acknowledged rows are missing after the restore");
    assert_eq!(scenario.skip_reasons.len(), 2, "only the foreign files are refused: {:#?}", scenario.skip_reasons);
}
