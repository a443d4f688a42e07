//! Wrong rows on a replica, caused by a write that bypasses the binlog (MySQL, MariaDB) or a corrupt byte on disk (PostgreSQL).

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::find_member;
use regent_chaos::suite::verify_replica;
use regent_chaos::workload::Session;
use regent_core::verify::VerifyView;
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId};

use super::{FAULTY, HEALTH_TIMEOUT, Harness, REPLY_TIMEOUT, STATUS_TIMEOUT};

const ROWS: u64 = 100;
const CORRUPT_ROW: i32 = 42;

impl Harness {
    /// Corrupts a row on a replica. Regent must detect it, remove the replica from the synchronous replicas, reclone it, and
    /// verify the new copy.
    pub(super) async fn wrong_rows(&self) -> Result<()> {
        println!("wrong rows on a replica");
        self.ensure_replica(FAULTY).await?;
        let primary = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?.primary.context("the primary")?;
        let rows: Vec<String> = (1..=ROWS).map(|id| format!("({id}, {id})")).collect();
        let expected_sum = ROWS * (ROWS + 1) / 2;
        let mut writer = self.session(primary).await?;
        // Disable autovacuum, which would overwrite the corrupt page.
        let options = if self.is_postgres() { "WITH (autovacuum_enabled = off)" } else { "ENGINE=InnoDB" };
        writer.execute(format!("CREATE TABLE wronged (id INT PRIMARY KEY, v INT NOT NULL) {options}")).await?;
        writer.execute(format!("INSERT INTO wronged VALUES {}", rows.join(", "))).await?;
        self.wait_for_sum(expected_sum).await?;

        if self.is_postgres() {
            self.corrupt_page(primary, &mut writer).await?;
        } else {
            self.write_without_binlog().await?;
        }
        let start_ms = u64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;

        let differs = |view: &ClusterView| verify_status(view).is_some_and(|status| !status.differences.is_empty());
        let view = self.cluster.wait_until("the table that differs", HEALTH_TIMEOUT, differs).await?;
        let difference = verify_status(&view).and_then(|status| status.differences.first()).context("the difference")?;
        println!("  {FAULTY}: {difference:?}");
        ensure!(difference.table.ends_with(".wronged") && difference.wrong, "{difference:?}");
        let is_evicted = |view: &ClusterView| !view.sync.members.contains(&FAULTY);
        self.cluster.wait_until("the replica to leave the sync set", STATUS_TIMEOUT, is_evicted).await?;
        self.wait_for_writes().await?;
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.wait_for_sum(expected_sum).await?;
        let is_verified = |view: &ClusterView| {
            verify_status(view)
                .is_some_and(|status| status.differences.is_empty() && status.proven_at_ms.is_some_and(|at| at > start_ms))
        };
        self.cluster.wait_until("the recloned replica to pass verification", HEALTH_TIMEOUT, is_verified).await?;
        self.wait_recovered().await
    }

    async fn write_without_binlog(&self) -> Result<()> {
        let [unlock, lock] = match self.cluster.engine() {
            EngineKind::Mysql => ["SET GLOBAL super_read_only = OFF", "SET GLOBAL super_read_only = ON"],
            _ => ["DO 0", "DO 0"],
        };
        let sql =
            format!("SET SESSION sql_log_bin = 0; {unlock}; UPDATE wronged SET v = v + 1000 WHERE id = {CORRUPT_ROW}; {lock}");
        self.session(FAULTY).await?.execute(sql).await?;
        verify_replica(&self.cluster, FAULTY).await
    }

    /// Stops the replica, flips a bit in its table file, and starts it again, which triggers verification. Page checksums are
    /// enabled on every PostgreSQL version, so the server reports the corruption.
    async fn corrupt_page(&self, primary: MemberId, writer: &mut Session) -> Result<()> {
        // Set the hint bits now. Otherwise the primary's first reader would, and the resulting full-page write would repair the
        // replica.
        writer.execute("VACUUM FREEZE wronged".to_owned()).await?;
        let database =
            writer.query_number("SELECT oid::bigint FROM pg_database WHERE datname = current_database()", REPLY_TIMEOUT).await?;
        let table = writer.query_number("SELECT pg_relation_filenode('wronged')::bigint", REPLY_TIMEOUT).await?;
        // After the checkpoint the page is in the replica's file, and recovery replays no write to it.
        self.cluster.checkpoint(primary).await?;
        self.cluster.stop_member(FAULTY)?;
        let file = self.cluster.data_dir(FAULTY)?.join(format!("base/{database}/{table}"));
        let mut bytes = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
        let row = CORRUPT_ROW.to_ne_bytes().repeat(2);
        let at = bytes.windows(row.len()).position(|window| window == row.as_slice()).context("the row in its file")?;
        bytes[at + size_of::<i32>()] ^= 1;
        fs::write(&file, bytes)?;
        self.cluster.start_member(FAULTY)
    }

    fn is_postgres(&self) -> bool {
        self.cluster.engine() == EngineKind::Postgres
    }

    /// Waits until the replica's values add up to `sum`.
    async fn wait_for_sum(&self, sum: u64) -> Result<()> {
        let int_type = if self.is_postgres() { "BIGINT" } else { "SIGNED" };
        let sql = format!("SELECT CAST(COALESCE(SUM(v), 0) AS {int_type}) FROM wronged");
        let mut last = None;
        for _ in 0..200 {
            let found = match self.session(FAULTY).await {
                Ok(mut session) => session.query_number(&sql, REPLY_TIMEOUT).await.ok(),
                Err(_) => None,
            };
            if found == Some(sum) {
                return Ok(());
            }
            last = found;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        anyhow::bail!("{FAULTY} holds {last:?}, not {sum}")
    }

    /// Opens a session on member `id` as the admin. On PostgreSQL it uses the application account instead, because the admin may
    /// only connect through the Unix socket.
    async fn session(&self, id: MemberId) -> Result<Session> {
        let targets = if self.is_postgres() { (*self.targets).clone() } else { self.admin_targets()? };
        let server = targets.members.iter().find(|target| target.member == id.0).context("find the server")?.database;
        Ok(Session::open(&targets, server, REPLY_TIMEOUT).await?)
    }
}

/// The result of verifying the faulty replica against the primary.
fn verify_status(view: &ClusterView) -> Option<&VerifyView> {
    find_member(view, FAULTY)?.verify.as_deref()
}
