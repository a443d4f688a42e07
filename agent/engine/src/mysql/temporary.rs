//! A temporary MySQL server, which prepares a base backup or applies archived binlogs to one.
//!
//! The binlogs are installed as relay logs. The server's applier runs them in parallel, skips the GTIDs that the base backup
//! already has, and logs the rest with their original GTIDs.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, Position};
use regent_supervisor::protocol::Start;

use super::Mysql;
use super::state::State;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::session::{Call, Session, identifier, literal};
use crate::mysql_family::temporary;
use crate::temporary::{Handover, ReplayProgress, TemporaryOps};
use crate::types::Donor;

/// Starts the applier on the installed relay logs. The host `-` is a placeholder, and no connection is made. The relay logs are
/// kept, because no receiver has ever run.
const START_REPLAY: &str = "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '-', SOURCE_AUTO_POSITION = 0, RELAY_LOG_FILE = 'relay.000001', \
     RELAY_LOG_POS = 4; START REPLICA SQL_THREAD";

const SYNTAX_ERROR: u16 = 1064;

/// Whether the applier has finished. Also checks the workers, because the coordinator reports idle once it has dispatched
/// everything.
const IDLE_SQL: &str = "SELECT COUNT(*) AS idle FROM performance_schema.threads WHERE NAME = 'thread/sql/replica_sql' \
     AND PROCESSLIST_STATE LIKE '% has read all relay log%' \
     AND NOT EXISTS (SELECT 1 FROM performance_schema.replication_applier_status_by_worker WHERE APPLYING_TRANSACTION <> '')";

const ENABLE_WRITES: &str = "SET GLOBAL super_read_only = OFF; SET GLOBAL read_only = OFF";

/// The server logs a transaction of its own when it first opens a MEMORY table, which would put it past the recovery target.
async fn open_memory_tables(session: &mut Session, call: &Call) -> Result<(), EngineError> {
    let memory_tables = temporary::memory_tables(session, call).await?;
    if memory_tables.is_empty() {
        return Ok(());
    }
    let before = session.row(call, "SELECT @@GLOBAL.gtid_executed").await?.unwrap_or_default();
    for (database, name) in &memory_tables {
        session.run(call, &format!("SELECT 1 FROM {}.{} LIMIT 0", identifier(database), identifier(name))).await?;
    }
    match session.run(call, "RESET BINARY LOGS AND GTIDS").await {
        Err(failed) if failed.number == SYNTAX_ERROR => session.run(call, "RESET MASTER").await?,
        result => result?,
    }
    Ok(session.run(call, &format!("SET GLOBAL gtid_purged = {}", literal(before.first()))).await?)
}

#[async_trait]
impl TemporaryOps for Mysql {
    async fn copy_for_backup(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.clone_donor(host, donor).await
    }

    /// Removes the replication channel that a clone inherits if its donor is a replica. The clone lacks that channel's relay
    /// logs.
    async fn detach(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("reset the donor's replication settings", deadline);
        Ok(self.unlogged.lock(&call).await?.run(&call, "STOP REPLICA; RESET REPLICA ALL").await?)
    }

    async fn scan_all_tables(&self, deadline: Duration) -> Result<u64, EngineError> {
        let call = Call::new("read all tables", deadline);
        temporary::read_all_tables(&mut *self.unlogged.lock(&call).await?, &call).await
    }

    async fn smoke_test(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("test the copy", deadline);
        temporary::test_write(&mut *self.marker.lock(&call).await?, &call, ENABLE_WRITES).await
    }

    async fn place(&self, host: &dyn Host, check_only: bool) -> Result<(), EngineError> {
        temporary::relocate(host, &self.config, check_only).await
    }

    fn configure_replay(&self, start: Start, _target: &Position) -> Start {
        temporary::with_replay_options(start)
    }

    async fn begin(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("begin to apply the binlog", deadline);
        let mut session = self.unlogged.lock(&call).await?;
        // After a skipped transaction the applier runs already, and has purged the first relay logs.
        if State::read(&mut session, &call)
            .await?
            .channel
            .is_some_and(|channel| channel.applier_on || channel.applier_error.0 != 0)
        {
            return Ok(());
        }
        open_memory_tables(&mut session, &call).await?;
        Ok(session.run(&call, START_REPLAY).await?)
    }

    async fn skip_transaction(&self, gtid: &str, deadline: Duration) -> Result<(), EngineError> {
        self.commit_empty_and_resume(gtid, &Call::new("skip a transaction", deadline)).await
    }

    async fn memory_tables(&self, deadline: Duration) -> Result<Vec<(String, String)>, EngineError> {
        let call = Call::new("list the MEMORY tables", deadline);
        temporary::memory_tables(&mut *self.unlogged.lock(&call).await?, &call).await
    }

    async fn ignore_row_conflicts(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("ignore missing rows", deadline);
        let resume = "STOP REPLICA; SET GLOBAL replica_exec_mode = IDEMPOTENT; START REPLICA SQL_THREAD";
        Ok(self.unlogged.lock(&call).await?.run(&call, resume).await?)
    }

    async fn replay_progress(&self, _host: &dyn Host, deadline: Duration) -> Result<ReplayProgress, EngineError> {
        let call = Call::new("apply the binlog", deadline);
        let mut session = self.status.lock(&call).await?;
        // Check whether the applier is idle before reading the position, so that a position that still advances is not taken as
        // final.
        let idle = session.row(&call, IDLE_SQL).await?.and_then(|row| row.number("idle")) != Some(0);
        let state = State::read(&mut session, &call).await?;
        if let Some(reason) = state.applier_failure() {
            return Err(call.error(Fault::Server, reason));
        }
        Ok(ReplayProgress {
            position: Position::Mysql(state.executed),
            is_over: idle,
            work: temporary::io_activity(&mut session, &call).await?,
        })
    }

    async fn hand_over(&self, handover: &Handover, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let call = Call::new("examine the restored data", deadline);
        temporary::review_restored(&mut *self.unlogged.lock(&call).await?, &call, handover, EngineKind::Mysql).await
    }

    async fn finish_replay(&self, _host: &dyn Host, _target: &Position, deadline: Duration) -> Result<(), EngineError> {
        self.detach(deadline).await
    }
}
