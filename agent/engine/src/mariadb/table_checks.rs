//! Periodic checks for outdated system tables and for tables that are not crash-safe. Both need an operator's decision.

use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};

use regent_core::EngineKind;

use super::{Mariadb, upgrade};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::Call;

/// The results of earlier checks.
#[derive(Default)]
pub(super) struct TableCheckState {
    /// Why the system tables do not match the server's version.
    pub(super) upgrade_error: Option<EngineError>,
}

impl Mariadb {
    /// See [`crate::traits::Health::check_latent_faults`].
    pub(super) async fn run_table_checks(&self, call: Call) -> Result<(), EngineError> {
        // Use a separate session: a client may have locked the tables, and the persistent connections must never wait for a lock.
        let mut sql = self.binlog_target.connect(&call).await?;
        if let Some(version) = upgrade::newer_schema_version(&mut sql, &call, &self.config).await? {
            return Err(call.error(Fault::Diverged, format!("its system schema, which MariaDB {version} has changed,")));
        }
        let outdated = self.table_check_state().upgrade_error.clone();
        // An agent that started after its server does not know the outcome of `mariadb-upgrade`, so it checks too.
        if outdated.is_some() || !self.upgrade_checked.load(Ordering::Relaxed) {
            if upgrade::is_needed(&mut sql, &call, &self.config).await? {
                return Err(outdated.unwrap_or_else(upgrade::outdated_error));
            }
            // The system tables are current, for example after a manual upgrade, so clear the error.
            self.table_check_state().upgrade_error = None;
        }
        self.other_engines.check(EngineKind::Mariadb, &mut sql, &call).await
    }

    pub(super) fn table_check_state(&self) -> MutexGuard<'_, TableCheckState> {
        self.table_check_state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
