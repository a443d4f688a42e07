//! Creates Regent's accounts and tables in adopted data, and removes them on rollback.

use regent_core::MemberId;
use regent_supervisor::protocol::Rpc;

use super::{Mariadb, accounts, sync};
use crate::adoption::{SQL_TIMEOUT, regent_accounts_sql, stop, wait_until_up};
use crate::config::Secret;
use crate::error::EngineError;
use crate::host::Host;
use crate::mysql_family::session::{Call, literal};
use crate::traits::*;

const ADOPT_ACTION: &str = "adopt the data";
const UNDO_ACTION: &str = "undo the adoption";

impl Mariadb {
    /// Creates Regent's accounts and tables on a temporary server. If that server has no GTID state, sets it to `old_gtids`, the
    /// old server's state. The old binlog may have had another file name, and a new binlog would restart the sequence at 1.
    pub(super) async fn adopt_data(&self, host: &dyn Host, members: &[MemberId], old_gtids: &str) -> Result<(), EngineError> {
        // Start the server with the init file that resets passwords, because that file also creates the agent's account. It would
        // reset each user account whose configured password equals the argument, so pass a password that no account has.
        let password_reset = self.password_reset_start(&Secret::new("\0"));
        host.call_supervisor(Rpc::Start(password_reset.start), SQL_TIMEOUT).await?;
        let result = async {
            wait_until_up(self, host, ADOPT_ACTION).await?;
            host.call_supervisor(Rpc::Write { files: password_reset.after }, SQL_TIMEOUT).await?;
            self.create_objects(members, old_gtids).await
        };
        let result = result.await;
        let stopped = stop(self, host, ADOPT_ACTION).await;
        result.and(stopped)
    }

    async fn create_objects(&self, members: &[MemberId], old_gtids: &str) -> Result<(), EngineError> {
        let call = Call::new(ADOPT_ACTION, SQL_TIMEOUT);
        let mut unlogged = self.control(&call).await?;
        let state = unlogged.row(&call, "SELECT @@GLOBAL.gtid_binlog_state AS state").await?.unwrap_or_default();
        if state.text("state").is_empty() && !old_gtids.is_empty() {
            unlogged.run(&call, &format!("SET GLOBAL gtid_binlog_state = {}", literal(old_gtids))).await?;
        }
        let accounts_sql: String = members.iter().map(|member| accounts::member_sql(&self.config, *member)).collect();
        unlogged.run(&call, &format!("{}{accounts_sql}", accounts::CREATE_TABLES)).await?;
        // Logs one transaction, because an empty GTID history would appear compatible with any other.
        let mut logged = self.binlog_target.connect(&call).await?;
        Ok(logged.run(&call, sync::MARKER).await?)
    }

    pub(super) async fn undo_adoption(&self, host: &dyn Host) -> Result<(), EngineError> {
        // Start the server with the init file that resets passwords. It recreates the agent's account, which an interrupted
        // attempt may have dropped.
        let password_reset = self.password_reset_start(&Secret::new("\0"));
        host.call_supervisor(Rpc::Start(password_reset.start), SQL_TIMEOUT).await?;
        let result = async {
            wait_until_up(self, host, UNDO_ACTION).await?;
            host.call_supervisor(Rpc::Write { files: password_reset.after }, SQL_TIMEOUT).await?;
            let call = Call::new(UNDO_ACTION, SQL_TIMEOUT);
            let mut session = self.control(&call).await?;
            session.run(&call, "DROP DATABASE IF EXISTS regent").await?;
            let names: Vec<String> =
                session.rows(&call, &regent_accounts_sql()).await?.iter().map(|row| row.text("name").to_owned()).collect();
            // This drops the agent's account too, but its session survives.
            Ok(session.run(&call, &format!("RESET SLAVE ALL; DROP USER {}", names.join(", "))).await?)
        };
        let result = result.await;
        let stopped = stop(self, host, UNDO_ACTION).await;
        result.and(stopped)
    }
}
