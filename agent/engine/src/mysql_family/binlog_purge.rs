//! Purges binlogs before their expiry, to free disk space.

use regent_core::{EngineKind, Position};

use super::clients::process_list;
use super::session::{Call, Row, Session, literal};
use crate::error::EngineError;

/// Bounds the time for which one purge holds the binlog's locks.
const FILES_MAX: usize = 64;

/// See [`crate::traits::BinlogReplication::purge_binlogs`]. The server itself keeps a file that a connected replica or CDC
/// consumer is reading, and all later ones.
pub(crate) async fn purge(
    sql: &mut Session,
    call: &Call,
    bytes: u64,
    is_spare: &(dyn for<'p> Fn(&'p Position) -> bool + Sync),
) -> Result<u64, EngineError> {
    let files = list(sql, call).await?;
    let (mut spare_bytes, mut first_kept) = (0, None);
    for ((_, size), (next, next_size)) in files.iter().zip(files.iter().skip(1)).take(FILES_MAX) {
        // A file without a size was deleted while the volume was full, and only its entry in the index is left.
        let is_gone = *size == 0 && spare_bytes == 0;
        if !is_gone
            && (spare_bytes >= bytes
                || *next_size == 0
                || !position_before(sql, call, next).await?.is_some_and(|end| is_spare(&end)))
        {
            break;
        }
        (spare_bytes, first_kept) = (spare_bytes + size, Some(next));
    }
    let Some(first_kept) = first_kept else { return Ok(0) };
    sql.run(call, &format!("PURGE BINARY LOGS TO {}", literal(first_kept))).await?;
    let oldest = list(sql, call).await?.into_iter().next().map(|(name, _)| name);
    Ok(files.iter().take_while(|(name, _)| Some(name) != oldest.as_ref()).map(|(_, size)| size).sum())
}

/// See [`crate::traits::Backup::log_readers`]. The server shows no reader's position, only whether it has been sent everything.
pub(crate) async fn readers(
    sql: &mut Session,
    call: &Call,
    kind: EngineKind,
    own: &Position,
) -> Result<Vec<(String, Option<Position>)>, EngineError> {
    let query = format!("SELECT user, state FROM {} WHERE command LIKE 'Binlog Dump%'", process_list(kind));
    let reader = |row: &Row| (row.text("user").to_owned(), row.text("state").contains("sent all").then(|| own.clone()));
    Ok(sql.rows(call, &query).await?.iter().map(reader).collect())
}

/// The names and sizes, oldest first.
async fn list(sql: &mut Session, call: &Call) -> Result<Vec<(String, u64)>, EngineError> {
    let rows = sql.rows(call, "SHOW BINARY LOGS").await?;
    Ok(rows.iter().map(|row| (row.text("Log_name").to_owned(), row.number("File_size").unwrap_or(0))).collect())
}

/// What the earlier files hold, according to this file's header.
async fn position_before(sql: &mut Session, call: &Call, file: &str) -> Result<Option<Position>, EngineError> {
    let header = sql.rows(call, &format!("SHOW BINLOG EVENTS IN {} LIMIT 3", literal(file))).await?;
    Ok(header.iter().find_map(|event| match event.text("Event_type") {
        "Previous_gtids" => event.text("Info").parse().ok().map(Position::Mysql),
        "Gtid_list" => event.text("Info").trim_matches(['[', ']']).parse().ok().map(Position::Mariadb),
        _ => None,
    }))
}
