//! The names of PostgreSQL's table files, which a search of the WAL needs after a table is gone. Each record has the names that
//! were new since the previous one, and a process begins each day with all names.

use jiff::{SignedDuration, Timestamp};
use regent_engine::traits::Relation;

use super::BackupHistory;
use crate::catalogue::Span;
use crate::changes::RelationNames;
use crate::error::Error;
use crate::layout::name;
use crate::object_codec;

/// A record with all names is at most this old.
const FULL_RECORD_AGE: SignedDuration = SignedDuration::from_hours(25);

impl BackupHistory {
    /// Stores `relations`, encrypted like a backup.
    pub async fn record_relations(&self, relations: &[Relation]) -> Result<(), Error> {
        let json = serde_json::to_vec(relations).map_err(|error| Error::Invalid(error.to_string()))?;
        let encoded = object_codec::encode(&json, self.repo.key()).map_err(|error| Error::Invalid(error.to_string()))?;
        self.repo.put(&format!("{}/{}", name::RELATIONS, Timestamp::now().as_millisecond()), encoded).await
    }

    /// The names that were recorded around `span`. A damaged record only leaves its names out.
    pub async fn relation_names(&self, span: Span) -> Result<RelationNames, Error> {
        let mut names = RelationNames::default();
        let is_near = |at: &Timestamp| span.from.duration_since(*at).max(at.duration_since(span.to)) < FULL_RECORD_AGE;
        for (_, name) in self.relation_records().await?.into_iter().filter(|(at, _)| is_near(at)) {
            let json = object_codec::decode(&self.repo.get(&name).await?, self.repo.key()).unwrap_or_default();
            names.extend(serde_json::from_slice(&json).unwrap_or_default());
        }
        Ok(names)
    }

    /// Deletes the records that no search from `start` on needs.
    pub async fn expire_relations(&self, start: Timestamp) -> Result<(), Error> {
        let old = self.relation_records().await?.into_iter().filter(|(at, _)| start.duration_since(*at) > FULL_RECORD_AGE);
        self.repo.delete_all(old.map(|(_, name)| name).collect()).await
    }

    /// Oldest first.
    pub(super) async fn relation_records(&self) -> Result<Vec<(Timestamp, String)>, Error> {
        let time = |file: &str| Timestamp::from_millisecond(file.parse().ok()?).ok();
        let files = self.repo.list(name::RELATIONS, None).await?.into_iter();
        Ok(files.filter_map(|(file, _)| Some((time(&file)?, format!("{}/{file}", name::RELATIONS)))).collect())
    }
}
