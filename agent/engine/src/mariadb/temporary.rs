//! A temporary MariaDB server, which prepares a base backup or applies archived binlogs to one.
//!
//! The binlogs are installed as relay logs and applied as on a replica without a primary ([`super::relay`]): from the first
//! transaction that the base backup lacks, with their original GTIDs.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, Position};
use regent_supervisor::protocol::Start;

use super::relay::{self, SQL_TIMEOUT};
use super::state::ServerState;
use super::{Mariadb, copy};
use crate::error::EngineError;
use crate::host::Host;
use crate::mysql_family::session::{Call, literal};
use crate::mysql_family::temporary;
use crate::temporary::{Handover, ReplayProgress, TemporaryOps};
use crate::types::Donor;

/// Creates a channel that reads the installed relay logs. The host `-` is a placeholder. No connection is made.
const ATTACH_RELAY_LOGS: &str = "CHANGE MASTER TO MASTER_HOST='-', MASTER_USE_GTID=no, MASTER_LOG_FILE='binlog.000001', MASTER_LOG_POS=4, \
     RELAY_LOG_FILE='relay.000001', RELAY_LOG_POS=4";

const ENABLE_WRITES: &str = "SET GLOBAL read_only=OFF";

#[async_trait]
impl TemporaryOps for Mariadb {
    async fn copy_for_backup(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        copy::reclone(host, &self.config, donor).await
    }

    async fn scan_all_tables(&self, deadline: Duration) -> Result<u64, EngineError> {
        let call = Call::new("read all tables", deadline);
        temporary::read_all_tables(&mut *self.control(&call).await?, &call).await
    }

    async fn smoke_test(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("test the copy", deadline);
        temporary::test_write(&mut *self.control(&call).await?, &call, ENABLE_WRITES).await
    }

    async fn prepare_streamed(&self, host: &dyn Host) -> Result<(), EngineError> {
        copy::prepare(host, &self.config, "prepare the streamed backup", &self.config.data_dir).await
    }

    async fn place(&self, host: &dyn Host, check_only: bool) -> Result<(), EngineError> {
        temporary::relocate(host, &self.config, check_only).await
    }

    fn configure_replay(&self, start: Start, _target: &Position) -> Start {
        temporary::with_replay_options(start)
    }

    /// Returns once the whole binlog is applied.
    async fn begin(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("apply the binlog", deadline);
        let mut sql = self.control(&call).await?;
        let state = ServerState::read(&mut sql, &call.within(SQL_TIMEOUT)).await?;
        if state.is_fresh_clone() {
            // The base backup's transactions are in no local binlog, so seed the binlog's GTID state with them.
            let set_gtids = format!("SET GLOBAL gtid_binlog_state={}", literal(&state.slave_pos));
            sql.run(&call.within(SQL_TIMEOUT), &set_gtids).await?;
        }
        // After a skipped transaction the relay logs are attached already, and the first ones are purged.
        if state.channel.is_none_or(|channel| channel.applier_errno == 0) {
            sql.run(&call.within(SQL_TIMEOUT), ATTACH_RELAY_LOGS).await?;
        }
        relay::replay(&mut sql, &call).await
    }

    async fn skip_transaction(&self, gtid: &str, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("skip a transaction", deadline);
        relay::skip(&mut *self.control(&call).await?, &call, gtid).await
    }

    async fn memory_tables(&self, deadline: Duration) -> Result<Vec<(String, String)>, EngineError> {
        let call = Call::new("list the MEMORY tables", deadline);
        temporary::memory_tables(&mut *self.control(&call).await?, &call).await
    }

    async fn ignore_row_conflicts(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("ignore missing rows", deadline);
        Ok(self.control(&call).await?.run(&call, "SET GLOBAL slave_exec_mode = IDEMPOTENT").await?)
    }

    async fn replay_progress(&self, _host: &dyn Host, deadline: Duration) -> Result<ReplayProgress, EngineError> {
        let call = Call::new("read the position", deadline);
        let mut sql = self.monitor.lock(&call).await?;
        let position = Position::Mariadb(ServerState::read(&mut sql, &call).await?.executed()?);
        Ok(ReplayProgress { position, is_over: true, work: temporary::io_activity(&mut sql, &call).await? })
    }

    async fn hand_over(&self, handover: &Handover, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let call = Call::new("examine the restored data", deadline);
        temporary::review_restored(&mut *self.control(&call).await?, &call, handover, EngineKind::Mariadb).await
    }

    async fn finish_replay(&self, _host: &dyn Host, _target: &Position, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("end the previous data incarnation", deadline);
        Ok(self.control(&call).await?.run(&call, "STOP SLAVE; RESET SLAVE ALL").await?)
    }
}
