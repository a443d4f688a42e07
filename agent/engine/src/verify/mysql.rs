//! Consistency checks for MySQL. Positions are GTID sets, and a transaction enters the server's set only when it is visible to
//! all.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::verify::{ChunkRead, Table, TableChunk, Tables};

use super::mysql_family::TableReader;
use super::{Contents, POLL_INTERVAL};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Target, literal};

pub(crate) struct Mysql(TableReader);

impl Mysql {
    /// `target` is the agent's administrative login to the local server.
    pub(crate) fn new(target: Target) -> Self {
        let timeout = |timeout: Duration| format!("SET SESSION max_execution_time = {}", timeout.as_millis());
        Self(TableReader::new(EngineKind::Mysql, target, timeout, "@@GLOBAL.gtid_executed"))
    }

    /// Uncommitted transactions that have a GTID, including those that wait for an acknowledgement.
    async fn in_flight_gtids(&self, call: &Call) -> Result<BTreeSet<String>, EngineError> {
        let rows = self.0.rows(call, "SELECT @@GLOBAL.gtid_owned AS owned").await?;
        Ok(rows.first().map(|row| parse_owned(row.text("owned"))).unwrap_or_default())
    }
}

/// Parses `gtid_owned`: a comma-separated list of `uuid:5#12:6#13` (transaction number, `#`, owning session).
fn parse_owned(text: &str) -> BTreeSet<String> {
    let sets = text.split(',').map(str::trim).filter(|set| !set.is_empty());
    let parse_set = |set: &str| {
        let (server, numbers) = set.split_once(':').unwrap_or((set, ""));
        numbers.split(':').map(|number| format!("{server}:{number}")).collect::<Vec<_>>()
    };
    sets.flat_map(parse_set).collect()
}

#[async_trait]
impl Contents for Mysql {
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
        let call = Call::new("compare positions", deadline);
        let sql = format!("SELECT GTID_SUBSET({}, @@GLOBAL.gtid_executed) AS applied", literal(position));
        Ok(self.0.rows(&call, &sql).await?.first().is_some_and(|row| row.flag("applied")))
    }

    async fn wait_commits_visible(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("wait for commits", deadline);
        let mut pending = self.in_flight_gtids(&call).await?;
        while !pending.is_empty() {
            if call.remaining() < POLL_INTERVAL {
                return Err(call.error(Fault::Timeout, "commits wait for an acknowledgement"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let current = self.in_flight_gtids(&call).await?;
            pending.retain(|gtid| current.contains(gtid));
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
    fn owned_gtids_of_several_servers_are_parsed() {
        let all = parse_owned("a-1:5#12:6#13,\nb-2:5#14");
        assert_eq!(all.into_iter().collect::<Vec<_>>(), ["a-1:5#12", "a-1:6#13", "b-2:5#14"]);
        assert!(parse_owned("").is_empty());
    }
}
