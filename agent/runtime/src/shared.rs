//! State shared by the event loop and its tasks.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use regent_consensus::{CallError, Consensus};
use regent_core::MemberId;
use regent_core::line::Line;
use regent_core::member::Aid;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::view::{ClusterView, MemberView, VolumeView};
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

/// What tasks around the loop share.
pub(crate) struct Shared {
    pub(crate) me: MemberId,
    /// Random number of this member's Raft directory.
    pub(crate) directory: u64,
    /// The agent's own directory.
    pub(crate) home: PathBuf,
    /// See [`regent_node::state::exchange`].
    pub(crate) exchange: PathBuf,
    pub(crate) run_dir: PathBuf,
    /// Whose pods the members are; none outside of Kubernetes.
    pub(crate) stateful_set: Option<String>,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) server_up: AtomicBool,
    /// See [`regent_core::member::Member::is_suspended`].
    pub(crate) suspended: AtomicBool,
    /// As a number (see [`regent_api::ServerFacts`]); 0 while it is not known.
    pub(crate) server_version: AtomicU32,
    pub(crate) serving: AtomicBool,
    /// See [`regent_core::member::Record::wrote_last`].
    pub(crate) wrote_last: AtomicBool,
    /// See [`regent_core::member::Member::may_add_voter`].
    pub(crate) may_add_voter: AtomicBool,
    /// See [`regent_core::member::Member::shut_out`].
    pub(crate) shut_out: AtomicUsize,
    /// Whether the data volume answered the last probe in time.
    pub(crate) disk_answers: AtomicBool,
    /// The data volume, as the last probe found it.
    pub(crate) volume: watch::Sender<Option<VolumeView>>,
    /// Changes whenever an operation begins or ends: a status that was asked before is void.
    pub(crate) generation: AtomicU64,
    pub(crate) probe_now: Notify,
    pub(crate) crowd: crate::server::cpu_saturation::CpuSaturation,
    /// See [`regent_core::member::Member::status_pace`].
    pub(crate) status_pace: watch::Sender<std::time::Duration>,
    /// See [`regent_core::member::Member::commit_delay`].
    pub(crate) commit_delay: watch::Sender<std::time::Duration>,
    /// See [`regent_core::member::Member::is_draining`].
    pub(crate) draining: watch::Sender<bool>,
    /// Why the server ended last that nobody had stopped.
    pub(crate) broken: watch::Sender<String>,
    /// That the server is older than its data, where nothing is done about it.
    pub(crate) outgrown: watch::Sender<Option<String>>,
    /// Why other members cannot connect to this server.
    pub(crate) unreachable: watch::Sender<Option<String>>,
    /// Why the data volume cannot be used.
    pub(crate) unmounted: watch::Sender<Option<String>>,
    pub(crate) errant: watch::Sender<Option<crate::server::errant::Suspects>>,
    /// MariaDB: the [amount](regent_core::Position::amount) at which the last repair of errant transactions reset the binlog.
    pub(crate) binlog_reset_at: AtomicU64,
    /// For the start that runs.
    pub(crate) aid: watch::Sender<Aid>,
    /// No majority has been heard of for a whole lease.
    pub(crate) cut_off: AtomicBool,
    /// When somebody looked at the cluster last, Unix time in ms; and when a probe or a scrape came.
    pub(crate) cluster_wanted: AtomicU64,
    pub(crate) cluster_glanced: AtomicU64,
    /// When the loop turned last, `CLOCK_MONOTONIC_RAW`, ms.
    pub(crate) turned_ms: AtomicU64,
    /// Without the history.
    pub(crate) snapshot: RwLock<Arc<(MemberView, ClusterView)>>,
    pub(crate) consensus: OnceLock<Consensus>,
    pub(crate) host: OnceLock<Arc<dyn Host>>,
    pub(crate) rejoin: RwLock<String>,
    pub(crate) builds: watch::Sender<regent_core::builds::Builds>,
    /// The directory that a copy replaced is still there.
    pub(crate) old_kept: AtomicBool,
    /// A copy is being given to another member.
    pub(crate) donating: AtomicBool,
    /// What stands against a change of the membership, and who is missing, for people; empty when all is well.
    pub(crate) membership: RwLock<String>,
    pub(crate) conditions: Conditions,
    pub(crate) tls: regent_consensus::Tls,
    pub(crate) changing: passwords::RotationStatus,
    pub(crate) passwords: password_recovery::PasswordRecovery,
    pub(crate) people: user_accounts::UserAccounts,
    pub(crate) cutting: snapshot_barrier::SnapshotBarrier,
    pub(crate) verify: verify::VerifyState,
    /// Whether the supervisor can exchange the data directory for a restored one.
    pub(crate) takes_in: AtomicBool,
    /// Whether it removes another cluster's mark from data that came from there.
    pub(crate) disowns: AtomicBool,
    pub(crate) wire: replication_tls::TlsStatus,
    pub(crate) clients: client_rules::RulesStatus,
    pub(crate) changes: cdc::CdcStatus,
    /// The server for which the cluster stands by, or did.
    pub(crate) outside: Option<ExternalPrimary>,
    pub(crate) moving_in: logical::MigrationHandle,
    pub(crate) proxies: Proxies,
    /// How long the last demotion's preparation took, drain included. Zero without proxies.
    pub(crate) prepared_in: watch::Sender<Duration>,
}

