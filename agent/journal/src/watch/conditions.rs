//! The alert conditions. The Raft leader reports those of the cluster, and each member reports its own.

use regent_core::Reason;
use regent_core::health::{Answer, Health};
use regent_core::member_names::MemberNames;
use regent_core::message::Role;
use regent_core::state::{Outcome, SyncMode};

use super::Status;
use crate::alerts::{Condition, Finding};
use crate::export::{duration, time};

/// Warnings of a member that is fine at most moments, but keeps failing.
const REPEATED: [Reason; 4] = [Reason::ServerCrashing, Reason::StartFailing, Reason::ApplierFailing, Reason::RecloneRepeated];
const FREE_PERCENT_MIN: u64 = 10;
const CERTIFICATE_NOTICE_MS: u64 = 30 * 86_400_000;
/// How late the archiver's report may be. One upload cycle can take minutes on a slow repository.
const ARCHIVER_GRACE_MS: u64 = 300_000;

pub(super) fn evaluate(status: Status<'_>, was_synchronous: bool) -> [(Condition, Finding); 7] {
    let Status { cluster, member, .. } = status;
    let on_leader = |problem: Option<String>| match problem {
        _ if cluster.leader.is_none() => Finding::Unknown,
        Some(_) if cluster.leader != Some(member.id) => Finding::Unknown,
        problem => finding(problem),
    };
    let has_served = status.history.iter().any(|entry| entry.outcome == Outcome::Served);
    let is_down = !status.writable && cluster.sync.mode != SyncMode::Outside && has_served;
    [
        (Condition::NoQuorum, check_quorum(status)),
        (Condition::NotWritable, on_leader(is_down.then(|| "`regentctl list` shows what each member waits for".to_owned()))),
        (Condition::ReplicationDegraded, check_replication(status, was_synchronous)),
        (Condition::ReplicaUnhealthy, on_leader(unhealthy_replicas(status))),
        (Condition::BackupFailing, check_backups(status)),
        (Condition::VolumeFull, check_volume(status)),
        (Condition::CertificateExpiring, check_certificate(status)),
    ]
}

/// Suppresses new availability alerts during planned downtime.
pub(super) fn mute_availability_alerts(condition: Condition, finding: Finding) -> Finding {
    match condition {
        Condition::NoQuorum | Condition::NotWritable | Condition::ReplicationDegraded | Condition::ReplicaUnhealthy => {
            Finding::Unknown
        }
        _ => finding,
    }
}

fn finding(problem: Option<String>) -> Finding {
    problem.map_or(Finding::Absent, Finding::Present)
}

fn check_quorum(status: Status<'_>) -> Finding {
    match (status.cut_off, status.cluster.leader.and(status.member.age_ms)) {
        (true, _) => {
            Finding::Present(format!("{} reaches no majority. Check the other agents and the network", status.member.name))
        }
        (false, Some(_)) => Finding::Absent,
        (false, None) => Finding::Unknown,
    }
}

fn check_replication(status: Status<'_>, was_synchronous: bool) -> Finding {
    match status.cluster.sync.mode {
        SyncMode::Degraded if was_synchronous && status.cluster.primary == Some(status.member.id) => {
            Finding::Present("commits wait for no replica, so new writes have one copy".to_owned())
        }
        SyncMode::Degraded => Finding::Unknown,
        _ => Finding::Absent,
    }
}

fn unhealthy_replicas(status: Status<'_>) -> Option<String> {
    let replicas =
        status.cluster.members.iter().filter(|member| Some(member.id) != status.cluster.primary && member.standing.is_empty());
    let problems = replicas.filter_map(|member| match member.why_not.as_str() {
        "" if member.age_ms.is_none() => Some(format!("{}: no report", member.name)),
        "" => match Health::of(member, status.cluster).has_all_data {
            Answer::No(reason) if member.role != Role::Witness => {
                Some(reason.tag(format!("{}: it is not a current copy", member.name)))
            }
            _ => None,
        },
        reason => Some(format!("{}: {}", member.name, MemberNames::from(status.cluster).apply(reason))),
    });
    let repeated =
        status.cluster.members.iter().filter_map(|member| Some(format!("{}: {}", member.name, member.warning_of(&REPEATED)?)));
    Some(problems.chain(repeated).collect::<Vec<_>>().join("; ")).filter(|problems| !problems.is_empty())
}

fn check_backups(status: Status<'_>) -> Finding {
    let Some(backups) = status.backups else { return Finding::Absent };
    match status.now_ms.saturating_sub(backups.at_ms) {
        age_ms if age_ms > status.archive_interval_ms + ARCHIVER_GRACE_MS => {
            Finding::Present(format!("`regent archive` has not reported for {}", duration(age_ms)))
        }
        _ => finding(Some(backups.trouble.clone()).filter(|error| !error.is_empty())),
    }
}

fn check_volume(status: Status<'_>) -> Finding {
    let Some(volume) = status.member.volume else { return Finding::Unknown };
    let is_full = volume.free_bytes < volume.size_bytes / 100 * FREE_PERCENT_MIN;
    finding(is_full.then(|| format!("{} of {} MiB are free", volume.free_bytes >> 20, volume.size_bytes >> 20)))
}

fn check_certificate(status: Status<'_>) -> Finding {
    let Some(certificate) = &status.member.certificate else { return Finding::Unknown };
    let expiry_ms = certificate.ends.saturating_mul(1000);
    let is_soon = expiry_ms.saturating_sub(status.now_ms) < CERTIFICATE_NOTICE_MS;
    finding(is_soon.then(|| format!("it is valid until {}. Run `regentctl certs rotate`", time(expiry_ms))))
}
