//! State shared by the event loop and its tasks.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use regent_consensus::{CallError, Consensus};
use regent_core::lineage::Lineage;
use regent_core::member::StartupAction;
use regent_core::member_names::MemberNames;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::switchover::Policy;
use regent_core::view::{ClusterView, MemberView, VolumeView};
use regent_core::{ClusterState, MemberId};
use regent_engine::Host;
use regent_node::external::ExternalPrimary;
use tokio::sync::{Notify, mpsc, watch};

use crate::data::{cdc, snapshot_barrier};
use crate::event_loop::Event;
use crate::frontend::conditions::Conditions;
use crate::proxies::Proxies;
use crate::security::{client_rules, password_recovery, passwords, replication_tls, user_accounts};
use crate::server::verify;
use crate::standby::logical;

pub(crate) struct Shared {
    pub(crate) me: MemberId,
    /// The random ID of this member's Raft directory.
    pub(crate) directory_id: u64,
    pub(crate) agent_dir: PathBuf,
    /// The directory shared with the archiver. See [`regent_node::state::exchange`].
    pub(crate) exchange_dir: PathBuf,
    pub(crate) run_dir: PathBuf,
    /// The members' StatefulSet. `None` outside Kubernetes.
    pub(crate) stateful_set: Option<String>,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) server_up: AtomicBool,
    /// See [`regent_core::member::Member::is_suspended`].
    pub(crate) suspended: AtomicBool,
    /// The server version as a number (see [`regent_api::ServerFacts`]); 0 while it is not known.
    pub(crate) server_version: AtomicU32,
    /// Whether this member is the serving primary.
    pub(crate) serving: AtomicBool,
    /// Whether this member's server last ran as primary. See [`regent_core::member::Record::wrote_last`].
    pub(crate) wrote_last: AtomicBool,
    /// See [`regent_core::member::Member::may_add_voter`].
    pub(crate) may_add_voter: AtomicBool,
    /// See [`regent_core::member::Member::unattached_replicas`].
    pub(crate) unattached_replicas: AtomicUsize,
    /// Whether the data volume answered the last probe in time.
    pub(crate) disk_responds: AtomicBool,
    /// The data volume, as the last probe found it.
    pub(crate) volume: watch::Sender<Option<VolumeView>>,
    /// Increases whenever an operation begins or ends, which invalidates status queries in flight.
    pub(crate) operation_counter: AtomicU64,
    pub(crate) wake_probes: Notify,
    pub(crate) exhaustion: crate::server::exhaustion::Exhaustion,
    /// Changes of synchronous replication that have timed out since the last confirmation.
    pub(crate) late_confirmations: AtomicU32,
    pub(crate) saturation: crate::server::cpu_saturation::ServerSaturation,
    /// See [`regent_core::member::Member::poll_interval`].
    pub(crate) poll_interval: watch::Sender<std::time::Duration>,
    /// The flow control delay for each commit. See [`regent_core::member::Member::commit_delay`].
    pub(crate) commit_delay: watch::Sender<std::time::Duration>,
    /// Whether this former primary must close client sessions. See [`regent_core::member::Member::is_draining`].
    pub(crate) draining: watch::Sender<bool>,
    /// The cause of the server's last unexpected exit.
    pub(crate) crash_reason: watch::Sender<String>,
    pub(crate) incidents: crate::server::incidents::Incidents,
    /// The replicas and consumers that have streamed from this server.
    pub(crate) log_readers: watch::Sender<crate::data::log_readers::Sightings>,
    /// Names the consumer whose logs fill the volume.
    pub(crate) purge_warning: watch::Sender<Option<String>>,
    pub(crate) exchange_warning: watch::Sender<Option<String>>,
    /// See [`regent_engine::traits::Health::schema_hazards`].
    pub(crate) schema_hazards: watch::Sender<Vec<String>>,
    /// Set if the server is older than its data, and no reclone will fix that.
    pub(crate) downgrade_warning: watch::Sender<Option<String>>,
    /// Why other members cannot connect to this server.
    pub(crate) unreachable_reason: watch::Sender<Option<String>>,
    /// Why the data volume cannot be used.
    pub(crate) mount_error: watch::Sender<Option<String>>,
    pub(crate) errant_suspects: watch::Sender<Option<crate::server::errant::ErrantSuspects>>,
    /// The last transaction that the archiver was told cannot be replayed.
    pub(crate) reported_transaction: watch::Sender<String>,
    pub(crate) skips: watch::Sender<crate::server::unapplied::Skips>,
    /// How to help a starting server finish its WAL recovery.
    pub(crate) startup_action: watch::Sender<StartupAction>,
    /// No quorum was confirmed for a whole lease.
    pub(crate) quorum_lost: AtomicBool,
    pub(crate) may_hold_virtual_ip: AtomicBool,
    /// Unix time of keepalived's last health check.
    pub(crate) virtual_ip_checked_ms: AtomicU64,
    pub(crate) fencing: watch::Sender<crate::power_fencing::Published>,
    /// Unix time of the last request for the cluster status.
    pub(crate) status_requested_ms: AtomicU64,
    /// Unix time of the last health check or metrics scrape.
    pub(crate) scraped_ms: AtomicU64,
    /// The time of the event loop's last iteration, by `CLOCK_MONOTONIC_RAW`.
    pub(crate) last_loop_ms: AtomicU64,
    /// The cached status, without the history.
    pub(crate) cached_status: RwLock<Arc<(MemberView, ClusterView)>>,
    pub(crate) consensus: OnceLock<Consensus>,
    /// The connection to the supervisor.
    pub(crate) host: OnceLock<Arc<dyn Host>>,
    /// How this member last rejoined: `follow`, `rewind` or `reclone`.
    pub(crate) rejoin_method: RwLock<String>,
    pub(crate) builds: watch::Sender<regent_core::builds::Builds>,
    /// The data directory that a reclone replaced still exists.
    pub(crate) has_old_data: AtomicBool,
    /// A clone is being streamed to another member.
    pub(crate) serving_clone: AtomicBool,
    /// Describes a blocked membership change and missing members. Empty if there are none.
    pub(crate) membership_status: RwLock<String>,
    pub(crate) conditions: Conditions,
    pub(crate) tls: regent_consensus::Tls,
    pub(crate) password_rotation: passwords::RotationStatus,
    pub(crate) password_recovery: password_recovery::PasswordRecovery,
    pub(crate) accounts: user_accounts::UserAccounts,
    pub(crate) snapshot_barrier: snapshot_barrier::SnapshotBarrier,
    pub(crate) verify: verify::VerifyState,
    /// Whether the supervisor can swap in a restored data directory.
    pub(crate) can_swap_data: AtomicBool,
    /// Whether the supervisor removes another cluster's ID marker from cloned data.
    pub(crate) clears_cluster_marker: AtomicBool,
    pub(crate) db_tls: replication_tls::TlsStatus,
    pub(crate) client_rules: client_rules::RulesStatus,
    pub(crate) cdc: cdc::CdcStatus,
    /// The external primary from which this cluster replicates, or formerly did.
    pub(crate) external: Option<ExternalPrimary>,
    pub(crate) migration: logical::MigrationHandle,
    pub(crate) proxies: Proxies,
    pub(crate) preparation: crate::switchover::primary::Preparation,
    pub(crate) warming: crate::warming::Warming,
    pub(crate) operations: crate::operations::Operations,
    /// How long the last demotion's preparation took, drain included. Zero without proxies.
    pub(crate) demotion_prepare_time: watch::Sender<Duration>,
}

