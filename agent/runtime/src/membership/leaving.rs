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
use regent_node::pod::Tenure;
use regent_node::state::record::RecordFile;
use regent_sys::fs;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use super::joining::{JoinClient, Membership, addresses};
use super::members;
use crate::shared::Shared;

/// Beside the Raft directory: the id that was removed.
const NOTE: &str = "removed";
/// The API server says within this whether the pod is one too many; else it is taken for one that comes back.
const ASK_KUBERNETES: Duration = Duration::from_secs(5);
/// The leader answers within this.
const ASK: Duration = Duration::from_secs(2);
/// Between two looks whether a successor serves.
const LOOK: Duration = Duration::from_millis(50);
/// Pause between two attempts.
const AGAIN: Duration = Duration::from_millis(200);
/// Every node's proxy has carried out a new primary within this, once it may: they gather changes for up to a second, or longer, as the
/// delay of a hand-over tells.
const PROXIES: Duration = Duration::from_millis(400);
/// A successor serves this long after the own server has ended, or there is none.
const SUCCESSOR: Duration = Duration::from_secs(3);
/// How long the agent stays for it, once nothing else keeps it.
const LIMIT: Duration = Duration::from_secs(60);

/// The end of a pod's member.
pub(crate) struct Departure {
    shared: Arc<Shared>,
    config: Arc<Config>,
    tenure: Tenure,
    tls: Tls,
    directory: u64,
    /// Whether the pod is being ended.
    begun: AtomicBool,
    /// Since when only this keeps the agent: a hand-over may take longer than [`LIMIT`], and comes first.
    waited: OnceLock<Instant>,
    over: OnceCell<()>,
}

// === impl Departure ===

impl Departure {
    pub(crate) fn new(shared: &Arc<Shared>, config: &Arc<Config>, place: &Membership, tenure: Tenure) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(shared),
            config: Arc::clone(config),
            tenure,
            tls: place.tls.clone(),
            directory: place.directory,
            begun: AtomicBool::new(false),
            waited: OnceLock::new(),
            over: OnceCell::new(),
        })
    }

    /// The pod is being ended: if it does not come back, its member leaves beside whatever else is to be done.
    pub(crate) fn begin(self: &Arc<Self>) {
        self.begun.store(true, Ordering::Relaxed);
        let departure = Arc::clone(self);
        tokio::spawn(async move {
            let over = departure.over.get_or_init(|| async {
                tokio::join!(departure.leave(), departure.linger());
            });
            over.await;
        });
    }

    /// Whether the agent may end: nobody leaves, or the member has left, or it takes too long. Asked once nothing else is to be done.
    pub(crate) fn is_over(&self) -> bool {
        let begun = self.begun.load(Ordering::Relaxed);
        !begun || self.over.initialized() || self.waited.get_or_init(Instant::now).elapsed() > LIMIT
    }

    /// Waits until the agent may end.
    pub(crate) async fn finish(&self) {
        while !self.is_over() {
            sleep(AGAIN).await;
        }
    }

    /// A former primary's pod keeps its network until clients are led to the next one. Without it their connections vanish on
    /// the way, and are tried again after a second; and taking a network down needs the processors that promote the successor.
    async fn linger(&self) {
        let (me, mut state) = (self.shared.me, self.shared.consensus().state());
        let before = Arc::clone(&state.borrow_and_update().state);
        let served = before.primary.as_ref().is_some_and(|primary| primary.member == me);
        if !served || before.databases().count() < 2 {
            return;
        }
        let mut up = Instant::now();
        loop {
            let state = Arc::clone(&state.borrow_and_update().state);
            if state.primary.as_ref().is_some_and(|primary| primary.member != me && primary.phase == Phase::Serving) {
                return sleep(PROXIES + Duration::from_millis(self.config.hand_over_delay_ms) / 2).await;
            }
            if self.shared.server_up.load(Ordering::Relaxed) {
                up = Instant::now();
            } else if up.elapsed() > SUCCESSOR {
                return;
            }
            sleep(LOOK).await;
        }
    }

    /// Tries until it is out; the process ends at the latest when the pod's time is over.
    async fn leave(&self) {
        if !timeout(ASK_KUBERNETES, self.tenure.is_over()).await.unwrap_or(false) {
            return;
        }
        tracing::info!("The StatefulSet was scaled down and this pod will not be recreated; leaving the cluster");
        let asker =
            JoinClient { config: &self.config, tls: self.tls.clone(), id: Some(self.shared.me), directory: self.directory };
        let mut said = String::new();
        loop {
            let waits = self.retire().await.err().unwrap_or_default();
            if asker.round(&addresses(&self.shared)).await.removed {
                tracing::info!("This member has left the cluster");
                note(&self.config.directory, self.shared.me);
                return;
            }
            if waits != said {
                tracing::info!(waits, "Leaving the cluster");
                said = waits;
            }
            sleep(AGAIN).await;
        }
    }

    /// Asks the leader to let this member go. Whoever made the set smaller has decided what the cluster tolerates from now on.
    async fn retire(&self) -> Result<(), String> {
        let consensus = self.shared.consensus();
        let leader = consensus.leadership().borrow().leader.ok_or("there is no leader")?;
        let me = self.shared.me;
        let reply = if leader == me {
            members::retire(&self.shared, me, true, false).await
        } else {
            let request = PeerRequest::Retire { member: me, force: true, dry_run: false };
            consensus.call(leader, request, ASK).await.map_err(|error| error.to_string())?
        };
        match reply {
            PeerReply::Obstacle(None) => Ok(()),
            PeerReply::Obstacle(Some(why)) => Err(why),
            other => Err(format!("{leader} answered {other:?}")),
        }
    }
}

