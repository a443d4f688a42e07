//! Selects the backup for a recovery target. It uses only the catalogue, before anything is downloaded.

mod search;

use std::fmt;

use anyhow::{anyhow, bail};
use regent_archive::catalogue::{AmbiguousTime, BaseBackup};
use regent_archive::restore::estimate;
use regent_archive::{
    BackupHistory, HistoryPlan, HistoryRecord, HistorySelector, Plan, RecoveryTarget, Repository, Unreplayable, transaction_name,
};
use regent_core::Reason;
use regent_core::backup::Drill;
use regent_node::config::Config;
pub(super) use search::{SearchRequest, Unrestorable};

use crate::backup::parameters;

pub(super) const COARSE_WARNING: &str =
    "no commit times were recorded around the target. MariaDB's own timestamps decide, in whole seconds.";

pub(super) struct RestorePlan {
    pub(super) history: BackupHistory,
    pub(super) recovery_plan: Plan,
    pub(super) base: BaseBackup,
    /// PostgreSQL: the restored data gets a timeline above this one.
    pub(super) max_reserved_timeline: u32,
    pub(super) record: HistoryRecord,
    time_ambiguity: Option<AmbiguousTime>,
    /// Warnings about what the plan cannot use: skipped base backups, and WAL or binlog after a gap in the archive.
    pub(super) shortfalls: Vec<String>,
    warnings: Vec<String>,
    /// Names the choices if an earlier, unrelated cluster of this name has backups too.
    choice: Option<String>,
    /// The transactions on the way to the target that an earlier replay has failed on.
    pub(super) unreplayable: Vec<Unreplayable>,
    /// The transactions that the operator allows to be left out.
    pub(super) skippable: Vec<String>,
}

impl RestorePlan {
    /// Searches the repository and tests the encryption key, so that a wrong key fails now rather than hours later.
    pub(super) async fn create(
        store: &Repository,
        cluster: &str,
        selector: &HistorySelector,
        request: &SearchRequest,
    ) -> anyhow::Result<Self> {
        let search::SearchResult { candidate, backups: history, shortfalls, other_damage, unreplayable, rivals } =
            Box::pin(search::search(store, cluster, selector, request)).await?;
        let HistoryPlan { founding: record, found, twice: time_ambiguity, .. } = candidate;
        let (recovery_plan, base) = found?;
        if !store.can_restore() {
            history.check_key(&recovery_plan).await?;
        }
        // An unreadable history that is not needed must not stop the restore.
        let undone = search::undone_at(store, &record, &request.target).await.unwrap_or_default();
        let earlier = rivals.iter().map(search::describe_history).reduce(|list, next| format!("{list}, {next}"));
        let choice = earlier.map(|earlier| {
            format!(
                "the newest cluster of this name, {}, was not restored from the earlier {earlier}",
                search::describe_history(&record)
            )
        });
        Ok(Self {
            choice,
            history,
            recovery_plan,
            base,
            max_reserved_timeline: 0,
            record,
            time_ambiguity,
            shortfalls,
            warnings: other_damage.into_iter().chain(undone).collect(),
            unreplayable,
            skippable: Vec::new(),
        })
    }

    pub(super) fn allow_skips(&mut self, transactions: &[String]) -> anyhow::Result<()> {
        let names = transactions.iter().map(|text| transaction_name(text, &self.recovery_plan.position));
        self.skippable = names.collect::<Result<_, _>>().map_err(|error| anyhow!("--skip-transaction: {error}"))?;
        Ok(())
    }

    /// The newest cluster may be an empty one that was started by mistake, after the loss of the earlier one.
    pub(super) fn check_unambiguous(&self, how: &str) -> anyhow::Result<()> {
        let Some(choice) = &self.choice else { return Ok(()) };
        bail!(Reason::TargetAmbiguous.tag(format!("{choice}: select one {how}")))
    }

