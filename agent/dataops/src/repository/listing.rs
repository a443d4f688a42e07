//! Formats base backups and dumps for listings. No I/O.

use regent_archive::Overview;
use regent_archive::catalogue::BaseBackup;
use regent_core::backup::BaseStatus;
use regent_node::clock::{from_unix_ms, unix_ms};

/// The base backups or dumps of one history. Damaged ones are shown as unverified.
pub(crate) fn backup_statuses(overview: &Overview, history_id: &str) -> Vec<BaseStatus> {
    let status = |base: &BaseBackup| BaseStatus {
        id: base.id.to_string(),
        at_ms: unix_ms(base.manifest.at),
        member: base.manifest.member.clone(),
        bytes: base.manifest.bytes,
        stored: base.manifest.stored,
        verified: base.verified.is_some() && !overview.unusable.contains_key(&base.id),
        encrypted: base.manifest.encrypted,
        founding: history_id.to_owned(),
        version: base.manifest.server_version.clone(),
        unusable: overview.unusable.get(&base.id).cloned().unwrap_or_default(),
    };
    overview.bases.iter().map(status).collect()
}

pub(crate) fn summary_line(base: &BaseStatus) -> String {
    let (at, mib) = (from_unix_ms(base.at_ms).unwrap_or_default(), base.bytes as f64 / f64::from(1 << 20));
    let state = if base.unusable.is_empty() { String::new() } else { format!(", UNUSABLE: {}", base.unusable) };
    format!("{} of {at:.3}, by {}, {mib:.1} MiB{state}", base.id, base.member)
}
