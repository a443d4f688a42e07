//! The temporary tablespace, which all sessions share. It records no owners, and does not shrink when they end.

use std::time::Duration;

use crate::EngineError;
use crate::exhaustion::TEMPORARY_BYTES_MIN;
use crate::mysql_family::session::{Call, Target};

const SHRINK: &str = "innodb_truncate_temporary_tablespace_now";

/// Frees the space that no session uses any more, and describes the rest. Before 11.3 only a restart frees any, so nothing counts
/// as held. It has a session of its own, because on a full volume the admin port fills with statements that wait for space.
pub(super) async fn holders(target: &Target, deadline: Duration) -> Result<Vec<String>, EngineError> {
    let call = Call::new("shrink the temporary tablespace", deadline);
    let mut sql = target.connect(&call).await?;
    if sql.row(&call, &format!("SHOW GLOBAL VARIABLES LIKE '{SHRINK}'")).await?.is_none() {
        return Ok(Vec::new());
    }
    sql.run(&call, &format!("SET GLOBAL {SHRINK} = ON")).await?;
    let size = "SELECT file_size FROM information_schema.innodb_sys_tablespaces WHERE name = 'innodb_temporary'";
    let bytes = sql.row(&call, size).await?.and_then(|row| row.number("file_size")).filter(|bytes| *bytes >= TEMPORARY_BYTES_MIN);
    Ok(bytes.map(|bytes| format!("temporary tables with {bytes} bytes in ibtmp1")).into_iter().collect())
}
