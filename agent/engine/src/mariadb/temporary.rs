//! A temporary MariaDB server, which prepares a base backup or applies archived binlogs to one.
//!
//! The binlogs are installed as relay logs and applied as on a replica without a primary ([`super::relay`]): from the first
//! transaction that the base backup lacks, with their original GTIDs.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, Position};
use regent_supervisor::protocol::Start;

use super::relay::{self, STATEMENT};
use super::state::Snapshot;
use super::{Mariadb, copy};
use crate::error::EngineError;
use crate::host::Host;
use crate::mysql_family::session::{Call, literal};
use crate::mysql_family::temporary;
use crate::temporary::{Handover, Replayed, TemporaryOps};
use crate::types::Donor;

/// Nobody is connected to: `-` is no host.
const LOGS: &str = "CHANGE MASTER TO MASTER_HOST='-', MASTER_USE_GTID=no, MASTER_LOG_FILE='binlog.000001', MASTER_LOG_POS=4, \
     RELAY_LOG_FILE='relay.000001', RELAY_LOG_POS=4";

const OPEN: &str = "SET GLOBAL read_only=OFF";

#[async_trait]
impl TemporaryOps for Mariadb {
    async fn copy(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        copy::reclone(host, &self.config, donor).await
    }

    async fn read_all(&self, deadline: Duration) -> Result<u64, EngineError> {
        let call = Call::new("read all tables", deadline);
        temporary::read_all(&mut *self.control(&call).await?, &call).await
    }

    async fn try_out(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("test the copy", deadline);
        temporary::try_out(&mut *self.control(&call).await?, &call, OPEN).await
    }

    async fn prepare_streamed(&self, host: &dyn Host) -> Result<(), EngineError> {
        copy::prepare(host, &self.config, "prepare the streamed backup", &self.config.data_dir).await
    }

    async fn place(&self, host: &dyn Host, only_look: bool) -> Result<(), EngineError> {
        temporary::place(host, &self.config, only_look).await
    }

    fn replay(&self, start: Start, _all: &Position) -> Start {
        temporary::replay(start)
    }

    /// Returns when all is applied.
    async fn begin(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("apply the binlog", deadline);
        let mut sql = self.control(&call).await?;
        let now = Snapshot::read(&mut sql, &call.within(STATEMENT)).await?;
        if now.is_fresh_copy() {
            // What the base holds is in no binary log of its own.
            let state = format!("SET GLOBAL gtid_binlog_state={}", literal(&now.slave_pos));
            sql.run(&call.within(STATEMENT), &state).await?;
        }
        if !temporary::memory_tables(&mut sql, &call).await?.is_empty() {
            // The binlog changes rows of theirs that no base backup has. A table filter would skip their DDL too.
            sql.run(&call.within(STATEMENT), "SET GLOBAL slave_exec_mode = IDEMPOTENT").await?;
        }
        sql.run(&call.within(STATEMENT), LOGS).await?;
        relay::replay(&mut sql, &call).await
    }

    async fn replayed(&self, _host: &dyn Host, deadline: Duration) -> Result<Replayed, EngineError> {
        let call = Call::new("read the position", deadline);
        let mut sql = self.watch.lock(&call).await?;
        let position = Position::Mariadb(Snapshot::read(&mut sql, &call).await?.executed()?);
        Ok(Replayed { position, is_over: true, work: temporary::work(&mut sql, &call).await? })
    }

    async fn hand_over(&self, handover: &Handover, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let call = Call::new("examine the restored data", deadline);
        temporary::hand_over(&mut *self.control(&call).await?, &call, handover, EngineKind::Mariadb).await
    }

    async fn finish(&self, _host: &dyn Host, _all: &Position, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("end the previous data incarnation", deadline);
        Ok(self.control(&call).await?.run(&call, "STOP SLAVE; RESET SLAVE ALL").await?)
    }
}
