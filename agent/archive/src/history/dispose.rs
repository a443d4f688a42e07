//! Lists and deletes the objects that exceed the maximum backup age (disposal). It touches only names that Regent writes.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::BackupHistory;
use crate::disposal;
use crate::error::Error;
use crate::layout::{BaseId, EpochId, Piece, name};

/// What a disposal deletes from one backup history.
#[derive(Debug, Default)]
pub struct Disposable {
    /// Base backups, finished or not.
    pub bases: Vec<BaseId>,
    /// The incremental backups in `bases` that are not too old themselves, but depend on a backup that is.
    pub dependents: Vec<BaseId>,
    /// The time of the newest finished base backup, whether it is retained or not.
    pub newest_backup_time: Option<Timestamp>,
    /// Logical dumps, finished or not.
    pub dumps: Vec<BaseId>,
    /// The number of WAL or binlog objects.
    pub log_objects: u64,
    /// The total size.
    pub bytes: u64,
    /// Whether a finished base backup or a dump remains.
    pub leaves_bases: bool,
    /// The time of the oldest remaining WAL or binlog.
    pub log_since: Option<Timestamp>,
    /// Metadata such as backup manifests and indexes (files with the headers of consecutive WAL or binlog chunks).
    metadata_objects: Vec<String>,
    data_objects: Vec<String>,
    /// Archived WAL or binlog chunks, by number instead of by name, because there can be millions.
    pieces: Vec<(EpochId, Vec<u64>)>,
}

impl Disposable {
    /// Whether there is nothing to delete.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.metadata_objects.is_empty() && self.data_objects.is_empty() && self.log_objects == 0
    }
}

impl BackupHistory {
    /// Finds the objects of [`disposal::due`], and changes nothing.
    pub async fn disposable(&self, cutoff: Timestamp, is_archiving: bool) -> Result<Disposable, Error> {
        let (names, mut outline) = (self.base_names().await?, self.outline().await?);
        outline.load_needed(|catalogue| catalogue.needed_for_disposal(cutoff)).await?;
        let catalogue = &outline.catalogue;
        let due = disposal::due(catalogue, &names, cutoff, is_archiving);
        let leaves_bases = catalogue.bases().iter().any(|base| !due.bases.contains(&base.id));
        let recent = catalogue.bases().iter().filter(|base| base.manifest.at >= cutoff && due.bases.contains(&base.id));
        let (dependents, newest) = (recent.map(|base| base.id.clone()).collect(), catalogue.bases().last());
        let mut found = Disposable {
            leaves_bases,
            dependents,
            newest_backup_time: newest.map(|base| base.manifest.at),
            ..Disposable::default()
        };
        found.bases = self.add_bases(&mut found, "", due.bases).await?;
        self.add_dumps(&mut found, cutoff).await?;
        let relations = self.relation_records().await?.into_iter().filter(|(at, _)| *at < cutoff);
        found.data_objects.extend(relations.map(|(_, name)| name));
        if !is_archiving && !found.leaves_bases {
            found.data_objects.extend(self.encoded_names().await?);
        }
        let Some((bound, last)) = due.log_before.zip(catalogue.lineage().last().cloned()) else { return Ok(found) };
        for epoch in self.archived_epochs().await?.into_iter().filter(|epoch| *epoch <= bound.0) {
            let before = if epoch == bound.0 { bound.1 } else { u64::MAX };
            let is_open = epoch == last.reign && before <= last.number;
            let kept = self.add_log(&mut found, (epoch, before), is_open, cutoff).await?;
            outline.load_needed(|_| vec![(epoch, kept)]).await?;
            let is_kept = |piece: &&Piece| piece.reign == epoch && piece.number >= kept;
            found.log_since = found.log_since.or_else(|| Some(outline.catalogue.lineage().iter().find(is_kept)?.complete));
        }
        // If no WAL or binlog remains, delete the archive summary too, because no archiver may be left to do it.
        if found.log_since.is_none() {
            found.metadata_objects.extend(self.summary_names().await?.into_iter().map(|(_, name)| name));
        }
        Ok(found)
    }

