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
use crate::mysql_family::session::Call;
use crate::mysql_family::temporary;
use crate::temporary::{Handover, Replayed, TemporaryOps};
use crate::types::Donor;

/// Nobody is connected to: `-` is no host. The logs stay, for no receiver ever ran.
const BEGIN: &str = "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '-', SOURCE_AUTO_POSITION = 0, RELAY_LOG_FILE = 'relay.000001', \
     RELAY_LOG_POS = 4; START REPLICA SQL_THREAD";

/// Whether the applier waits for more than there is. It says so as soon as it has handed the last transaction to a worker.
const IDLE: &str = "SELECT COUNT(*) AS idle FROM performance_schema.threads WHERE NAME = 'thread/sql/replica_sql' \
     AND PROCESSLIST_STATE LIKE '% has read all relay log%' \
     AND NOT EXISTS (SELECT 1 FROM performance_schema.replication_applier_status_by_worker WHERE APPLYING_TRANSACTION <> '')";

const OPEN: &str = "SET GLOBAL super_read_only = OFF; SET GLOBAL read_only = OFF";

#[async_trait]
impl TemporaryOps for Mysql {
    async fn copy(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.take_copy(host, donor).await
    }

    /// A clone of a replica has its channel, and none of its relay logs.
    async fn detach(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("reset the donor's replication settings", deadline);
        Ok(self.unlogged.lock(&call).await?.run(&call, "STOP REPLICA; RESET REPLICA ALL").await?)
    }

    async fn read_all(&self, deadline: Duration) -> Result<u64, EngineError> {
        let call = Call::new("read all tables", deadline);
        temporary::read_all(&mut *self.unlogged.lock(&call).await?, &call).await
    }

    async fn try_out(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("test the copy", deadline);
        temporary::try_out(&mut *self.marker.lock(&call).await?, &call, OPEN).await
    }

    async fn place(&self, host: &dyn Host, only_look: bool) -> Result<(), EngineError> {
        temporary::place(host, &self.config, only_look).await
    }

    fn replay(&self, start: Start, _all: &Position) -> Start {
        temporary::replay(start)
    }

    async fn begin(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("begin to apply the binlog", deadline);
        Ok(self.unlogged.lock(&call).await?.run(&call, BEGIN).await?)
    }

    async fn replayed(&self, _host: &dyn Host, deadline: Duration) -> Result<Replayed, EngineError> {
        let call = Call::new("apply the binlog", deadline);
        let mut session = self.status.lock(&call).await?;
        // Before the position: what is applied in between must not look like the end.
        let idle = session.row(&call, IDLE).await?.and_then(|row| row.number("idle")) != Some(0);
        let state = State::read(&mut session, &call).await?;
        if let Some(reason) = state.applier_stopped() {
            return Err(call.error(Fault::Server, reason));
        }
        Ok(Replayed {
            position: Position::Mysql(state.executed),
            is_over: idle,
            work: temporary::work(&mut session, &call).await?,
        })
    }

    async fn hand_over(&self, handover: &Handover, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let call = Call::new("examine the restored data", deadline);
        temporary::hand_over(&mut *self.unlogged.lock(&call).await?, &call, handover, EngineKind::Mysql).await
    }

    async fn finish(&self, _host: &dyn Host, _all: &Position, deadline: Duration) -> Result<(), EngineError> {
        self.detach(deadline).await
    }
}
