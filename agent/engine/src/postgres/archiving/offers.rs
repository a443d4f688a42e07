//! The files that tell the archiver what to archive.

use std::collections::BTreeSet;

use regent_supervisor::protocol::FileContent;
use regent_supervisor::timelines::placeholder;

use super::super::session::{Lease, literal};
use super::super::wal;
use crate::error::EngineError;

/// What the archiver is to get.
pub(super) struct Offer {
    /// In the data directory.
    pub(super) files: Vec<FileContent>,
    /// Segments that are gone.
    pub(super) lost: Vec<String>,
}

/// Those of the `names` whose status is `ready` or `done`.
pub(super) async fn exists(session: &mut Lease<'_>, names: &[&String], status: &str) -> Result<BTreeSet<String>, EngineError> {
    present(session, names, &format!("'archive_status/' || n || '.{status}'")).await
}

async fn present(session: &mut Lease<'_>, names: &[&String], path: &str) -> Result<BTreeSet<String>, EngineError> {
    if names.is_empty() {
        return Ok(BTreeSet::new());
    }
    let list: Vec<String> = names.iter().map(|name| literal(name)).collect();
    let list = list.join(", ");
    let sql =
        format!("SELECT n FROM unnest(ARRAY[{list}]::text[]) n WHERE (pg_stat_file('pg_wal/' || {path}, true)).size IS NOT NULL");
    Ok(session.rows(&sql).await?.iter().map(|row| row.text("n").to_owned()).collect())
}

/// Histories that are not here are written anew: a copy of the data comes with the newest only.
pub(super) async fn offer(session: &mut Lease<'_>, names: &[String], own: Option<u32>) -> Result<Offer, EngineError> {
    let all: Vec<&String> = names.iter().collect();
    let here = present(session, &all, "n").await?;
    let done = exists(session, &all, "done").await?;
    let archives_all = session.row("SELECT current_setting('archive_mode') AS mode").await?.text("mode") == "always";
    let ancestors = wal::ancestors(session, own.unwrap_or_default()).await?;
    let mut offer = Offer { files: Vec::new(), lost: Vec::new() };
    for name in names {
        let history = name.strip_suffix(".history").and_then(|digits| u32::from_str_radix(digits, 16).ok());
        // With `archive_mode=on`, what is received counts as archived at once: only of its own a server knows.
        if done.contains(name) && (archives_all || (history.is_some() && history == own)) {
            continue;
        }
        match history {
            _ if here.contains(name) => {}
            Some(timeline) => {
                let text = history_of(timeline, &ancestors);
                offer.files.push(FileContent { path: format!("pg_wal/{name}").into(), text });
            }
            None => {
                offer.lost.push(name.clone());
                continue;
            }
        }
        let path = format!("pg_wal/archive_status/{name}.ready").into();
        offer.files.push(FileContent { path, text: String::new() });
    }
    Ok(offer)
}

/// The history of one of the `ancestors`, else a place-holder.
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
    fn a_history_that_is_not_here_is_taken_from_a_later_one() {
        let ancestors = vec![(1, Lsn(0x10)), (3, Lsn(0x1_0000_0020))];
        assert_eq!(history_of(3, &ancestors), "1\t0/10\tfrom the history of a later timeline\n");
        assert_eq!(history_of(2, &ancestors), placeholder());
    }
}
