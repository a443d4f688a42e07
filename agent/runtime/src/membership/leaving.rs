//! Removes a member before its pod terminates permanently, so that scaling down a StatefulSet never loses quorum. If the pod of a
//! removed member is recreated, it joins as a new member.
//!
//! ```text
//!   pod terminates ──► StatefulSet scaled down? ──► Retire ──► out of Raft ──┐
//!   removed while down ──► learns of it on return ───────────────────────────┴──► write a marker, exit
//!   next start with the marker ──► empty Raft directory, old member record ──► join
//! ```

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, anyhow};
use regent_consensus::Tls;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::state::Phase;
use regent_node::config::Config;
use regent_node::pod::ScaleDownCheck;
use regent_node::state::record::RecordFile;
use regent_sys::fs;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use super::joining::{JoinClient, Membership, peer_addresses};
use super::members;
use crate::shared::Shared;

/// A marker next to the Raft directory that holds the removed member ID.
const REMOVED_MARKER: &str = "removed";
/// The timeout for asking Kubernetes whether a scale-down removes this pod. If it expires, the pod is assumed to return.
const KUBE_TIMEOUT: Duration = Duration::from_secs(5);
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Time for each node's kube-proxy to apply the route to a new primary. kube-proxy may first batch changes for a second or more.
/// To cover that, [`Departure::wait_for_rerouting`] also waits for half of `hand_over_delay_ms`.
const KUBE_PROXY_SYNC_TIME: Duration = Duration::from_millis(400);
/// How long to wait for a new primary after the local server has stopped.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(3);
/// The longest that leaving the cluster may delay the exit of an agent that has otherwise shut down.
const MAX_EXIT_DELAY: Duration = Duration::from_secs(60);

/// What a member does when its pod terminates.
pub(crate) struct Departure {
    shared: Arc<Shared>,
    config: Arc<Config>,
    scale_down_check: ScaleDownCheck,
    tls: Tls,
    directory_id: u64,
    is_terminating: AtomicBool,
    /// When the agent was first ready to exit. [`MAX_EXIT_DELAY`] counts from then and not from the start of the shutdown,
    /// because the switchover alone may take longer than that delay.
    waiting_since: OnceLock<Instant>,
    done: OnceCell<()>,
}

