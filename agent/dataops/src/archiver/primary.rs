//! The archiver's work on the primary: it uploads the WAL or binlog, and leaves a backup history that has forked.

use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::fork::{self, Fork, Promotion};
use regent_archive::{Error, Founding, Place, Reign, Serving, Shipped, Shipper};
use regent_core::state::AppointReason;
use regent_core::view::ClusterView;
use regent_core::{Epoch, Position};
use regent_node::state::backup_history;
use tokio::time::Instant;

use super::Archive;
use super::disposals::Disposals;
use super::host_monitor::HostMonitor;
use super::retention::Retention;
use super::scan::Scope;
use crate::backup::identity::promotions;
use crate::repository::related;

/// Between two searches for epochs of another copy of the cluster.
const CHECK: Duration = Duration::from_secs(15);
/// A replaced primary meets its successor's epoch too. By this time its agent has shown that the lease is gone.
const CONFIRM: Duration = Duration::from_secs(3);

pub(super) struct PrimaryTasks {
    founding: Founding,
    place: Place,
    shipper: Shipper,
    /// Starts after the first upload, so that a copy of the cluster deletes nothing before it knows what it is.
    pub(super) keeper: Option<Retention>,
    pub(super) host: HostMonitor,
    next_check: Instant,
    suspicion: Option<Suspicion>,
}

/// A fork that was seen once.
struct Suspicion {
    reign: Reign,
    since: Instant,
    /// Of the new history. It stays the same if creating it takes several attempts.
    id: String,
}

impl Archive {
    /// What the shipper must know of this member, which holds `held` as the primary of `epoch`.
    pub(super) fn serving(&self, view: &ClusterView, epoch: Epoch, held: Position, asked: Timestamp) -> Serving {
        let name = |id| view.members.iter().find(|member| member.id == id).map(|member| member.name.clone());
        let loss = view.history.iter().rfind(|entry| entry.lost > 0 || entry.reason == AppointReason::Forced);
        Serving {
            reign: Reign { generation: view.generation, epoch },
            member: self.config.member.name.clone(),
            held,
            asked,
            appointed: view.history.iter().filter_map(|entry| Some((entry.epoch, name(entry.member)?))).collect(),
            promotions: promotions(view).collect(),
            last_loss: loss.map(|entry| entry.epoch),
            archived: self.status.archive_end(),
        }
    }

    /// One round of a primary that holds its lease.
    pub(super) async fn serve(&mut self, view: &ClusterView, serving: &Serving) -> anyhow::Result<()> {
        let mut result = self.upload(view, serving).await;
        let Some(tasks) = &mut self.serves else { return Ok(result?) };
        if result.is_ok() {
            result = tasks.check(serving).await;
        }
        if let Err(Error::Forked(fork)) = result {
            let Some(id) = tasks.confirm(serving.reign) else { return Ok(()) };
            // Its next scan would see the new history, and call the other copy's history this cluster's.
            tasks.keeper = None;
            return Box::pin(self.leave(view, serving, *fork, id)).await;
        }
        tasks.suspicion.take_if(|_| result.is_ok());
        tasks.keeper.get_or_insert_with(|| {
            let scope = Scope::new(&self.store, &view.name, &tasks.founding.id, &self.backup);
            Retention::start(scope, Disposals::new(&self.source, &self.config))
        });
        Ok(result?)
    }

    pub(super) async fn upload(&mut self, view: &ClusterView, serving: &Serving) -> Result<(), Error> {
        self.status.serves();
        let id = self.history(view);
        if self.serves.as_ref().is_none_or(|tasks| tasks.founding.id != id) {
            self.serves = Some(self.begin(self.founding(view, id)).await?);
        }
        let Some(tasks) = &mut self.serves else { return Ok(()) };
        let shipped @ Shipped { gap, .. } = Box::pin(tasks.shipper.round(serving)).await?;
        if gap {
            tasks.rescan();
        }
        self.status.shipped(&shipped);
        Ok(())
    }

    pub(super) fn history(&self, view: &ClusterView) -> String {
        backup_history::current(self.config.exchange(), &view.cluster_id, view.life)
    }

    fn founding(&self, view: &ClusterView, id: String) -> Founding {
        Founding { cluster: view.name.clone(), id, engine: self.config.engine, at: Timestamp::now() }
    }

    async fn begin(&self, founding: Founding) -> Result<PrimaryTasks, Error> {
        let place = Place::open(&self.store, &founding.cluster, &founding.id);
        place.found(&founding).await?;
        if let Some(predecessor) = related::marked(&self.data) {
            place.record_predecessor(&predecessor).await?;
        }
        let (shipper, host) = (Shipper::new(place.clone(), self.data.clone()), HostMonitor::of(&self.backup));
        Ok(PrimaryTasks { founding, place, shipper, keeper: None, host, next_check: Instant::now(), suspicion: None })
    }

    /// Continues in a history of this copy's own. The next round reports the fork, and asks for a full backup.
    async fn leave(&mut self, view: &ClusterView, serving: &Serving, mut fork: Fork, new: String) -> anyhow::Result<()> {
        fork.of = self.history(view);
        let id = self.fork_of_former_primary(view, serving, &fork.of).await?.unwrap_or(new);
        let place = Place::open(&self.store, &view.name, &id);
        if place.fork().await?.is_none() {
            place.record_fork(&fork).await?;
        }
        place.found(&self.founding(view, id.clone())).await?;
        tracing::error!(left = fork.of, history = id, "The backup history has forked: {}", fork.why);
        backup_history::enter(self.config.exchange(), &id).context("cannot record the new backup history")
    }

    /// This member may have been down when its cluster left the history.
    async fn fork_of_former_primary(&self, view: &ClusterView, serving: &Serving, left: &str) -> Result<Option<String>, Error> {
        let is_ours = |promotion: Promotion| promotion.reign < serving.reign && serving.promotions.contains(&promotion);
        for id in self.store.open_forks(&view.name, left).await? {
            let fork = Place::open(&self.store, &view.name, &id).fork().await?;
            if fork.is_some_and(|fork| fork.of == left && fork.noticed_in.is_some_and(is_ours)) {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }
}

impl PrimaryTasks {
    pub(super) fn rescan(&self) {
        self.keeper.iter().for_each(Retention::look_again);
    }

    pub(super) fn suspects_fork(&self) -> bool {
        self.suspicion.is_some()
    }

    async fn check(&mut self, serving: &Serving) -> Result<(), Error> {
        if Instant::now() < self.next_check {
            return Ok(());
        }
        if self.shipper.check_epochs(serving).await? {
            tracing::warn!("Objects were deleted from the backup repository");
            self.place.found(&self.founding).await?;
            self.rescan();
        }
        self.next_check = Instant::now() + CHECK;
        Ok(())
    }

    /// Notes a sighting of a fork. Returns the ID of the new history once it is certain.
    fn confirm(&mut self, reign: Reign) -> Option<String> {
        self.suspicion.take_if(|suspicion| suspicion.reign != reign);
        let suspicion = self.suspicion.get_or_insert_with(|| {
            let id = fork::id(&self.founding.id, regent_node::random::number() as u32);
            Suspicion { reign, since: Instant::now(), id }
        });
        (suspicion.since.elapsed() >= CONFIRM).then(|| suspicion.id.clone())
    }
}
