//! Reads the servers' rows and compares them with the record of acknowledged writes.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use regent_core::EngineKind;
use regent_core::settings::Durability;
use tokio::time::{Instant, sleep};

use super::session::{Session, TABLE};
use super::targets::{Target, Targets};
use crate::checker::{MemberCheck, RowCheckResult};
use crate::cluster::Cluster;
use crate::record::{Outcomes, WriteLog};
use crate::verdict::{Timeout, is_timeout, worst_result};

const IDS_PER_QUERY: u64 = 50_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Time to create the writers' table in a new cluster. Only guards against a hang.
pub const TABLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of checking one member's rows.
#[derive(Clone, Debug)]
pub struct MemberRows {
    pub member: u64,
    /// Its missing and unexpected rows.
    pub presence: RowCheckResult,
    /// Whether its row IDs differ from those of the first member checked.
    pub differs: bool,
}

impl MemberRows {
    /// Requires that the member holds exactly the expected rows.
    ///
    /// # Errors
    /// If there are lost, phantom or duplicate rows, or the rows differ from those of the first member.
    pub fn ensure_intact(&self) -> Result<()> {
        let RowCheckResult { lost, phantom, duplicate, .. } = self.presence;
        ensure!(lost + phantom + duplicate == 0 && !self.differs, "m{} holds wrong rows: {self:?}", self.member);
        Ok(())
    }
}

/// Creates the writers' table through the first router that works.
///
/// # Errors
/// If no router reaches a primary within `timeout`.
pub async fn prepare_table(targets: &Targets, timeout: Duration) -> Result<()> {
    let engine = if targets.engine == EngineKind::Postgres { "" } else { " ENGINE=InnoDB" };
    let sql = format!(
        "CREATE TABLE IF NOT EXISTS {TABLE} (id bigint NOT NULL PRIMARY KEY, writer int NOT NULL, server bigint NOT NULL){engine}"
    );
    execute_on_primary(targets, &sql, timeout).await.with_context(|| format!("create table {TABLE}"))
}

/// Removes the rows of an earlier run, which used the same IDs.
///
/// # Errors
/// As [`prepare_table`].
pub async fn clear_table(targets: &Targets, timeout: Duration) -> Result<()> {
    execute_on_primary(targets, &format!("TRUNCATE TABLE {TABLE}"), timeout).await.with_context(|| format!("empty table {TABLE}"))
}

/// Tries the statement through each router in turn, until it succeeds.
pub(super) async fn execute_on_primary(targets: &Targets, sql: &str, timeout: Duration) -> Result<()> {
    let deadline = Instant::now() + timeout;
    let mut last_error = anyhow::anyhow!("the cluster has no member with a database");
    for target in targets.members.iter().cycle() {
        let attempt = async {
            let mut session = Session::open(targets, target.router, Duration::from_secs(1)).await?;
            tokio::time::timeout(Duration::from_secs(5), session.execute(sql.to_owned())).await.context("no answer in 5 s")??;
            anyhow::Ok(())
        };
        match attempt.await {
            Ok(()) => return Ok(()),
            Err(error) => last_error = error,
        }
        if Instant::now() > deadline {
            break;
        }
        sleep(Duration::from_millis(50)).await;
    }
    bail!(Timeout(format!("no router led to a primary within {timeout:?}: {last_error:#}")))
}