// === the note ===

/// Notes that `id` was removed. Without the note the next start is told again.
pub(crate) fn note(directory: &Path, id: MemberId) {
    if let Err(error) = fs::write(directory.join(NOTE), id.0.to_string()) {
        tracing::warn!(%error, "Cannot record that this member was removed");
    }
}

fn noted(directory: &Path) -> anyhow::Result<Option<MemberId>> {
    let path = directory.join(NOTE);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.trim().parse().ok().map(MemberId)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Empties the Raft directory of a member that was removed, `taken` being the id in it: it never votes under that id again.
pub(crate) fn empty_removed(directory: &Path, raft: &Path, taken: Option<MemberId>) -> anyhow::Result<bool> {
    if taken.is_none() || noted(directory)? != taken {
        return Ok(false);
    }
    tracing::info!(was = ?taken, "This member was removed from the cluster: it joins as a new one");
    fs::remove_dir_all(raft).with_context(|| format!("cannot empty {}", raft.display()))?;
    Ok(true)
}

/// Gives the promises of the member that was removed to the new one: they are about its data and about epochs.
pub(crate) fn keep_promises(directory: &Path, records: &RecordFile) -> anyhow::Result<()> {
    let Some(removed) = noted(directory)? else { return Ok(()) };
    records.inherit(removed.0).map_err(|message| anyhow!(message))?;
    fs::remove_file(directory.join(NOTE))
        .with_context(|| format!("cannot remove the marker file {NOTE} in {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use regent_core::Epoch;
    use regent_core::member::Record;

    use super::*;

    #[test]
    fn a_removed_member_gets_an_empty_raft_directory_once_and_keeps_its_promises() {
        let dir = tempfile::tempdir().unwrap();
        let raft = dir.path().join("raft");
        fs::create_dir(&raft).unwrap();
        let promises = Record { vacated: Epoch(7), has_data: true, ..Record::default() };
        RecordFile::new(dir.path(), "demo", 3).write(&promises).unwrap();
        assert!(!empty_removed(dir.path(), &raft, Some(MemberId(3))).unwrap(), "nobody removed it");

        note(dir.path(), MemberId(3));
        assert!(empty_removed(dir.path(), &raft, Some(MemberId(3))).unwrap());
        assert!(!raft.exists());
        // It was taken in as 4, and the agent died before it read its record.
        fs::create_dir(&raft).unwrap();
        assert!(!empty_removed(dir.path(), &raft, Some(MemberId(4))).unwrap());
        let records = RecordFile::new(dir.path(), "demo", 4);
        keep_promises(dir.path(), &records).unwrap();
        assert_eq!(records.read(), Ok(promises));
        assert_eq!(noted(dir.path()).unwrap(), None);
    }
}
