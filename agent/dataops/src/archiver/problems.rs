//! Status messages for problems with the backup repository. No I/O.

use jiff::{SignedDuration, Timestamp};
use regent_archive::layout::split_history_id;
use regent_archive::{Damage, Failure, Overview, Unreplayable};
use regent_core::Reason;

pub(super) const KEY_CHANGED: &str = "the encryption key has changed, and no base backup has the new one yet: \
                                      give all members the same backup.key_file";

pub(super) fn gap() -> String {
    Reason::ArchiveGap.tag("the archived WAL or binlog has a gap: later writes cannot be restored until the next base backup")
}

/// Reports that another copy of the cluster writes to the repository, which forks the backup history. `own` is this cluster's
/// history ID. `open` lists the forks that no operator has abandoned, and normally includes `own`.
pub(super) fn fork(own: &str, open: &[String]) -> Option<String> {
    let others: Vec<&str> = open.iter().map(String::as_str).filter(|id| *id != own).collect();
    let message = match open.len() - others.len() {
        0 => format!(
            "this cluster writes to the abandoned fork {own}: turn its backups off, or if it is production, run \
             `regent repository resolve-fork --keep {own}`"
        ),
        _ if others.is_empty() => return None,
        _ => format!(
            "another copy of this cluster has written to the repository ({}), so retention is suspended: stop the backups of the \
             copy, then run `regent repository resolve-fork --keep ID`. This cluster's ID is {own}",
            others.join(", ")
        ),
    };
    Some(Reason::BackupForked.tag(message))
}

pub(super) fn unreplayable(record: &Unreplayable) -> String {
    Reason::ArchiveGap.tag(format!("{record}: later writes cannot be restored until the next base backup"))
}

pub(super) fn damage(open: &[Damage]) -> Option<String> {
    (!open.is_empty()).then(|| format!("{}: {}", Reason::BackupDamaged.tag("the repository is damaged"), Damage::list(open)))
}

pub(super) fn failure(Failure { task, member, error, .. }: &Failure) -> String {
    format!("the last {} failed: {error} (on {member})", task.name())
}

pub(super) fn overdue(task: &str, due: Option<Timestamp>, now: Timestamp) -> Option<String> {
    due.filter(|due| *due < now).map(|_| format!("the scheduled {task} is overdue: read the archiver's log on the replicas"))
}

/// Reports backups past the maximum age that belong to the cluster this one was restored from, which may still exist.
pub(super) fn past_deadline(history: &str, backups: &Overview, after_days: u32, now: Timestamp) -> Option<String> {
    let age = now.duration_since(backups.bases.first()?.manifest.at);
    (age > SignedDuration::from_hours(24 * (i64::from(after_days) + 1))).then(|| {
        format!(
            "backups of the cluster that this one was restored from are past the disposal deadline: if it is gone, run \
             `regent dispose --cluster-id {}`",
            split_history_id(history).0
        )
    })
}
