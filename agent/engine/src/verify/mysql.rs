//! Consistency checks for MySQL. Positions are GTID sets, and a transaction enters the server's set only when it is visible to
//! all.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::verify::{Look, Piece, Table, Tables};

use super::family::Family;
use super::{Contents, LOOK_AGAIN};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Target, literal};

/// Reads a MySQL server.
pub(crate) struct Mysql(Family);

// === impl Mysql ===

impl Mysql {
    /// `target`: the agent's own port and account.
    pub(crate) fn new(target: Target) -> Self {
        let limit = |limit: Duration| format!("SET SESSION max_execution_time = {}", limit.as_millis());
        Self(Family::new(EngineKind::Mysql, target, limit, "@@GLOBAL.gtid_executed"))
    }

    /// Transactions that have their number and are not over: among them are those that wait for an acknowledgement.
    async fn under_way(&self, call: &Call) -> Result<BTreeSet<String>, EngineError> {
        let rows = self.0.rows(call, "SELECT @@GLOBAL.gtid_owned AS owned").await?;
        Ok(rows.first().map(|row| owned(row.text("owned"))).unwrap_or_default())
    }
}

/// `uuid:5#12:6#13` (a number, and the session that has it), several of them separated by commas.
fn owned(text: &str) -> BTreeSet<String> {
    let sets = text.split(',').map(str::trim).filter(|set| !set.is_empty());
    let one = |set: &str| {
        let (server, numbers) = set.split_once(':').unwrap_or((set, ""));
        numbers.split(':').map(|number| format!("{server}:{number}")).collect::<Vec<_>>()
    };
    sets.flat_map(one).collect()
}

#[async_trait]
impl Contents for Mysql {
    async fn tables(&self, after: Option<&Table>, most: usize, deadline: Duration) -> Result<Tables, EngineError> {
        self.0.tables(after, most, deadline).await
    }

    async fn look(&self, piece: &Piece, deadline: Duration) -> Result<Look, EngineError> {
        self.0.look(piece, deadline).await
    }

    async fn has_applied(&self, position: &str, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("compare positions", deadline);
        let sql = format!("SELECT GTID_SUBSET({}, @@GLOBAL.gtid_executed) AS applied", literal(position));
        Ok(self.0.rows(&call, &sql).await?.first().is_some_and(|row| row.flag("applied")))
    }

    async fn settle(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("wait for commits", deadline);
        let mut waited = self.under_way(&call).await?;
        while !waited.is_empty() {
            if call.left() < LOOK_AGAIN {
                return Err(call.error(Fault::Timeout, "commits wait for an acknowledgement"));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
            let still = self.under_way(&call).await?;
            waited.retain(|one| still.contains(one));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_several_servers_are_told_apart() {
        let all = owned("a-1:5#12:6#13,\nb-2:5#14");
        assert_eq!(all.into_iter().collect::<Vec<_>>(), ["a-1:5#12", "a-1:6#13", "b-2:5#14"]);
        assert!(owned("").is_empty());
    }
}