// === impl Shared ===

impl Shared {
    pub(crate) fn consensus(&self) -> &Consensus {
        self.consensus.get().expect("set before any task starts")
    }

    pub(crate) fn host(&self) -> &dyn Host {
        self.host.get().expect("set before any operation starts; a witness runs none").as_ref()
    }

    /// Puts an event into the loop's queue; gives up when the loop has ended.
    pub(crate) async fn send(&self, event: Event) {
        // The receiver is dropped only when the agent ends.
        let _ended = self.events.send(event).await;
    }

    /// The leader's picture, by two questions at most, of `limit` each. It tells only the end of the history; an older agent, or one whose
    /// answer `complete` cannot use, is asked for all.
    pub(crate) async fn picture_of(
        &self,
        leader: MemberId,
        limit: Duration,
        complete: impl FnOnce(ClusterView) -> Option<ClusterView>,
    ) -> Option<ClusterView> {
        let short = match self.consensus().call(leader, PeerRequest::PresentStatus, limit).await {
            Ok(PeerReply::Cluster(told)) => complete(*told),
            Err(CallError::Refused { .. }) => None,
            _ => return None,
        };
        if short.is_some() {
            return short;
        }
        match self.consensus().call(leader, PeerRequest::ClusterStatus, limit).await {
            Ok(PeerReply::Cluster(told)) => Some(*told),
            _ => None,
        }
    }

    /// A person has this member's data copied anew: whatever the other site has by now is to count.
    pub(crate) async fn reinit(&self) {
        let state = Arc::clone(&self.consensus().state().borrow().state);
        if let Some(outside) = self.outside.as_ref().filter(|outside| outside.is_site() && state.stands_by()) {
            outside.keep_line(Some(Line::given_up().at(&state))).await;
        }
        self.send(Event::Reinit).await;
    }

    /// What others are told of this member's certificate.
    pub(crate) fn certificate(&self) -> Option<Box<regent_core::view::CertificateView>> {
        Some(Box::new((*self.tls.view()).clone()))
    }

    pub(crate) fn followed(&self) {
        let mut rejoin = self.rejoin.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        if rejoin.is_empty() {
            "follow".clone_into(&mut rejoin);
        }
    }

    /// Whether a replaced directory is still there; asked once.
    pub(crate) fn take_old_kept(&self) -> bool {
        self.old_kept.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn recloned(&self) {
        self.old_kept.store(true, Ordering::Relaxed);
        self.rejoined_by("reclone");
    }

    pub(crate) fn rejoined_by(&self, method: &str) {
        self.verify.renewed();
        method.clone_into(&mut self.rejoin.write().unwrap_or_else(std::sync::PoisonError::into_inner));
    }

    pub(crate) fn rejoin(&self) -> String {
        self.rejoin.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    pub(crate) fn forget_rejoin(&self) {
        self.rejoin.write().unwrap_or_else(std::sync::PoisonError::into_inner).clear();
    }
}