    /// Refuses a restore that may meet an unreplayable transaction, unless the operator allows it to be left out.
    pub(super) fn check_replayable(&self) -> anyhow::Result<()> {
        match self.unreplayable.iter().find(|record| !self.skippable.contains(&record.transaction)) {
            Some(record) => bail!(super::unreplayable::refusal(record, self.base.manifest.engine)),
            None => Ok(()),
        }
    }

    /// Refuses a backup whose parameters keep this member's server from opening it, and adds warnings for other differences.
    pub(super) fn check_settings(&mut self, config: &Config) -> anyhow::Result<()> {
        if let Some(needed) = &self.base.manifest.settings {
            self.warnings.extend(parameters::compare(needed, &parameters::settings_to_record(config))?);
        }
        Ok(())
    }

    /// For a dry run: adds the warning that the replay would print.
    pub(super) async fn warn_if_coarse(&mut self) {
        match self.history.is_coarse(&self.recovery_plan).await {
            Ok(is_coarse) => self.warnings.extend(is_coarse.then(|| COARSE_WARNING.to_owned())),
            Err(error) => self.warnings.push(format!("cannot check whether the target is exact only to the second: {error}")),
        }
    }

    /// For a dry run: fails if the last restore of this base backup failed. Ignores a restore that had more WAL or binlog to
    /// replay than this plan, because its failure may lie beyond this plan's target.
    pub(super) async fn check_last_failure(&self) -> anyhow::Result<()> {
        let applies =
            |last: &Drill| !last.error.is_empty() && last.base == self.base.id.to_string() && last.log_bytes <= self.log_bytes();
        // Ignore a failure caused by a full disk, because it says nothing about the backup. Also ignore one caused by damaged
        // objects or by a transaction, because planning has just checked for those again.
        let checked = [Reason::NotEnoughSpace, Reason::BackupDamaged, Reason::ArchiveGap];
        let is_outdated = |last: &Drill| regent_core::Reasons::parse(&last.error).has_any(&checked);
        match self.history.last_drill().await?.filter(applies).filter(|last| !is_outdated(last)) {
            Some(Drill { member, error, .. }) => {
                bail!("the last restore of this backup failed on {member}: {error}; `regent restore --drill` tries it again")
            }
            None => Ok(()),
        }
    }

    /// When the last piece ends, or else the base backup.
    pub(super) fn archived_until(&self) -> jiff::Timestamp {
        let base = self.base.manifest.at;
        self.recovery_plan.pieces.last().map_or(base, |piece| piece.complete.max(base))
    }

    /// The size of the WAL or binlog to replay.
    pub(super) fn log_bytes(&self) -> u64 {
        self.recovery_plan.log_bytes()
    }
}

impl fmt::Display for RestorePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (manifest, record, log) = (&self.base.manifest, &self.record, self.log_bytes());
        let target = match &self.recovery_plan.wish {
            RecoveryTarget::Latest => format!("everything that was archived, up to {}", self.archived_until()),
            RecoveryTarget::At(at) => format!("what was committed up to {at}"),
            RecoveryTarget::Before(transaction) => format!("everything before {transaction}"),
        };
        let verified = if self.base.verified.is_some() { "verified" } else { "never verified" };
        writeln!(f, "To be restored: {target}")?;
        writeln!(f, "  cluster  {} ({} {})", record.cluster, manifest.engine, manifest.server_version)?;
        writeln!(f, "  history  {}, since {}", record.id, record.at)?;
        writeln!(f, "  backup   {} of {}, {} MiB, {verified}", self.base.id, manifest.at, manifest.bytes >> 20)?;
        writeln!(f, "  log      {} MiB", log.div_ceil(1 << 20))?;
        if let Some(ambiguity) = &self.time_ambiguity {
            writeln!(f, "  CLOCKS   {ambiguity}")?;
        }
        for warning in self.shortfalls.iter().chain(&self.warnings).chain(&self.choice) {
            writeln!(f, "  WARNING  {warning}")?;
        }
        for record in &self.unreplayable {
            writeln!(f, "  WARNING  {record}")?;
        }
        write!(f, "  takes    about {} s", estimate(manifest.bytes, log).as_secs())
    }
}
