//! Consistency checks for MariaDB. A transaction is in the binlog, and so in every position, before it is visible. The server
//! reports the position up to which transactions are visible.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::verify::{Look, Piece, Table, Tables};

use super::family::Family;
use super::{Contents, LOOK_AGAIN};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Row, Session, Target, literal};

/// Reads a MariaDB server.
pub(crate) struct Mariadb(Family);

/// A place in the binlog: the number of its file, and the offset.
type BinlogOffset = (u64, u64);

// === impl Mariadb ===

impl Mariadb {
    /// `target`: the agent's own port and account.
    pub(crate) fn new(target: Target) -> Self {
        let limit = |limit: Duration| format!("SET SESSION max_statement_time = {}", limit.as_secs_f64());
        Self(Family::new(EngineKind::Mariadb, target, limit, "@@GLOBAL.gtid_current_pos"))
    }

    /// Up to where the binlog is written, and up to where its transactions are seen.
    async fn places(admin: &mut Session, call: &Call) -> Result<(BinlogOffset, BinlogOffset), EngineError> {
        let rows = admin.rows(call, "SHOW STATUS LIKE 'binlog_snapshot_%'; SHOW MASTER STATUS").await?;
        let value = |name: &str| {
            let row = rows.iter().find(|row| row.text("Variable_name").eq_ignore_ascii_case(name));
            row.map(|row| row.text("Value").to_owned()).unwrap_or_default()
        };
        let seen = place(&value("binlog_snapshot_file"), &value("binlog_snapshot_position"));
        let end = rows.iter().find(|row| row.has("File")).and_then(|row: &Row| place(row.text("File"), row.text("Position")));
        end.zip(seen).ok_or_else(|| call.error(Fault::Refused, "the server writes no binlog"))
    }
}

fn place(file: &str, offset: &str) -> Option<BinlogOffset> {
    Some((file.rsplit('.').next()?.parse().ok()?, offset.parse().ok()?))
}

#[async_trait]
impl Contents for Mariadb {
    async fn tables(&self, after: Option<&Table>, most: usize, deadline: Duration) -> Result<Tables, EngineError> {
        self.0.tables(after, most, deadline).await
    }

    async fn look(&self, piece: &Piece, deadline: Duration) -> Result<Look, EngineError> {
        self.0.look(piece, deadline).await
    }

    async fn has_applied(&self, position: &str, deadline: Duration) -> Result<bool, EngineError> {
        if position.is_empty() {
            return Ok(true);
        }
        let call = Call::new("compare positions", deadline);
        let sql = format!("SELECT MASTER_GTID_WAIT({}, 0) AS missed", literal(position));
        Ok(self.0.rows(&call, &sql).await?.first().is_some_and(|row| row.text("missed") == "0"))
    }

    async fn settle(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("wait for commits", deadline);
        let mut admin = self.0.account.admin.connect(&call).await?;
        let (end, mut seen) = Self::places(&mut admin, &call).await?;
        while seen < end {
            if call.left() < LOOK_AGAIN {
                return Err(call.error(Fault::Timeout, "commits wait for an acknowledgement"));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
            seen = Self::places(&mut admin, &call).await?.1;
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
