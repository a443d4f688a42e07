//! Creates Regent's accounts and tables in adopted data, and removes them on rollback.

use regent_core::MemberId;
use regent_supervisor::protocol::Ask;

use super::{Mariadb, accounts, sync};
use crate::adoption::{OWN_ACCOUNTS, STATEMENTS, stop, until_up};
use crate::config::Secret;
use crate::error::EngineError;
use crate::host::Host;
use crate::mysql_family::session::{Call, literal};
use crate::traits::*;

const ADOPT: &str = "adopt the data";
const GIVE_BACK: &str = "undo the adoption";

// === impl Mariadb ===

impl Mariadb {
    /// `history`: how far the old server's went. Its log may have had another name, and a new one would count from 1.
    pub(super) async fn adopt_data(&self, host: &dyn Host, members: &[MemberId], history: &str) -> Result<(), EngineError> {
        // No account of people's has this password, so none gets another.
        let renewal = self.renew(&Secret::new("\0"));
        host.ask(Ask::Start(renewal.start), STATEMENTS).await?;
        let made = async {
            until_up(self, host, ADOPT).await?;
            host.ask(Ask::Write { files: renewal.after }, STATEMENTS).await?;
            self.fill(members, history).await
        };
        let made = made.await;
        let stopped = stop(self, host, ADOPT).await;
        made.and(stopped)
    }

    async fn fill(&self, members: &[MemberId], history: &str) -> Result<(), EngineError> {
        let call = Call::new(ADOPT, STATEMENTS);
        let mut silent = self.control(&call).await?;
        let state = silent.row(&call, "SELECT @@GLOBAL.gtid_binlog_state AS state").await?.unwrap_or_default();
        if state.text("state").is_empty() && !history.is_empty() {
            silent.run(&call, &format!("SET GLOBAL gtid_binlog_state = {}", literal(history))).await?;
        }
        let own: String = members.iter().map(|member| accounts::admit_member(&self.config, *member)).collect();
        silent.run(&call, &format!("{}{own}", accounts::TABLES)).await?;
        // An empty history would contain every other one, and be contained in it.
        let mut logged = self.logged.connect(&call).await?;
        Ok(logged.run(&call, sync::MARKER).await?)
    }

    pub(super) async fn give_data_back(&self, host: &dyn Host) -> Result<(), EngineError> {
        // An attempt that was interrupted may have dropped the agent's own account.
        let renewal = self.renew(&Secret::new("\0"));
        host.ask(Ask::Start(renewal.start), STATEMENTS).await?;
        let undone = async {
            until_up(self, host, GIVE_BACK).await?;
            host.ask(Ask::Write { files: renewal.after }, STATEMENTS).await?;
            let call = Call::new(GIVE_BACK, STATEMENTS);
            let mut session = self.control(&call).await?;
            session.run(&call, "DROP DATABASE IF EXISTS regent").await?;
            let names: Vec<String> =
                session.rows(&call, OWN_ACCOUNTS).await?.iter().map(|row| row.text("name").to_owned()).collect();
            // The agent's own is among them; its session lives on.
            Ok(session.run(&call, &format!("RESET SLAVE ALL; DROP USER {}", names.join(", "))).await?)
        };
        let undone = undone.await;
        let stopped = stop(self, host, GIVE_BACK).await;
        undone.and(stopped)
    }
}
