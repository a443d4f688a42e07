//! Selects the backup for a recovery target. It uses only the catalogue, before anything is downloaded.

use std::fmt;

use anyhow::{anyhow, bail};
use regent_archive::catalogue::{Base, Span, Twice};
use regent_archive::restore::estimate;
use regent_archive::{Answer, Founding, Place, Plan, Store, Whose, Wish, lives};
use regent_core::Reason;
use regent_core::backup::Drill;
use regent_node::config::Config;

use crate::backup::parameters;

/// Of other histories so many are named.
const NAMED: usize = 5;

/// What will be restored.
pub(super) struct RestorePlan {
    pub(super) place: Place,
    pub(super) plan: Plan,
    pub(super) base: Base,
    /// PostgreSQL: what is written upon it gets a timeline above this one.
    pub(super) above: u32,
    founding: Founding,
    twice: Option<Twice>,
    /// What people must know of it besides: bases that are damaged, log that is out of reach.
    warnings: Vec<String>,
}

// === impl RestorePlan ===

impl RestorePlan {
    /// Asks the store what it has under the cluster's name, and opens a little of it: hours later is too late for a wrong key.
    pub(super) async fn make(
        store: &Store,
        cluster: &str,
        whose: &Whose,
        (wish, only_verified): (&Wish, bool),
    ) -> anyhow::Result<Self> {
        let foundings = store.foundings(cluster).await?;
        if foundings.is_empty() {
            bail!(Reason::NoBaseBackup.tag(format!(
                "{} has no backups of a cluster '{cluster}': check the URL and the name (--from in a restore)",
                store.url()
            )));
        }
        let (mut meant, others): (Vec<Founding>, Vec<Founding>) =
            foundings.into_iter().partition(|founding| whose.may_be(&founding.id));
        if let (Whose::Founding(id), true) = (whose, meant.is_empty()) {
            bail!(Reason::NoBaseBackup.tag(format!(
                "{} has no backup history '{id}' of a cluster '{cluster}'{}",
                store.url(),
                named(&others)
            )));
        }
        // Mostly the cluster's own data of now answer, and nothing else is read.
        meant.sort_by_key(|founding| !whose.is_first(&founding.id));
        let (mut answers, mut warnings) = (Vec::new(), Vec::new());
        for founding in meant {
            let (answer, said) = ask(&Place::open(store, cluster, &founding.id), founding, wish, only_verified).await?;
            warnings.extend(said.into_iter().map(|words| (answer.founding.id.clone(), words)));
            let is_enough = whose.is_first(&answer.founding.id) && answer.found.is_ok();
            answers.push(answer);
            if is_enough {
                break;
            }
        }
        let besides = warnings.iter().fold(named(&others), |all, (_, words)| format!("{all}; {words}"));
        // It would have answered, but for damage: another history is not taken in its place.
        if let Some(Err(refusal)) = answers
            .iter()
            .filter(|answer| warnings.iter().any(|(id, _)| *id == answer.founding.id))
            .map(|answer| &answer.found)
            .find(|found| found.is_err())
        {
            bail!("{refusal}{besides}");
        }
        let chosen = lives::choose(answers, whose, wish).map_err(|refusal| anyhow!("{refusal}{besides}"))?;
        let Answer { founding, found, twice, .. } = chosen;
        let (plan, base) = found.map_err(|refusal| anyhow!("{refusal}{besides}"))?;
        let warnings = warnings.into_iter().filter(|(id, _)| *id == founding.id).map(|(_, words)| words).collect();
        let place = Place::open(store, cluster, &founding.id);
        place.see_key(&plan).await?;
        Ok(Self { place, plan, base, above: 0, founding, twice, warnings })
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
        // A full disk says nothing about the backup.
        match self.place.last_drill().await?.filter(applies).filter(|last| !Reason::NotEnoughSpace.is_in(&last.error)) {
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

/// What one history has for a wish, with a base that has all its parts; and warnings.
async fn ask(place: &Place, founding: Founding, wish: &Wish, only_verified: bool) -> anyhow::Result<(Answer, Vec<String>)> {
    let (mut catalogue, mut warnings) = (place.outline().await?, Vec::new());
    loop {
        let answer = catalogue.answer(founding.clone(), wish).await?;
        let Ok((_, base)) = &answer.found else { return Ok((answer, warnings)) };
        if only_verified && base.verified.is_none() {
            warnings.push(format!("the backup {} is not verified, and is skipped", base.id));
            catalogue.leave_out(&base.id);
            continue;
        }
        let missing = place.missing_parts(base).await?;
        if missing == 0 {
            let lost = catalogue.out_of_reach().filter(|_| *wish == Wish::Latest);
            warnings.extend(lost.map(|Span { from, to }| {
                format!(
                    "recovery ends at {from}: the archive from then to {to} follows a gap, and there is no base backup after \
                     the gap"
                )
            }));
            return Ok((answer, warnings));
        }
        warnings.push(format!("the backup {} lacks {missing} of its parts, and is skipped", base.id));
        catalogue.leave_out(&base.id);
    }
}

/// Histories that are not meant, the newest first, for whoever means one of them.
fn named(others: &[Founding]) -> String {
    if others.is_empty() {
        return String::new();
    }
    let names = others.iter().rev().take(NAMED).map(|founding| format!("{} (since {})", founding.id, founding.at));
    format!("; other backup histories have this name, select one with --founding: {}", names.collect::<Vec<_>>().join(", "))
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
        for words in &self.warnings {
            writeln!(f, "  WARNING  {words}")?;
        }
        write!(f, "  takes    about {} s", estimate(manifest.bytes, log).as_secs())
    }
}
