//! Watches the backup host from the primary, whose backup status is the one that users and notifications read.

use std::time::Duration;

use regent_archive::Agent;
use regent_core::Reason;
use regent_core::backup::BackupStatus;
use regent_core::message::ServerStatus;
use regent_core::view::{ClusterView, MemberView};
use regent_node::config::Backup;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;

/// Allows for a restart of the host's agent or archiver.
const GRACE: Duration = Duration::from_secs(30);

pub(super) struct HostMonitor {
    name: String,
    patience: Duration,
    /// Runs apart, so that a dead host does not delay WAL or binlog uploads.
    request: Option<JoinHandle<Option<BackupStatus>>>,
    report: BackupStatus,
    /// When the report last changed. Its own timestamp is from another clock.
    changed: Instant,
}

impl HostMonitor {
    pub(super) fn of(backup: &Backup) -> Option<Self> {
        Some(Self {
            name: backup.member.clone()?,
            patience: GRACE + Duration::from_secs(3 * backup.interval_s),
            request: None,
            report: BackupStatus::default(),
            changed: Instant::now(),
        })
    }

    /// Returns what is wrong with the host, or an empty string. Does not wait for it.
    pub(super) async fn check(&mut self, view: &ClusterView) -> String {
        let name = &self.name;
        let is_witness = |host: &&MemberView| host.server == ServerStatus::Witness || host.database_address.is_empty();
        let Some(host) = view.named(name).filter(is_witness) else {
            return format!("the backup host {name} is not a witness of this cluster: add it, or correct backup.member");
        };
        if let Some(finished) = self.request.take_if(|request| request.is_finished())
            && let Ok(Some(report)) = finished.await
            && report.at_ms != self.report.at_ms
        {
            (self.report, self.changed) = (report, Instant::now());
        }
        let address = host.api_address.clone();
        self.request.get_or_insert_with(|| spawn_local(async move { Agent::at(&address).ok()?.backups().await.ok() }));
        if self.changed.elapsed() > self.patience {
            format!("the backup host {name} does not report: start its agent and `regent archive`")
        } else if self.report.trouble.is_empty() {
            String::new()
        } else {
            // The archiver has no API token, so it learns only the reason code.
            let reason = Reason::of(&self.report.trouble).unwrap_or(Reason::BackupFailed);
            reason.tag(format!("there is a problem on the backup host {name}: `regentctl doctor` shows it"))
        }
    }
}
