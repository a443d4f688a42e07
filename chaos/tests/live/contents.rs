//! Wrong rows on a replica: somebody writes there past the log (MySQL, MariaDB), or its disk changes a byte (PostgreSQL).

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::member_of;
use regent_chaos::suite::compare;
use regent_chaos::workload::Session;
use regent_core::verify::VerifyView;
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId};

use super::{ANSWERED, Day, SHOWN, WHOLE, WRONGED};

const ROWS: u64 = 100;
/// The row that is changed.
const ROW: i32 = 42;

// === impl Day ===

impl Day {
    /// Its rows are found to be the wrong ones; it is no successor meanwhile, is copied anew, and proven equal.
    pub(super) async fn wrong_rows(&self) -> Result<()> {
        println!("wrong rows on a replica");
        self.becomes_replica(WRONGED).await?;
        let primary = self.cluster.wait_healthy(WHOLE).await?.primary.context("the primary")?;
        let rows: Vec<String> = (1..=ROWS).map(|id| format!("({id}, {id})")).collect();
        let right = ROWS * (ROWS + 1) / 2;
        let mut writer = self.session(primary).await?;
        // A vacuum would bring the changed page anew.
        let kind = if self.is_postgres() { "WITH (autovacuum_enabled = off)" } else { "ENGINE=InnoDB" };
        writer.execute(format!("CREATE TABLE wronged (id INT PRIMARY KEY, v INT NOT NULL) {kind}")).await?;
        writer.execute(format!("INSERT INTO wronged VALUES {}", rows.join(", "))).await?;
        self.holds(right).await?;

        if self.is_postgres() {
            self.change_a_byte(primary, &mut writer).await?;
        } else {
            self.write_past_the_log().await?;
        }
        let began = u64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;

        let differs = |view: &ClusterView| told(view).is_some_and(|told| !told.differences.is_empty());
        let view = self.cluster.wait_until("the table that differs", WHOLE, differs).await?;
        let difference = told(&view).and_then(|told| told.differences.first()).context("the difference")?;
        println!("  {WRONGED}: {difference:?}");
        ensure!(difference.table.ends_with(".wronged") && difference.wrong, "{difference:?}");
        let is_out = |view: &ClusterView| !view.sync.members.contains(&WRONGED);
        self.cluster.wait_until("a sync set without it", SHOWN, is_out).await?;
        self.writes_go_on().await?;
        self.cluster.wait_healthy(WHOLE).await?;
        self.holds(right).await?;
        let proven = |view: &ClusterView| {
            told(view).is_some_and(|told| told.differences.is_empty() && told.proven_at_ms.is_some_and(|at| at > began))
        };
        self.cluster.wait_until("a proof that it is equal", WHOLE, proven).await?;
        self.whole().await
    }

    async fn write_past_the_log(&self) -> Result<()> {
        let [open, close] = match self.cluster.engine() {
            EngineKind::Mysql => ["SET GLOBAL super_read_only = OFF", "SET GLOBAL super_read_only = ON"],
            _ => ["DO 0", "DO 0"],
        };
        let sql = format!("SET SESSION sql_log_bin = 0; {open}; UPDATE wronged SET v = v + 1000 WHERE id = {ROW}; {close}");
        self.session(WRONGED).await?.execute(sql).await?;
        compare(&self.cluster, WRONGED).await
    }

    /// Pages have checksums in every version, so the server calls this one damaged. Nobody asks for a comparison: one follows each start.
    async fn change_a_byte(&self, primary: MemberId, writer: &mut Session) -> Result<()> {
        // Else the primary's first reader sets hint bits, and with checksums that sends the whole page.
        writer.execute("VACUUM FREEZE wronged".to_owned()).await?;
        let database = writer.number("SELECT oid::bigint FROM pg_database WHERE datname = current_database()", ANSWERED).await?;
        let table = writer.number("SELECT pg_relation_filenode('wronged')::bigint", ANSWERED).await?;
        // The page is in the replica's file then, and its recovery begins after all that has written it.
        self.cluster.checkpoint(primary).await?;
        self.cluster.stop_member(WRONGED)?;
        let file = self.cluster.data_dir(WRONGED)?.join(format!("base/{database}/{table}"));
        let mut bytes = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
        let row = ROW.to_ne_bytes().repeat(2);
        let at = bytes.windows(row.len()).position(|window| window == row.as_slice()).context("the row in its file")?;
        bytes[at + size_of::<i32>()] ^= 1;
        fs::write(&file, bytes)?;
        self.cluster.start_member(WRONGED)
    }

    fn is_postgres(&self) -> bool {
        self.cluster.engine() == EngineKind::Postgres
    }

    /// Waits until the replica has these rows.
    async fn holds(&self, sum: u64) -> Result<()> {
        let number = if self.is_postgres() { "BIGINT" } else { "SIGNED" };
        let sql = format!("SELECT CAST(COALESCE(SUM(v), 0) AS {number}) FROM wronged");
        let mut last = None;
        for _ in 0..200 {
            let found = match self.session(WRONGED).await {
                Ok(mut session) => session.number(&sql, ANSWERED).await.ok(),
                Err(_) => None,
            };
            if found == Some(sum) {
                return Ok(());
            }
            last = found;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        anyhow::bail!("{WRONGED} holds {last:?}, not {sum}")
    }

    /// An administrator's; with PostgreSQL, which lets that one in by the socket alone, the application's.
    async fn session(&self, id: MemberId) -> Result<Session> {
        let targets = if self.is_postgres() { (*self.targets).clone() } else { self.admin()? };
        let server = targets.members.iter().find(|target| target.member == id.0).context("its server")?.database;
        Ok(Session::open(&targets, server, ANSWERED).await?)
    }
}

/// How its data stand against the primary's.
fn told(view: &ClusterView) -> Option<&VerifyView> {
    member_of(view, WRONGED)?.verify.as_deref()
}
