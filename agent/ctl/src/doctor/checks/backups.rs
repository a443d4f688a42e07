//! Checks backups using the archivers' status reports. Only the primary's report also covers the repository.

use regent_core::backup::BackupStatus;
use regent_core::view::{ClusterView, MemberView};

use super::{Verdicts, format_duration, is_standby, is_witness, remedy_for};
use crate::backup::not_compared;
use crate::doctor::facts::{Facts, Missing};
use crate::doctor::report::{Verdict, failed, ok, skipped, unknown, warning};

/// The threshold of the alert `RegentBackupBehind`.
const ARCHIVE_LAG_MAX_MS: u64 = 300_000;
/// How late an archiver's report may be. One is due every `backup.interval_s`.
const REPORT_OVERDUE_MS: u64 = 60_000;
/// An archiver counts as stopped if its report is overdue by this much. The value includes the longest `backup.interval_s`, an
/// hour, because earlier releases do not report that setting.
const ARCHIVER_STOPPED_MS: u64 = 3_600_000 + ARCHIVE_LAG_MAX_MS;
const REMEDY_START_ARCHIVER: &str =
    "Run `regentctl config set backup.store=URL`, and check that `regent-archive` runs: see docs/backup/backups.md.";
const REMEDY_READ_LOG: &str = "Read the archiver's log (`journalctl -u regent-archive`, or `kubectl logs -c regent-archive`).";
const REMEDY_ARCHIVE_GAP: &str =
    "No restore crosses a gap. Run `regentctl backup now` unless `regentctl backup list` shows a base backup after it.";
const REMEDY_BACK_UP: &str = "Run `regentctl backup now`, and read the archiver's log for the cause.";

pub(super) fn check_repository(facts: &Facts, view: &ClusterView) -> Verdicts {
    let Some(primary) = facts.members().find(|member| Some(member.id) == view.primary) else {
        return Ok(vec![match is_standby(view) {
            true => skipped("this is a standby cluster: check the backups of its source"),
            false => unknown("not checked: only the primary reports on the repository", "Run doctor again when there is one."),
        }]);
    };
    let status = match facts.get(primary, |agent| &agent.backups) {
        Err(Missing::NotReported) if is_configured(facts) => {
            return Ok(vec![failed("the primary runs no archiver", REMEDY_START_ARCHIVER)]);
        }
        Err(Missing::NotReported) => return Ok(vec![warning("Regent takes no backups of this cluster", REMEDY_START_ARCHIVER)]),
        status => status?,
    };
    let now_ms = facts.now_ms_of(primary);
    let mut verdicts = vec![archiver_problem(status, now_ms).unwrap_or_else(|| check_recovery_window(status, now_ms))];
    if !status.drill_not_compared.is_empty() {
        verdicts.push(warning(not_compared(status), "Resolve that, and run `regent restore --drill` on a member's host."));
    }
    Ok(verdicts)
}

/// Checks a replica's archiver, which takes the base backups and must archive WAL or binlog after a failover.
pub(super) fn check_replica_archiver(facts: &Facts, member: &MemberView) -> Verdicts {
    if !is_configured(facts) || facts.cluster.as_ref().is_some_and(|view| view.primary == Some(member.id)) {
        return Ok(Vec::new());
    }
    Ok(match facts.get(member, |agent| &agent.backups) {
        Err(Missing::NotReported) if is_witness(member) => Vec::new(),
        Err(Missing::NotReported) => {
            vec![warning("it runs no archiver, so backups stop if it is promoted", REMEDY_START_ARCHIVER)]
        }
        status => archiver_problem(status?, facts.now_ms_of(member)).into_iter().collect(),
    })
}

fn is_configured(facts: &Facts) -> bool {
    facts.members().any(|member| facts.get(member, |agent| &agent.backups).is_ok())
}

fn archiver_problem(status: &BackupStatus, now_ms: u64) -> Option<Verdict> {
    let report_age_ms = now_ms.saturating_sub(status.at_ms);
    let message = format!("no report from the archiver for {}", format_duration(report_age_ms));
    match report_age_ms.saturating_sub(status.interval_s.saturating_mul(1000)) {
        ARCHIVER_STOPPED_MS.. => Some(failed(message, REMEDY_START_ARCHIVER)),
        _ if !status.trouble.is_empty() => Some(failed(&status.trouble, remedy_for(&status.trouble, REMEDY_READ_LOG))),
        REPORT_OVERDUE_MS.. => {
            Some(unknown(message, "Start `regent-archive`, unless a long `backup.interval_s` explains the silence."))
        }
        _ => None,
    }
}

fn check_recovery_window(status: &BackupStatus, now_ms: u64) -> Verdict {
    if !status.archives {
        return unknown("not checked: the archiver has not read the repository yet", REMEDY_READ_LOG);
    }
    let Some((base, restorable_ms)) = status.newest().zip(status.restorable_ms) else {
        return failed(crate::backup::without_latest(status), "Wait for the first base backup, or run `regentctl backup now`.");
    };
    let (behind_ms, base_age) = (now_ms.saturating_sub(restorable_ms), format_duration(now_ms.saturating_sub(base.at_ms)));
    let message = format!("restorable up to {} ago, newest base backup {base_age} ago", format_duration(behind_ms));
    if behind_ms.saturating_sub(status.interval_s.saturating_mul(1000)) > ARCHIVE_LAG_MAX_MS {
        warning(message, "Lower `backup.interval_s`, or read the archiver's log if uploads are slow.")
    } else if status.gaps > 0 {
        warning(format!("gaps in the recovery window: {}", status.gaps), REMEDY_ARCHIVE_GAP)
    } else if status.made < status.planned {
        warning(format!("only {} of {} scheduled base backups were taken", status.made, status.planned), REMEDY_BACK_UP)
    } else if !status.bases.iter().any(|base| base.verified && base.founding.is_empty()) {
        warning("no base backup is verified yet", "Wait for the verification, or read the archiver's log.")
    } else {
        ok(message)
    }
}
