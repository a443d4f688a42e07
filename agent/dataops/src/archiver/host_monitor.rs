//! Watches the member that takes the base backups, and reports its problems in the primary's backup status, the only status that
//! users and notifications read.

use std::time::Duration;

use regent_archive::Agent;
use regent_core::Reason;
use regent_core::backup::{BackupStatus, backup_member};
use regent_core::message::ServerStatus;
use regent_core::view::{ClusterView, MemberView};
use regent_node::config::Backup;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;

/// Delay before a problem is reported. It gives the watched member's agent or archiver time to restart.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

pub(super) struct HostMonitor {
    /// The name of the backup host, if there is one: the witness that `backup.member` selects to take the backups.
    host: Option<String>,
    /// The member that `report` is about.
    watched_member: String,
    timeout: Duration,
    /// The pending request for the watched member's backup status. It runs as a separate task, so that a dead host does not delay
    /// WAL or binlog uploads.
    request: Option<JoinHandle<Option<BackupStatus>>>,
    report: BackupStatus,
    /// When the report last changed, by the local clock, because its own timestamp is from another machine.
    changed_at: Instant,
    /// When the watched member last reported no problem.
    healthy_at: Instant,
}

impl HostMonitor {
    pub(super) fn from_config(backup: &Backup) -> Self {
        Self {
            host: backup.member.clone(),
            watched_member: String::new(),
            healthy_at: Instant::now(),
            timeout: GRACE_PERIOD + Duration::from_secs(3 * backup.interval_s),
            request: None,
            report: BackupStatus::default(),
            changed_at: Instant::now(),
        }
    }

    /// Returns the problem of the member that takes the backups, or an empty string. Does not wait for its reply.
    pub(super) async fn check(&mut self, view: &ClusterView) -> String {
        let Some(name) = &self.host.clone() else { return self.check_replica(view).await };
        let is_witness = |host: &&MemberView| host.server == ServerStatus::Witness || host.database_address.is_empty();
        let Some(host) = view.named(name).filter(is_witness) else {
            return format!("the backup host {name} is not a witness of this cluster: add it, or correct backup.member");
        };
        self.poll(host).await;
        if self.changed_at.elapsed() > self.timeout {
            format!("the backup host {name} does not report: start its agent and `regent archive`")
        } else if self.report.trouble.is_empty() {
            String::new()
        } else {
            self.problem(&format!("the backup host {name}"))
        }
    }

    /// Returns the problem of the replica that takes the backups, or an empty string. A replica records most failures in the
    /// repository. This check also finds those that it cannot record there, such as wrong repository credentials.
    async fn check_replica(&mut self, view: &ClusterView) -> String {
        let replica = backup_member(view).filter(|id| Some(*id) != view.primary);
        let Some(replica) = view.members.iter().find(|member| Some(member.id) == replica) else { return String::new() };
        self.poll(replica).await;
        if self.report.trouble.is_empty() {
            self.healthy_at = Instant::now();
        }
        if self.healthy_at.elapsed() > GRACE_PERIOD {
            self.problem(&format!("{}, which takes the backups", replica.name))
        } else {
            String::new()
        }
    }

    fn problem(&self, member: &str) -> String {
        // Refer the user to `regentctl doctor` for details. The archiver has no API token, so the other member's agent gives it
        // only the reason code.
        let reason = Reason::of(&self.report.trouble).unwrap_or(Reason::BackupFailed);
        reason.tag(format!("there is a problem on {member}: `regentctl doctor` shows it"))
    }

    async fn poll(&mut self, host: &MemberView) {
        if self.watched_member != host.name {
            (self.watched_member, self.request, self.report) = (host.name.clone(), None, BackupStatus::default());
        }
        if let Some(finished) = self.request.take_if(|request| request.is_finished())
            && let Ok(Some(report)) = finished.await
            && report.at_ms != self.report.at_ms
        {
            (self.report, self.changed_at) = (report, Instant::now());
        }
        let address = host.api_address.clone();
        self.request.get_or_insert_with(|| spawn_local(async move { Agent::at(&address).ok()?.backups().await.ok() }));
    }
}