/// Compares the row IDs in `(after, newest]` on each of `members` with the write log and with each other. Writers must be
/// stopped. Lagging members have `timeout` to catch up.
///
/// # Errors
/// If a member cannot be read.
pub async fn verify(
    targets: &Targets,
    write_log: &WriteLog,
    members: &[u64],
    after: u64,
    timeout: Duration,
) -> Result<Vec<MemberRows>> {
    let (outcomes, until) = (write_log.outcomes(), write_log.newest_id());
    let deadline = Instant::now() + timeout;
    loop {
        let expired = Instant::now() > deadline;
        match check_members(targets, members, &outcomes, after, until).await {
            Ok(verified) if expired || verified.iter().all(|one| one.presence.lost == 0 && !one.differs) => return Ok(verified),
            Err(error) if expired => return Err(error),
            _ => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// If `outcome` is a timeout, compares the primary's rows with the write log, so that a rerun cannot hide lost data. Writers may
/// still be running. If no primary can be read, the result stays a timeout.
///
/// # Errors
/// The error in `outcome`, or a failure if the primary lacks acknowledged rows.
pub async fn check_after_timeout<T>(outcome: Result<T>, cluster: &Cluster, write_log: &WriteLog) -> Result<T> {
    // An asynchronous cluster is allowed to lose writes.
    if !outcome.as_ref().is_err_and(is_timeout) || cluster.durability() == Durability::Async {
        return outcome;
    }
    let read = async {
        let view = cluster.wait_primary_after(regent_core::Epoch(0), QUERY_TIMEOUT).await?;
        let primary = view.primary.context("find the primary")?;
        verify(&Targets::of(cluster)?, write_log, &[primary.0], 0, QUERY_TIMEOUT).await
    };
    match read.await {
        // Check only for lost rows. A write in flight has no recorded outcome yet, so its row would look like one that must not
        // exist.
        Ok(verified) => {
            worst_result(outcome, verified.iter().filter(|one| one.presence.lost > 0).try_for_each(MemberRows::ensure_intact))
        }
        Err(error) => outcome.context(format!("no rows were compared ({error:#})")),
    }
}

/// How many of the acknowledged writes with ids in `(after, until]` are missing, on the member that lost the most.
///
/// # Errors
/// If a member cannot be read.
pub async fn lost_between(targets: &Targets, write_log: &WriteLog, members: &[u64], after: u64, until: u64) -> Result<u64> {
    let verified = check_members(targets, members, &write_log.outcomes(), after, until).await?;
    Ok(verified.iter().map(|one| one.presence.lost).max().unwrap_or_default())
}

async fn check_members(
    targets: &Targets,
    members: &[u64],
    outcomes: &Outcomes,
    after: u64,
    until: u64,
) -> Result<Vec<MemberRows>> {
    let mut verified: Vec<MemberRows> = Vec::new();
    for member in members {
        let target = targets.members.iter().find(|target| target.member == *member);
        let target = target.with_context(|| format!("m{member} has no database to verify"))?;
        let presence =
            check_member(targets, target, outcomes, after, until).await.with_context(|| format!("verify m{member}"))?;
        let differs = verified.first().is_some_and(|first| first.presence.fingerprint != presence.fingerprint);
        verified.push(MemberRows { member: *member, presence, differs });
    }
    Ok(verified)
}

async fn check_member(targets: &Targets, target: &Target, outcomes: &Outcomes, after: u64, until: u64) -> Result<RowCheckResult> {
    let mut session = Session::open(targets, target.database, Duration::from_secs(2)).await?;
    let mut check = MemberCheck::new(outcomes, after, until);
    let mut from = after;
    loop {
        let sql = format!("SELECT id FROM {TABLE} WHERE id > {from} ORDER BY id LIMIT {IDS_PER_QUERY}");
        let ids = session.query_numbers(&sql, QUERY_TIMEOUT).await?;
        for id in &ids {
            check.add_row(*id);
        }
        match ids.last() {
            Some(last) if ids.len() as u64 == IDS_PER_QUERY && *last <= until => from = *last,
            _ => return Ok(check.finish()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ensure_intact_rejects_lost_phantom_duplicate_and_differing_rows() {
        let passes = |presence, differs| MemberRows { member: 1, presence, differs }.ensure_intact().is_ok();
        assert!(passes(RowCheckResult::default(), false));
        assert!(!passes(RowCheckResult::default(), true));
        assert!(!passes(RowCheckResult { lost: 1, ..RowCheckResult::default() }, false));
        assert!(!passes(RowCheckResult { phantom: 1, ..RowCheckResult::default() }, false));
        assert!(!passes(RowCheckResult { duplicate: 1, ..RowCheckResult::default() }, false));
    }
}
