//! Outcomes of restore drills. They are stored in the repository, so every member sees them, even after a failover.

use regent_core::backup::{Drill, WithComparison};

use super::BackupHistory;
use crate::error::Error;
use crate::layout::name;

const RETAINED_DRILLS: usize = 100;

impl BackupHistory {
    /// Stores an outcome, and deletes the oldest ones.
    pub async fn record_drill(&self, drill: &Drill) -> Result<(), Error> {
        self.record_drill_with_comparison(&WithComparison::new(drill.clone(), String::new())).await
    }

    pub async fn record_drill_with_comparison(&self, drill: &WithComparison<Drill>) -> Result<(), Error> {
        let numbers = self.drill_numbers().await?;
        // Number the new outcome so that it sorts last even if this machine's clock is behind.
        let number = numbers.last().map_or(0, |last| last.saturating_add(1)).max(drill.at_ms);
        self.repo.put_checksummed_json(&name::drill(number), drill).await?;
        for old in numbers.iter().rev().skip(RETAINED_DRILLS) {
            if let Err(error) = self.repo.delete(&name::drill(*old)).await {
                tracing::debug!(%error, "Cannot delete the outcome of an old restore drill");
                break;
            }
        }
        Ok(())
    }

    pub async fn last_drill(&self) -> Result<Option<Drill>, Error> {
        Ok(self.last_drill_with_comparison().await?.map(|drill| drill.inner))
    }

    pub async fn last_drill_with_comparison(&self) -> Result<Option<WithComparison<Drill>>, Error> {
        match self.drill_numbers().await?.last() {
            Some(number) => self.without_known_damage().find_record(&name::drill(*number)).await,
            None => Ok(None),
        }
    }

    async fn drill_numbers(&self) -> Result<Vec<u64>, Error> {
        let names = self.repo.list(name::DRILLS, None).await?;
        Ok(names.iter().filter_map(|(name, _)| name.strip_suffix(".json")?.parse().ok()).collect())
    }
}
