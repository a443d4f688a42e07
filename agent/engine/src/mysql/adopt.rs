//! Creates Regent's accounts and tables in adopted data, and removes them on rollback.

use regent_core::MemberId;
use regent_supervisor::protocol::Rpc;

use super::{Mysql, accounts};
use crate::adoption::{SQL_TIMEOUT, regent_accounts_sql, stop, wait_until_up};
use crate::config::Secret;
use crate::error::EngineError;
use crate::host::Host;
use crate::mysql_family::session::Call;
use crate::traits::*;

const ADOPT_ACTION: &str = "adopt the data";
const UNDO_ACTION: &str = "undo the adoption";
const ENABLE_WRITES: &str = "SET GLOBAL super_read_only = OFF; SET GLOBAL read_only = OFF";
const BLOCK_WRITES: &str = "SET GLOBAL super_read_only = ON";

impl Mysql {
    pub(super) async fn adopt_data(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        // Start the server with the init file that resets lost passwords, because that file creates the agent's account. It also
        // resets each user account whose configured password equals the argument, so pass a dummy that matches no account.
        let password_reset = self.password_reset_start(&Secret::new("\0"));
        host.call_supervisor(Rpc::Start(password_reset.start), SQL_TIMEOUT).await?;
        let result = async {
            wait_until_up(self, host, ADOPT_ACTION).await?;
            host.call_supervisor(Rpc::Write { files: password_reset.after }, SQL_TIMEOUT).await?;
            self.create_objects(members).await
        };
        let result = result.await;
        let stopped = stop(self, host, ADOPT_ACTION).await;
        result.and(stopped)
    }

    async fn create_objects(&self, members: &[MemberId]) -> Result<(), EngineError> {
        let call = Call::new(ADOPT_ACTION, SQL_TIMEOUT);
        let mut unlogged = self.unlogged.lock(&call).await?;
        let statements = accounts::cluster_sql(&self.config, members);
        unlogged.run(&call, &format!("{ENABLE_WRITES}; {}", statements.join("; "))).await?;
        // Logs one transaction, because an empty GTID history would appear compatible with any other.
        self.control(&call).await?.run(&call, accounts::MARKER).await?;
        Ok(unlogged.run(&call, BLOCK_WRITES).await?)
    }

    pub(super) async fn undo_adoption(&self, host: &dyn Host) -> Result<(), EngineError> {
        // Start the server with the password-reset init file, which recreates the agent's account: an interrupted attempt may
        // have dropped it.
        let password_reset = self.password_reset_start(&Secret::new("\0"));
        host.call_supervisor(Rpc::Start(password_reset.start), SQL_TIMEOUT).await?;
        let result = async {
            wait_until_up(self, host, UNDO_ACTION).await?;
            host.call_supervisor(Rpc::Write { files: password_reset.after }, SQL_TIMEOUT).await?;
            let call = Call::new(UNDO_ACTION, SQL_TIMEOUT);
            let mut session = self.unlogged.lock(&call).await?;
            session.run(&call, &format!("{ENABLE_WRITES}; DROP DATABASE IF EXISTS regent")).await?;
            let names: Vec<String> =
                session.rows(&call, &regent_accounts_sql()).await?.iter().map(|row| row.text("name").to_owned()).collect();
            // This drops the agent's account too, but its session survives.
            Ok(session.run(&call, &format!("RESET REPLICA ALL; DROP USER {}", names.join(", "))).await?)
        };
        let result = result.await;
        let stopped = stop(self, host, UNDO_ACTION).await;
        result.and(stopped)
    }
}