impl Shared {
    pub(crate) fn consensus(&self) -> &Consensus {
        self.consensus.get().expect("set before any task starts")
    }

    pub(crate) fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.consensus().state().borrow().state)
    }

    /// The time allowed for a step that takes at most `usual` while this member and its peers are fast.
    pub(crate) fn deadline(&self, usual: Duration) -> Duration {
        self.state().settings.deadline(usual, self.saturation.is_server_slow() || self.consensus().is_slow())
    }

    pub(crate) fn switchover_policy(&self) -> Policy {
        Policy::of(&self.state().operations.configuration.values)
    }

    pub(crate) fn with_names(&self, text: &str) -> String {
        MemberNames::from(&*self.state()).apply(text)
    }

    /// Whether periodic work may connect to the server. At a suspended one, connections queue up, and take all its slots when it
    /// resumes.
    pub(crate) fn may_poll_server(&self) -> bool {
        self.server_up.load(Ordering::Relaxed) && !self.suspended.load(Ordering::Relaxed)
    }

    pub(crate) fn name_of(&self, member: MemberId) -> String {
        MemberNames::from(&*self.state()).name_or_id(member)
    }

    pub(crate) fn host(&self) -> &dyn Host {
        self.host.get().expect("set before any operation starts; a witness runs none").as_ref()
    }

    /// Queues an event for the loop. Drops it if the loop has ended.
    pub(crate) async fn send(&self, event: Event) {
        // The receiver is dropped only when the agent ends.
        let _ended = self.events.send(event).await;
    }

    /// Fetches the leader's view with at most two requests of `timeout` each. The first reply has only the newest history
    /// entries, and is passed to `complete`. A second request fetches the full view if `complete` returns `None`, or if the
    /// leader's agent is too old for the first.
    pub(crate) async fn leader_view(
        &self,
        leader: MemberId,
        timeout: Duration,
        complete: impl FnOnce(ClusterView) -> Option<ClusterView>,
    ) -> Option<ClusterView> {
        let brief = match self.consensus().call(leader, PeerRequest::PresentStatus, timeout).await {
            Ok(PeerReply::Cluster(view)) => complete(*view),
            Err(CallError::Refused { .. }) => None,
            _ => return None,
        };
        if brief.is_some() {
            return brief;
        }
        match self.consensus().call(leader, PeerRequest::ClusterStatus, timeout).await {
            Ok(PeerReply::Cluster(view)) => Some(*view),
            _ => None,
        }
    }

    /// Reclones this member on an operator's request. On a standby cluster, the request also allows the other site's data to
    /// replace the local data, even if they are unrelated or lack local writes.
    pub(crate) async fn request_reclone(&self) {
        let state = self.state();
        if let Some(source) = self.external.as_ref().filter(|source| source.is_site() && state.is_standby()) {
            source.save_lineage(Some(Lineage::discarded().in_cluster(&state))).await;
        }
        self.incidents.forget();
        self.send(Event::Reclone).await;
    }

    /// This member's certificate, as reported to the others.
    pub(crate) fn certificate(&self) -> Option<Box<regent_core::view::CertificateView>> {
        Some(Box::new((*self.tls.view()).clone()))
    }

    pub(crate) fn record_rejoin_without_repair(&self) {
        let mut rejoin = self.rejoin_method.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        if rejoin.is_empty() {
            "follow".clone_into(&mut rejoin);
        }
    }

    /// Whether a replaced data directory still exists. Clears the flag.
    pub(crate) fn take_old_data_flag(&self) -> bool {
        self.has_old_data.swap(false, Ordering::Relaxed)
    }

    /// This member's and the cluster's status, at most a moment old.
    pub(crate) fn status(&self) -> Arc<(MemberView, ClusterView)> {
        Arc::clone(&self.cached_status.read().unwrap_or_else(std::sync::PoisonError::into_inner))
    }

    pub(crate) fn record_reclone(&self) {
        self.reported_transaction.send_replace(String::new());
        self.has_old_data.store(true, Ordering::Relaxed);
        self.record_rejoin("reclone");
    }

    pub(crate) fn record_rejoin(&self, method: &str) {
        self.verify.invalidate();
        self.operations.on_data_repaired();
        method.clone_into(&mut self.rejoin_method.write().unwrap_or_else(std::sync::PoisonError::into_inner));
    }

    pub(crate) fn rejoin_method(&self) -> String {
        self.rejoin_method.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    pub(crate) fn clear_rejoin_method(&self) {
        self.rejoin_method.write().unwrap_or_else(std::sync::PoisonError::into_inner).clear();
    }
}
