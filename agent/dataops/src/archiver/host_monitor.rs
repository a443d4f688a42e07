//! Watches the member that takes the base backups. Users and notifications read only the primary's backup status.

use std::time::Duration;

use regent_archive::Agent;
use regent_core::Reason;
use regent_core::backup::{BackupStatus, backup_member};
use regent_core::message::ServerStatus;
use regent_core::view::{ClusterView, MemberView};
use regent_node::config::Backup;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;

/// Allows for a restart of the host's agent or archiver.
const GRACE: Duration = Duration::from_secs(30);

pub(super) struct HostMonitor {
    /// The backup host, if there is one.
    host: Option<String>,
    /// The member that `report` is about.
    watched: String,
    timeout: Duration,
    /// A separate task, so that a dead host does not delay WAL or binlog uploads.
    request: Option<JoinHandle<Option<BackupStatus>>>,
    report: BackupStatus,
    /// When the report last changed. Its own timestamp is from another clock.
    changed: Instant,
    /// When it last reported no problem.
    healthy_at: Instant,
}

impl HostMonitor {
    pub(super) fn of(backup: &Backup) -> Self {
        Self {
            host: backup.member.clone(),
            watched: String::new(),
            healthy_at: Instant::now(),
            timeout: GRACE + Duration::from_secs(3 * backup.interval_s),
            request: None,
            report: BackupStatus::default(),
            changed: Instant::now(),
        }
    }

    /// Returns what is wrong with that member, or an empty string. Does not wait for it.
    pub(super) async fn check(&mut self, view: &ClusterView) -> String {
        let Some(name) = &self.host.clone() else { return self.check_replica(view).await };
        let is_witness = |host: &&MemberView| host.server == ServerStatus::Witness || host.database_address.is_empty();
        let Some(host) = view.named(name).filter(is_witness) else {
            return format!("the backup host {name} is not a witness of this cluster: add it, or correct backup.member");
        };
        self.poll(host).await;
        if self.changed.elapsed() > self.timeout {
            format!("the backup host {name} does not report: start its agent and `regent archive`")
        } else if self.report.trouble.is_empty() {
            String::new()
        } else {
            self.problem(&format!("the backup host {name}"))
        }
    }

    /// A replica records most failures in the repository. This covers those that it cannot, such as wrong credentials.
    async fn check_replica(&mut self, view: &ClusterView) -> String {
        let replica = backup_member(view).filter(|id| Some(*id) != view.primary);
        let Some(replica) = view.members.iter().find(|member| Some(member.id) == replica) else { return String::new() };
        self.poll(replica).await;
        if self.report.trouble.is_empty() {
            self.healthy_at = Instant::now();
        }
        if self.healthy_at.elapsed() > GRACE {
            self.problem(&format!("{}, which takes the backups", replica.name))
        } else {
            String::new()
        }
    }

    fn problem(&self, member: &str) -> String {
        // The archiver has no API token, so it learns only the reason code.
        let reason = Reason::of(&self.report.trouble).unwrap_or(Reason::BackupFailed);
        reason.tag(format!("there is a problem on {member}: `regentctl doctor` shows it"))
    }

    async fn poll(&mut self, host: &MemberView) {
        if self.watched != host.name {
            (self.watched, self.request, self.report) = (host.name.clone(), None, BackupStatus::default());
        }
        if let Some(finished) = self.request.take_if(|request| request.is_finished())
            && let Ok(Some(report)) = finished.await
            && report.at_ms != self.report.at_ms
        {
            (self.report, self.changed) = (report, Instant::now());
        }
        let address = host.api_address.clone();
        self.request.get_or_insert_with(|| spawn_local(async move { Agent::at(&address).ok()?.backups().await.ok() }));
    }
}