impl Departure {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        config: &Arc<Config>,
        membership: &Membership,
        scale_down_check: ScaleDownCheck,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(shared),
            config: Arc::clone(config),
            scale_down_check,
            tls: membership.tls.clone(),
            directory_id: membership.directory_id,
            is_terminating: AtomicBool::new(false),
            waiting_since: OnceLock::new(),
            done: OnceCell::new(),
        })
    }

    /// Called when the pod terminates. If it will not return, the member leaves the cluster in parallel with the shutdown.
    pub(crate) fn begin(self: &Arc<Self>) {
        self.is_terminating.store(true, Ordering::Relaxed);
        let departure = Arc::clone(self);
        crate::task::spawn(async move {
            let done = departure.done.get_or_init(|| async {
                tokio::join!(departure.leave_if_scaled_down(), departure.wait_for_rerouting());
            });
            done.await;
        });
    }

    /// Whether the agent may exit: the departure has not started, has completed or has timed out. The first call starts the
    /// timeout.
    pub(crate) fn may_exit(&self) -> bool {
        let started = self.is_terminating.load(Ordering::Relaxed);
        !started || self.done.initialized() || self.waiting_since.get_or_init(Instant::now).elapsed() > MAX_EXIT_DELAY
    }

    /// Waits until the agent may exit.
    pub(crate) async fn finish(&self) {
        while !self.may_exit() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Keeps a former primary's pod network up until clients are routed to the new primary. Otherwise their connection attempts
    /// are dropped, and retried only after a second. Tearing down the network also takes CPU from the promotion.
    async fn wait_for_rerouting(&self) {
        let (me, mut state) = (self.shared.me, self.shared.consensus().state());
        let before = Arc::clone(&state.borrow_and_update().state);
        let was_primary = before.primary.as_ref().is_some_and(|primary| primary.member == me);
        if !was_primary || before.databases().count() < 2 {
            return;
        }
        let mut last_up = Instant::now();
        loop {
            let state = Arc::clone(&state.borrow_and_update().state);
            if state.primary.as_ref().is_some_and(|primary| primary.member != me && primary.phase == Phase::Serving) {
                return sleep(KUBE_PROXY_SYNC_TIME + Duration::from_millis(self.config.hand_over_delay_ms) / 2).await;
            }
            if self.shared.server_up.load(Ordering::Relaxed) {
                last_up = Instant::now();
            } else if last_up.elapsed() > SUCCESSOR_WAIT {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Leaves the cluster if a scale-down removes this pod. Retries until the member is removed, or the pod's grace period ends.
    async fn leave_if_scaled_down(&self) {
        if !timeout(KUBE_TIMEOUT, self.scale_down_check.is_scaled_away()).await.unwrap_or(false) {
            return;
        }
        tracing::info!("The StatefulSet was scaled down and this pod will not be recreated; leaving the cluster");
        let client =
            JoinClient { config: &self.config, tls: self.tls.clone(), id: Some(self.shared.me), directory_id: self.directory_id };
        let mut logged = String::new();
        loop {
            let blocker = self.request_removal().await.err().unwrap_or_default();
            if client.query_peers(&peer_addresses(&self.shared)).await.removed {
                tracing::info!("This member has left the cluster");
                mark_removed(&self.config.directory, self.shared.me);
                return;
            }
            if blocker != logged {
                tracing::info!(blocker, "Leaving the cluster");
                logged = blocker;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Asks the leader to remove this member. The removal is forced, because the user accepted a lower fault tolerance by scaling
    /// down.
    async fn request_removal(&self) -> Result<(), String> {
        let consensus = self.shared.consensus();
        let leader = consensus.leadership().borrow().leader.ok_or("there is no leader")?;
        let me = self.shared.me;
        let reply = if leader == me {
            members::mark_for_removal(&self.shared, me, true, false).await
        } else {
            let request = PeerRequest::Retire { member: me, force: true, dry_run: false };
            consensus.call(leader, request, RPC_TIMEOUT).await.map_err(|error| error.to_string())?
        };
        match reply {
            PeerReply::Obstacle(None) => Ok(()),
            PeerReply::Obstacle(Some(reason)) => Err(reason),
            other => Err(format!("{leader} answered {other:?}")),
        }
    }
}

/// Records that `id` was removed. If that fails, the next start learns it from the peers again.
pub(crate) fn mark_removed(directory: &Path, id: MemberId) {
    if let Err(error) = fs::write(directory.join(REMOVED_MARKER), id.0.to_string()) {
        tracing::warn!(%error, "Cannot record that this member was removed");
    }
}

fn removed_id(directory: &Path) -> anyhow::Result<Option<MemberId>> {
    let path = directory.join(REMOVED_MARKER);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.trim().parse().ok().map(MemberId)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Empties the Raft directory if its member `id` was removed, so that it never votes under that ID again.
pub(crate) fn reset_if_removed(directory: &Path, raft: &Path, id: Option<MemberId>) -> anyhow::Result<bool> {
    if id.is_none() || removed_id(directory)? != id {
        return Ok(false);
    }
    tracing::info!(was = ?id, "This member was removed from the cluster: it joins as a new one");
    fs::remove_dir_all(raft).with_context(|| format!("cannot empty {}", raft.display()))?;
    Ok(true)
}

/// Moves the removed member's on-disk state record to its new member ID, because the data and epochs are the same.
pub(crate) fn inherit_record(directory: &Path, records: &RecordFile) -> anyhow::Result<()> {
    let Some(removed) = removed_id(directory)? else { return Ok(()) };
    records.inherit(removed.0).map_err(|message| anyhow!(message))?;
    fs::remove_file(directory.join(REMOVED_MARKER))
        .with_context(|| format!("cannot remove the marker file {REMOVED_MARKER} in {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use regent_core::Epoch;
    use regent_core::member::Record;

    use super::*;

    #[test]
    fn removed_member_resets_raft_once_and_keeps_its_state_file() {
        let dir = tempfile::tempdir().unwrap();
        let raft = dir.path().join("raft");
        fs::create_dir(&raft).unwrap();
        let record = Record { vacated: Epoch(7), has_data: true, ..Record::default() };
        RecordFile::new(dir.path(), "demo", 3).write(&record).unwrap();
        assert!(!reset_if_removed(dir.path(), &raft, Some(MemberId(3))).unwrap(), "the member was not removed");

        mark_removed(dir.path(), MemberId(3));
        assert!(reset_if_removed(dir.path(), &raft, Some(MemberId(3))).unwrap());
        assert!(!raft.exists());
        // It was admitted as member 4, and the agent crashed before it read its record.
        fs::create_dir(&raft).unwrap();
        assert!(!reset_if_removed(dir.path(), &raft, Some(MemberId(4))).unwrap());
        let records = RecordFile::new(dir.path(), "demo", 4);
        inherit_record(dir.path(), &records).unwrap();
        assert_eq!(records.read(), Ok(record));
        assert_eq!(removed_id(dir.path()).unwrap(), None);
    }
}
