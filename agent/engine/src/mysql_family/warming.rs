//! Cache warming for InnoDB, by key range.
//!
//! ```text
//!   buffer pool dump ──► cached page numbers ──► their parents in the table file ──► key ranges ──► scans on a replica
//! ```
//!
//! Page numbers mean nothing on another member, and no SQL tells which keys a page holds. But the level above an index's leaves
//! maps keys to page numbers, and is several hundred times smaller. The file may be older than the buffer pool. A wrong range
//! costs only a useless read.

mod catalog;
mod hot_set;
mod key;
mod node;
mod pool_dump;

use async_trait::async_trait;
pub(crate) use catalog::{TABLE_NAME, split_name};
use regent_core::EngineKind;

use super::session::{Call, PersistentConnection, Target};
use crate::verify::account::CheckAccount;
use crate::warming::{CacheUsage, CacheWarmer, HotSet, Load, Loaded, Part, STEP_TIMEOUT};
use crate::{EngineError, Fault, Host};

const USAGE_SQL: &str = "SELECT @@innodb_buffer_pool_size AS size, @@innodb_page_size AS page_size; \
    SHOW GLOBAL STATUS WHERE Variable_name IN ('Innodb_pages_read', 'Innodb_pages_created')";
const BYTES_READ_SQL: &str = "SHOW GLOBAL STATUS LIKE 'Innodb_data_read'";
/// Without a snapshot, a scan of a secondary index reads no other index and no undo log.
const SCAN_SETUP_SQL: &str = "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; \
    SET SESSION time_zone = '+00:00', optimizer_switch = 'index_condition_pushdown=on'";
/// A scan took too long, or its table is locked or has changed.
const SKIPPED_ERRORS: [u16; 11] = [1049, 1054, 1146, 1176, 1205, 1267, 1412, 1735, 1747, 1969, 3024];

pub(crate) struct Warmer {
    kind: EngineKind,
    admin: PersistentConnection,
    reader: CheckAccount,
}

impl Warmer {
    pub(crate) fn new(kind: EngineKind, admin: Target) -> Self {
        // A scan holds a metadata lock, for which replicated DDL waits.
        let limit = if kind == EngineKind::Mariadb { "max_statement_time = 1" } else { "max_execution_time = 1000" };
        let reader = CheckAccount::new(kind, admin.clone(), format!("{SCAN_SETUP_SQL}, lock_wait_timeout = 1, {limit}"));
        Self { kind, admin: PersistentConnection::new(admin.with_setup("SET SESSION lock_wait_timeout = 1")), reader }
    }
}

#[async_trait]
impl CacheWarmer for Warmer {
    async fn usage(&self) -> Result<CacheUsage, EngineError> {
        let call = Call::new("measure the buffer pool", STEP_TIMEOUT);
        let rows = self.admin.lock(&call).await?.rows(&call, USAGE_SQL).await?;
        let sum = |column: &str| rows.iter().filter_map(|row| row.number(column)).sum::<u64>();
        Ok(CacheUsage { size_bytes: sum("size"), loaded_bytes: sum("Value") * sum("page_size") })
    }

    async fn list(&self, host: &dyn Host) -> Result<Box<dyn HotSet>, EngineError> {
        let call = Call::new("list the buffer pool", STEP_TIMEOUT);
        if self.kind == EngineKind::Mysql {
            // Only the primary can create the account with which the replicas read.
            self.reader.connection(&call).await?;
        }
        let mut session = self.admin.lock(&call).await?;
        let cached = pool_dump::read(&mut session, host, &call).await?;
        let indexes = catalog::indexes(&mut session, self.kind, &cached.largest_spaces()).await?;
        let reported = catalog::user_spaces(&mut session, self.kind, &cached.spaces_with(hot_set::REPORTED_PAGES_MIN)).await?;
        Ok(Box::new(hot_set::Branches::find(host, cached, indexes, &reported).await))
    }

    async fn plan(&self, _: &dyn Host, part: Part, _: bool) -> Vec<Load> {
        if let Part::Scans(scans) = part { scans } else { Vec::new() }
    }

    async fn load(&self, load: &Load) -> Result<Loaded, EngineError> {
        let call = Call::new("scan a key range", STEP_TIMEOUT);
        let connection = self.reader.connection(&call).await?;
        let mut session = connection.lock(&call).await?;
        let before = session.row(&call, BYTES_READ_SQL).await?;
        let is_complete = match session.run(&call, &load.sql).await {
            Err(failed) if failed.number == 0 => return Err(failed.error),
            // The server's message may quote a key.
            Err(failed) if !SKIPPED_ERRORS.contains(&failed.number) => {
                return Err(call.error(Fault::Server, format!("the server returned error {}", failed.number)));
            }
            result => result.is_ok(),
        };
        let after = session.row(&call, BYTES_READ_SQL).await?;
        let [before, after] = [before, after].map(|row| row.and_then(|row| row.number("Value")).unwrap_or(0));
        // The counter includes other sessions' reads, so warming yields to them.
        Ok(Loaded { disk_bytes: after.saturating_sub(before), is_complete })
    }
}
