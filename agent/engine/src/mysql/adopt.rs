//! Creates Regent's accounts and tables in adopted data, and removes them on rollback.

use regent_core::MemberId;
use regent_supervisor::protocol::Ask;

use super::{Mysql, accounts};
use crate::adoption::{OWN_ACCOUNTS, STATEMENTS, stop, until_up};
use crate::config::Secret;
use crate::error::EngineError;
use crate::host::Host;
use crate::mysql_family::session::Call;
use crate::traits::*;

const ADOPT: &str = "adopt the data";
const GIVE_BACK: &str = "undo the adoption";
const OPEN: &str = "SET GLOBAL super_read_only = OFF; SET GLOBAL read_only = OFF";
const SHUT: &str = "SET GLOBAL super_read_only = ON";

// === impl Mysql ===

impl Mysql {
    pub(super) async fn adopt_data(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        // No account of people's has this password, so none gets another.
        let renewal = self.renew(&Secret::new("\0"));
        host.ask(Ask::Start(renewal.start), STATEMENTS).await?;
        let made = async {
            until_up(self, host, ADOPT).await?;
            host.ask(Ask::Write { files: renewal.after }, STATEMENTS).await?;
            self.fill(members).await
        };
        let made = made.await;
        let stopped = stop(self, host, ADOPT).await;
        made.and(stopped)
    }

    async fn fill(&self, members: &[MemberId]) -> Result<(), EngineError> {
        let call = Call::new(ADOPT, STATEMENTS);
        let mut silent = self.unlogged.lock(&call).await?;
        let own = accounts::own(&self.config, members);
        silent.run(&call, &format!("{OPEN}; {}", own.join("; "))).await?;
        // An empty history would contain every other one, and be contained in it.
        self.control(&call).await?.run(&call, accounts::MARKER).await?;
        Ok(silent.run(&call, SHUT).await?)
    }

    pub(super) async fn give_data_back(&self, host: &dyn Host) -> Result<(), EngineError> {
        // An attempt that was interrupted may have dropped the agent's own account.
        let renewal = self.renew(&Secret::new("\0"));
        host.ask(Ask::Start(renewal.start), STATEMENTS).await?;
        let undone = async {
            until_up(self, host, GIVE_BACK).await?;
            host.ask(Ask::Write { files: renewal.after }, STATEMENTS).await?;
            let call = Call::new(GIVE_BACK, STATEMENTS);
            let mut session = self.unlogged.lock(&call).await?;
            session.run(&call, &format!("{OPEN}; DROP DATABASE IF EXISTS regent")).await?;
            let names: Vec<String> =
                session.rows(&call, OWN_ACCOUNTS).await?.iter().map(|row| row.text("name").to_owned()).collect();
            // The agent's own is among them; its session lives on.
            Ok(session.run(&call, &format!("RESET REPLICA ALL; DROP USER {}", names.join(", "))).await?)
        };
        let undone = undone.await;
        let stopped = stop(self, host, GIVE_BACK).await;
        undone.and(stopped)
    }
}