    /// Deletes the objects in `found`. Manifests and indexes go first, so that a crash leaves no incomplete backup listed. After
    /// a crash, the next run finds the remaining objects.
    pub async fn dispose(&self, found: &Disposable) -> Result<(), Error> {
        for name in &found.metadata_objects {
            self.repo.delete(name).await?;
        }
        self.repo.delete_all(found.data_objects.clone()).await?;
        for (epoch, numbers) in &found.pieces {
            self.delete_pieces(*epoch, numbers).await?;
        }
        Ok(())
    }

    async fn add_dumps(&self, found: &mut Disposable, cutoff: Timestamp) -> Result<(), Error> {
        let dumps = self.dumps();
        let (catalogue, names) = tokio::try_join!(dumps.catalogue(), dumps.names())?;
        let due = disposal::due(&catalogue, &names, cutoff, false).bases;
        found.leaves_bases |= catalogue.bases().iter().any(|dump| !due.contains(&dump.id));
        found.dumps = self.add_bases(found, name::DUMPS, due).await?;
        Ok(())
    }

    /// Adds the objects of the `due` backups to `found`. Returns only the backups that still have objects, because a repository
    /// on a file system keeps listing the empty directory of a deleted backup.
    async fn add_bases(&self, found: &mut Disposable, prefix: &str, due: Vec<BaseId>) -> Result<Vec<BaseId>, Error> {
        let mut existing = BTreeSet::new();
        // Reverse order deletes each verification before its manifest, and each backup before its parent.
        for base in due.iter().rev() {
            let dir = name::base(base);
            for (file, bytes) in self.repo.list(&format!("{prefix}{dir}"), None).await?.into_iter().rev() {
                let object = format!("{dir}/{file}");
                let part = file.strip_prefix("part/").and_then(|number| number.parse().ok());
                if object == name::manifest(base) || object == name::verified(base) {
                    found.metadata_objects.push(format!("{prefix}{object}"));
                } else if object == name::checksums(base) || part.is_some_and(|part| object == name::part(base, part)) {
                    found.data_objects.push(format!("{prefix}{object}"));
                } else {
                    continue;
                }
                found.bytes += bytes;
                existing.insert(base);
            }
        }
        Ok(existing.into_iter().cloned().collect())
    }

    /// Adds an epoch's pieces numbered below `before`. Returns the first retained number.
    async fn add_log(
        &self,
        found: &mut Disposable,
        (epoch, before): (EpochId, u64),
        is_open: bool,
        cutoff: Timestamp,
    ) -> Result<u64, Error> {
        let indexes = self.index_ranges(epoch).await?;
        let before = align_to_indexes(&indexes, before, is_open);
        let pieces = self.repo.numbered_before(&format!("{}/{epoch}", name::LOG), before).await?;
        // Check the newest piece's own time, because the catalog omits what a former primary archived after it was replaced.
        if let Some((newest, _)) = pieces.last()
            && self.find_header(epoch, *newest).await?.is_some_and(|newest| newest.complete >= cutoff)
        {
            return Ok(0);
        }
        let indexes = indexes.into_iter().filter(|(_, last)| *last < before);
        found.metadata_objects.extend(indexes.map(|(first, last)| name::index(epoch, first, last)));
        found.log_objects += pieces.len() as u64;
        found.bytes += pieces.iter().map(|(_, bytes)| bytes).sum::<u64>();
        found.pieces.push((epoch, pieces.into_iter().map(|(number, _)| number).collect()));
        Ok(before)
    }
}

/// Lowers `before` until no remaining index lists a deleted piece. `is_open` means that archiving may continue in this epoch.
/// Unindexed pieces are then kept too, because the archiver will still index them.
fn align_to_indexes(indexes: &[(u64, u64)], before: u64, is_open: bool) -> u64 {
    let before = if is_open { before.min(indexes.last().map_or(0, |(_, last)| last.saturating_add(1))) } else { before };
    indexes.iter().rev().fold(before, |before, (first, last)| if *last >= before { before.min(*first) } else { before })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_bound_is_lowered_so_no_remaining_index_lists_a_deleted_chunk() {
        let indexes = [(1, 10), (11, 20), (15, 30)];
        assert_eq!([10, 11, 25, 35].map(|before| align_to_indexes(&indexes, before, false)), [1, 11, 11, 35]);
        assert_eq!([align_to_indexes(&indexes, 35, true), align_to_indexes(&[], 35, true)], [31, 0]);
    }
}
