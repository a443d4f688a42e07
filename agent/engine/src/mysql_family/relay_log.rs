//! Size of the unapplied relay log on MySQL and MariaDB.

use super::session::Row;

/// Reads a row of `SHOW REPLICA STATUS`. `source` is the word in its column names: `Source` on MySQL, `Master` on MariaDB.
pub(crate) fn unapplied_bytes(status: &Row, source: &str) -> Option<u64> {
    let difference = |end: &str, start: &str| Some(status.number(end)?.saturating_sub(status.number(start)?));
    if status.text(&format!("{source}_Log_File")) == status.text(&format!("Relay_{source}_Log_File")) {
        return difference(&format!("Read_{source}_Log_Pos"), &format!("Exec_{source}_Log_Pos"));
    }
    // An upper bound: it includes applied relay logs that are not purged yet.
    difference("Relay_Log_Space", "Relay_Log_Pos")
}
