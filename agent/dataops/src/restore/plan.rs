//! Selects the backup for a recovery target. It uses only the catalogue, before anything is downloaded.

mod search;

use std::fmt;

use anyhow::bail;
use regent_archive::catalogue::{Base, Twice};
use regent_archive::restore::estimate;
use regent_archive::{Answer, Founding, Place, Plan, Store, Whose, Wish};
use regent_core::Reason;
use regent_core::backup::Drill;
use regent_node::config::Config;
pub(super) use search::{Request, Unrestorable};

use crate::backup::parameters;

/// What will be restored.
pub(super) struct RestorePlan {
    pub(super) place: Place,
    pub(super) plan: Plan,
    pub(super) base: Base,
    /// PostgreSQL: what is written upon it gets a timeline above this one.
    pub(super) above: u32,
    pub(super) founding: Founding,
    twice: Option<Twice>,
    /// Why an intact repository would give another plan: skipped backups, or log that is out of reach.
    pub(super) shortfalls: Vec<String>,
    warnings: Vec<String>,
}

// === impl RestorePlan ===

impl RestorePlan {
    /// Asks the store what it has under the cluster's name, and opens a little of it: hours later is too late for a wrong key.
    pub(super) async fn make(store: &Store, cluster: &str, whose: &Whose, request: &Request) -> anyhow::Result<Self> {
        let search::Found { answer, place, shortfalls, elsewhere } =
            Box::pin(search::search(store, cluster, whose, request)).await?;
        let Answer { founding, found, twice, .. } = answer;
        let (plan, base) = found?;
        if !store.can_restore() {
            place.see_key(&plan).await?;
        }
        Ok(Self { place, plan, base, above: 0, founding, twice, shortfalls, warnings: Vec::from_iter(elsewhere) })
    }

    /// Refuses a backup that this member's server cannot open, and notes what differs.
    pub(super) fn check_settings(&mut self, config: &Config) -> anyhow::Result<()> {
        if let Some(needed) = &self.base.manifest.settings {
            self.warnings.extend(parameters::compare(needed, &parameters::recorded(config))?);
        }
        Ok(())
    }

    /// For a dry run: fails if the last restore of this base backup failed with no more log than this one needs.
    pub(super) async fn check_last_failure(&self) -> anyhow::Result<()> {
        let applies =
            |last: &Drill| !last.error.is_empty() && last.base == self.base.id.to_string() && last.log_bytes <= self.log();
        // A full disk says nothing about the backup, and the plan has just read damaged objects again.
        let is_outdated =
            |last: &Drill| [Reason::NotEnoughSpace, Reason::BackupDamaged].iter().any(|reason| reason.is_in(&last.error));
        match self.place.last_drill().await?.filter(applies).filter(|last| !is_outdated(last)) {
            Some(Drill { member, error, .. }) => {
                bail!("the last restore of this backup failed on {member}: {error}; `regent restore --drill` tries it again")
            }
            None => Ok(()),
        }
    }

    /// Bytes of the log that is applied.
    pub(super) fn log(&self) -> u64 {
        self.plan.pieces.iter().flat_map(|piece| &piece.extents).map(|extent| extent.bytes).sum()
    }
}

impl fmt::Display for RestorePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (manifest, founding, log) = (&self.base.manifest, &self.founding, self.log());
        let wish = match &self.plan.wish {
            Wish::Latest => {
                let until = self.plan.pieces.last().map_or(manifest.at, |piece| piece.complete.max(manifest.at));
                format!("everything that was archived, up to {until}")
            }
            Wish::At(at) => format!("what was committed up to {at}"),
            Wish::Before(transaction) => format!("everything before {transaction}"),
        };
        let verified = if self.base.verified.is_some() { "verified" } else { "never verified" };
        writeln!(f, "To be restored: {wish}")?;
        writeln!(f, "  cluster  {} ({} {})", founding.cluster, manifest.engine, manifest.server_version)?;
        writeln!(f, "  history  {}, since {}", founding.id, founding.at)?;
        writeln!(f, "  backup   {} of {}, {} MiB, {verified}", self.base.id, manifest.at, manifest.bytes >> 20)?;
        writeln!(f, "  log      {} MiB", log.div_ceil(1 << 20))?;
        if let Some(twice) = &self.twice {
            writeln!(f, "  CLOCKS   {twice}")?;
        }
        for words in self.shortfalls.iter().chain(&self.warnings) {
            writeln!(f, "  WARNING  {words}")?;
        }
        write!(f, "  takes    about {} s", estimate(manifest.bytes, log).as_secs())
    }
}
