//! Backup metrics. Only the primary has them, because its archiver uploads the WAL or binlog.

use prometheus::{Error, GaugeVec, IntCounterVec, Registry};
use regent_core::backup::{BackupStatus, Requests, WithComparison};

use super::register::{counters, gauges, mirror_counter};

#[derive(Clone, Debug)]
pub struct BackupMetrics {
    reported_at: GaugeVec,
    restorable_until: GaugeVec,
    base_backup_at: GaugeVec,
    verified_at: GaugeVec,
    gaps: GaugeVec,
    stored_bytes: GaugeVec,
    backups_taken_ratio: GaugeVec,
    drill_at: GaugeVec,
    drill_failed: GaugeVec,
    drill_not_compared: GaugeVec,
    drill_duration: GaugeVec,
    problem: GaugeVec,
    damaged_objects: GaugeVec,
    upload_interval: GaugeVec,
    base_backup_due: GaugeVec,
    verification_due: GaugeVec,
    scrub_at: GaugeVec,
    dump_at: GaugeVec,
    requests: IntCounterVec,
}

impl BackupMetrics {
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let optional = |name: &str, help: &str| gauges(registry, name, help, &[]);
        Ok(Self {
            reported_at: optional("regent_backup_told_timestamp_seconds", "Time of the archiver's last status report.")?,
            restorable_until: optional(
                "regent_backup_restorable_timestamp_seconds",
                "Latest restorable point in time; 0: none.",
            )?,
            base_backup_at: optional("regent_backup_base_timestamp_seconds", "Time of the newest base backup; 0: never.")?,
            verified_at: optional(
                "regent_backup_verified_timestamp_seconds",
                "Time of the newest base backup that passed a start and write test after upload; 0: never.",
            )?,
            gaps: optional("regent_backup_gaps", "Gaps in the recovery window, within keep.days.")?,
            stored_bytes: optional("regent_backup_stored_bytes", "Size of all backups in the repository.")?,
            backups_taken_ratio: optional(
                "regent_backup_made_ratio",
                "Share of the base backups scheduled within keep.days that were taken.",
            )?,
            drill_at: optional("regent_backup_drill_timestamp_seconds", "When the last restore drill ended; 0: never.")?,
            drill_failed: optional("regent_backup_drill_failed", "1 if the last restore drill, or a later restore, failed.")?,
            drill_not_compared: optional("regent_backup_drill_not_compared", "1 if the last restore drill compared no rows.")?,
            drill_duration: optional("regent_backup_drill_duration_seconds", "How long the restore of the last drill took.")?,
            problem: optional("regent_backup_problem", "1 if the backup status reports a problem.")?,
            damaged_objects: optional(
                "regent_backup_damaged_objects",
                "Damaged objects, or runs of them, that are not acknowledged.",
            )?,
            upload_interval: optional("regent_backup_interval_seconds", "The configured time between WAL or binlog uploads.")?,
            base_backup_due: optional(
                "regent_backup_base_due_timestamp_seconds",
                "When the next scheduled base backup counts as missed.",
            )?,
            verification_due: optional(
                "regent_backup_verification_due_timestamp_seconds",
                "When the newest base backup must be verified by.",
            )?,
            scrub_at: optional("regent_backup_scrub_timestamp_seconds", "When the last scrub ended; 0: never.")?,
            dump_at: optional("regent_backup_dump_timestamp_seconds", "Time of the newest logical dump; 0: never.")?,
            requests: counters(registry, "regent_backup_requests_total", "Requests to the backup repository.", &["kind"])?,
        })
    }

    /// [`Self::observe`], and what only a [`WithComparison`] has.
    pub(crate) fn observe_with_comparison(&self, status: Option<&WithComparison<BackupStatus>>) {
        self.observe(status.map(|status| &status.inner));
        let status = status.filter(|status| status.archives);
        set(&self.drill_not_compared, status.map(|status| f64::from(!status.drill_not_compared.is_empty())));
    }

    /// Updates the metrics from the archiver's status. The gauges are exported only while this member's archiver uploads the WAL
    /// or binlog.
    pub fn observe(&self, status: Option<&BackupStatus>) {
        // Count repository requests on replicas too, because they take the base backups.
        if let Some(sent) = status.map(|status| status.requests).filter(|sent| *sent != Requests::default()) {
            for (kind, count) in [("put", sent.put), ("get", sent.get), ("list", sent.list), ("delete", sent.delete)] {
                mirror_counter(&self.requests.with_label_values(&[kind]), Some(count));
            }
        }
        let status = status.filter(|status| status.archives);
        let seconds = |ms: u64| ms as f64 / 1000.0;
        let newest = |status: &BackupStatus, verified: bool| {
            let base = status.bases.iter().rfind(|base| base.is_usable() && (base.verified || !verified));
            seconds(base.map_or(0, |base| base.at_ms))
        };
        set(&self.reported_at, status.map(|status| seconds(status.at_ms)));
        set(&self.restorable_until, status.map(|status| seconds(status.restorable_ms.unwrap_or(0))));
        set(&self.base_backup_at, status.map(|status| newest(status, false)));
        set(&self.verified_at, status.map(|status| newest(status, true)));
        set(&self.gaps, status.map(|status| f64::from(status.gaps)));
        set(&self.stored_bytes, status.map(|status| status.stored_bytes as f64));
        let ratio = |status: &BackupStatus| if status.planned == 0 { 1.0 } else { status.made as f64 / status.planned as f64 };
        set(&self.backups_taken_ratio, status.map(ratio));
        let dump = status.and_then(|status| status.dumps.iter().rfind(|dump| dump.is_usable()));
        set(&self.problem, status.map(|status| f64::from(!status.trouble.is_empty())));
        set(&self.damaged_objects, status.map(|status| status.damaged as f64));
        set(&self.upload_interval, status.map(|status| status.interval_s as f64));
        set(&self.base_backup_due, status.and_then(|status| status.base_due_ms.map(seconds)));
        set(&self.verification_due, status.and_then(|status| status.verification_due_ms.map(seconds)));
        set(&self.scrub_at, status.map(|status| seconds(status.scrub_ms.unwrap_or(0))));
        set(&self.dump_at, status.map(|_| seconds(dump.map_or(0, |dump| dump.at_ms))));
        let drill = status.map(|status| status.drill.clone().unwrap_or_default());
        set(&self.drill_at, drill.as_ref().map(|drill| seconds(drill.at_ms)));
        set(&self.drill_failed, drill.as_ref().map(|drill| f64::from(!drill.error.is_empty())));
        set(&self.drill_duration, drill.as_ref().map(|drill| seconds(drill.duration_ms)));
    }
}

fn set(gauge: &GaugeVec, value: Option<f64>) {
    match value {
        Some(value) => gauge.with_label_values::<&str>(&[]).set(value),
        None => gauge.reset(),
    }
}
