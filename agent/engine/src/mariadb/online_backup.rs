//! Queries to the running server while `mariadb-backup` streams a backup.

use std::time::Duration;

use regent_core::position::MariadbGtids;

use super::Mariadb;
use super::copy::backup_gtids;
use super::state::parse_gtids;
use crate::error::EngineError;
use crate::mysql_family::clients::IS_CLIENT;
use crate::mysql_family::session::{Call, literal};

impl Mariadb {
    /// Whether the lock of a backup keeps a client from writing.
    pub async fn backup_blocks_clients(&self, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("watch the backup lock", deadline);
        let sql = format!("SELECT 1 FROM information_schema.PROCESSLIST WHERE state = 'Waiting for backup lock' AND {IS_CLIENT}");
        Ok(!self.monitor.lock(&call).await?.rows(&call, &sql).await?.is_empty())
    }

    /// Given the `line` of a backup's position file, returns the backup's true GTID position and the corrected line.
    ///
    /// `mariadb-backup` records `gtid_current_pos`. A replica advances that only after a commit, so its binlog may be ahead. This
    /// function therefore also reads the GTIDs at the backup's binlog offset, and takes the newer one in each domain.
    pub async fn backup_position(&self, line: &str, deadline: Duration) -> Result<(MariadbGtids, String), EngineError> {
        let call = Call::new("read the position of the backup", deadline);
        let mut fields = line.split('\t');
        let [file, offset] = [(); 2].map(|()| fields.next().unwrap_or_default().trim());
        let sql = format!("SELECT BINLOG_GTID_POS({}, {}) AS logged", literal(file), literal(offset));
        let row = self.monitor.lock(&call).await?.row(&call, &sql).await?;
        let logged = row.as_ref().map_or("", |row| row.text("logged"));
        let newest = parse_gtids(&format!("{logged},{}", backup_gtids(line)))?.newest_per_domain();
        Ok((parse_gtids(&newest)?, format!("{file}\t{offset}\t{newest}\n")))
    }
}
