//! Enqueues files for the archiver by writing `.ready` status files.

use std::collections::BTreeSet;

use regent_supervisor::protocol::FileContent;
use regent_supervisor::timelines::placeholder;

use super::super::session::{SessionGuard, literal};
use super::super::wal;
use crate::error::EngineError;

pub(super) struct QueueBatch {
    /// The files to write into the data directory.
    pub(super) files: Vec<FileContent>,
    /// Segments that no longer exist.
    pub(super) lost_segments: Vec<String>,
}

/// The `names` whose archive status is `status` (`ready` or `done`).
pub(super) async fn filter_by_status(
    session: &mut SessionGuard<'_>,
    names: &[&String],
    status: &str,
) -> Result<BTreeSet<String>, EngineError> {
    filter_existing(session, names, &format!("'archive_status/' || n || '.{status}'")).await
}

async fn filter_existing(session: &mut SessionGuard<'_>, names: &[&String], path: &str) -> Result<BTreeSet<String>, EngineError> {
    if names.is_empty() {
        return Ok(BTreeSet::new());
    }
    let list: Vec<String> = names.iter().map(|name| literal(name)).collect();
    let list = list.join(", ");
    let sql =
        format!("SELECT n FROM unnest(ARRAY[{list}]::text[]) n WHERE (pg_stat_file('pg_wal/' || {path}, true)).size IS NOT NULL");
    Ok(session.rows(&sql).await?.iter().map(|row| row.text("n").to_owned()).collect())
}

/// Builds the `.ready` files for `names`. Also recreates missing history files, because a clone has only the newest one.
pub(super) async fn prepare_batch(
    session: &mut SessionGuard<'_>,
    names: &[String],
    current: Option<u32>,
) -> Result<QueueBatch, EngineError> {
    let all: Vec<&String> = names.iter().collect();
    let local = filter_existing(session, &all, "n").await?;
    let done = filter_by_status(session, &all, "done").await?;
    let archives_all = session.row("SELECT current_setting('archive_mode') AS mode").await?.text("mode") == "always";
    let ancestors = wal::ancestors(session, current.unwrap_or_default()).await?;
    let mut batch = QueueBatch { files: Vec::new(), lost_segments: Vec::new() };
    for name in names {
        let history = name.strip_suffix(".history").and_then(|digits| u32::from_str_radix(digits, 16).ok());
        // Skip a `.done` file only if this server archived it. With `archive_mode=on`, a standby marks the files that it receives
        // as done without archiving them.
        if done.contains(name) && (archives_all || (history.is_some() && history == current)) {
            continue;
        }
        match history {
            _ if local.contains(name) => {}
            Some(timeline) => {
                let text = history_of(timeline, &ancestors);
                batch.files.push(FileContent { path: format!("pg_wal/{name}").into(), text });
            }
            None => {
                batch.lost_segments.push(name.clone());
                continue;
            }
        }
        let path = format!("pg_wal/archive_status/{name}.ready").into();
        batch.files.push(FileContent { path, text: String::new() });
    }
    Ok(batch)
}

/// The history file of `timeline` if it is among `ancestors`, otherwise the placeholder file for a timeline ID that a promotion
/// jumped over.
fn history_of(timeline: u32, ancestors: &wal::Ancestors) -> String {
    let Some(at) = ancestors.iter().position(|(ancestor, _)| *ancestor == timeline) else { return placeholder() };
    let line = |(parent, fork): &(u32, _)| format!("{parent}\t{fork}\tfrom the history of a later timeline\n");
    ancestors[..at].iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use regent_core::position::Lsn;

    use super::*;

    #[test]
    fn missing_timeline_history_file_is_derived_from_a_later_timeline() {
        let ancestors = vec![(1, Lsn(0x10)), (3, Lsn(0x1_0000_0020))];
        assert_eq!(history_of(3, &ancestors), "1\t0/10\tfrom the history of a later timeline\n");
        assert_eq!(history_of(2, &ancestors), placeholder());
    }
}
