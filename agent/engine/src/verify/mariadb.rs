//! Consistency checks for MariaDB. A transaction is in the binlog, and so in every position, before it is visible. The check
//! therefore waits for `binlog_snapshot_position`, up to which transactions are visible.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::verify::{ChunkRead, Table, TableChunk, Tables};

use super::mysql_family::TableReader;
use super::{Contents, POLL_INTERVAL};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Row, Session, Target, literal};

pub(crate) struct Mariadb(TableReader);

/// The number of a binlog file, and an offset in it.
type BinlogOffset = (u64, u64);

impl Mariadb {
    /// `target` is the agent's administrative login to the local server.
    pub(crate) fn new(target: Target) -> Self {
        let timeout = |timeout: Duration| format!("SET SESSION max_statement_time = {}", timeout.as_secs_f64());
        Self(TableReader::new(EngineKind::Mariadb, target, timeout, "@@GLOBAL.gtid_current_pos"))
    }

    /// The end of the binlog, and the offset up to which its transactions are visible.
    async fn offsets(admin: &mut Session, call: &Call) -> Result<(BinlogOffset, BinlogOffset), EngineError> {
        let rows = admin.rows(call, "SHOW STATUS LIKE 'binlog_snapshot_%'; SHOW MASTER STATUS").await?;
        let value = |name: &str| {
            let row = rows.iter().find(|row| row.text("Variable_name").eq_ignore_ascii_case(name));
            row.map(|row| row.text("Value").to_owned()).unwrap_or_default()
        };
        let visible = parse_offset(&value("binlog_snapshot_file"), &value("binlog_snapshot_position"));
        let end =
            rows.iter().find(|row| row.has("File")).and_then(|row: &Row| parse_offset(row.text("File"), row.text("Position")));
        end.zip(visible).ok_or_else(|| call.error(Fault::Refused, "the server writes no binlog"))
    }
}

fn parse_offset(file: &str, offset: &str) -> Option<BinlogOffset> {
    Some((file.rsplit('.').next()?.parse().ok()?, offset.parse().ok()?))
}

#[async_trait]
impl Contents for Mariadb {
    async fn tables(&self, after: Option<&Table>, limit: usize, deadline: Duration) -> Result<Tables, EngineError> {
        self.0.tables(after, limit, deadline).await
    }

    async fn checksum_chunk(&self, chunk: &TableChunk, deadline: Duration) -> Result<ChunkRead, EngineError> {
        self.0.checksum(chunk, deadline).await
    }

    async fn rebuilt_tables(&self, deadline: Duration) -> Result<Vec<Table>, EngineError> {
        self.0.rebuilds.poll(&Call::new("find rebuilt tables", deadline)).await
    }

    async fn has_applied(&self, position: &str, deadline: Duration) -> Result<bool, EngineError> {
        if position.is_empty() {
            return Ok(true);
        }
        let call = Call::new("compare positions", deadline);
        let sql = format!("SELECT MASTER_GTID_WAIT({}, 0) AS missed", literal(position));
        Ok(self.0.rows(&call, &sql).await?.first().is_some_and(|row| row.text("missed") == "0"))
    }

    async fn wait_commits_visible(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("wait for commits", deadline);
        let mut admin = self.0.account.admin.connect(&call).await?;
        let (end, mut visible) = Self::offsets(&mut admin, &call).await?;
        while visible < end {
            if call.remaining() < POLL_INTERVAL {
                return Err(call.error(Fault::Timeout, "commits wait for an acknowledgement"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            visible = Self::offsets(&mut admin, &call).await?.1;
        }
        Ok(())
    }

    fn digest_version(&self) -> u8 {
        crate::mysql_family::column::DIGEST_VERSION
    }

    fn disconnect(&self) {
        self.0.disconnect();
    }
}
