//! Manages the external primary of a standby cluster. That server has no agent, so the Raft leader acts for it.
//!
//! After the cutover, this cluster's primary keeps that server fenced, because the leader may then be a witness, which connects
//! to no server.
//!
//! ```text
//!   poll ──► report its position and problems to the coordinator
//!   demote ──► fence ──► commit its final position in Raft ──► the coordinator promotes a member
//!   it should accept writes, but an agent fenced it ──► unfence
//! ```
//!
//! A stale leader cannot change the server: fencing ends all other sessions, and an agent that opens a new one first confirms its
//! authority with a Raft majority. For another site ([`regent_node::external::site`]), each change names the epoch of that site
//! to which it applies.

mod after_cutover;
mod cutover;
pub(crate) mod logical;
mod permit;
mod report;
pub(crate) mod site_check;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use regent_core::lineage::{Lineage, LineageRelation};
use regent_core::message::{Announce, Renew, Report};
use regent_core::state::{Command, Phase};
use regent_core::{ClusterState, Epoch, MemberId};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, ExternalServer, Fault};
use regent_node::external::ExternalPrimary;
use regent_node::external::site::Site;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep};

use crate::event_loop::Event;
use crate::shared::Shared;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for telling another member about the source.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the other site is polled for its primary, and for the server to replicate from.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(700);
/// How often to check, after the cutover, that the former source is still fenced.
const FENCE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Runs on each member, but manages the external primary only on the Raft leader.
pub(crate) struct Standby {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    /// The cached connection, and its address.
    source: RwLock<Option<(String, Arc<dyn ExternalServer>)>>,
    /// Held while fencing or unfencing. While the outcome of a Raft proposal to end the external primary's epoch is unknown, it
    /// contains the Raft term and that epoch.
    fence_lock: Mutex<Option<(u64, Epoch)>>,
}

/// Tracks the accounts that this agent has created for the members on the source server. They remain when the Raft leader
/// changes.
#[derive(Default)]
struct SourceSetup {
    /// The members that have been granted access.
    granted_members: BTreeSet<MemberId>,
    /// Which cluster and restore the source's data came from when the accounts were created. A later restore may remove them.
    lineage: Option<Lineage>,
    last_failure: Option<(Instant, String)>,
}

impl Standby {
    /// `None` if no source server is configured, or this engine cannot replicate from one.
    pub(crate) fn start(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>) -> Option<Arc<Self>> {
        let external = shared.external.as_ref()?;
        let (shared, engine, is_site) = (Arc::clone(shared), Arc::clone(engine), external.site.is_some());
        let this = Arc::new(Self { shared, engine, source: RwLock::default(), fence_lock: Mutex::default() });
        crate::task::spawn(Arc::clone(&this).run());
        if is_site {
            crate::task::spawn(Arc::clone(&this).track_site_servers());
        }
        Some(this)
    }

    /// Runs on each member. Tracks which server of the other site to replicate from, and which to route clients to.
    async fn track_site_servers(self: Arc<Self>) {
        let mut announced_address = String::new();
        loop {
            sleep(DISCOVERY_INTERVAL).await;
            let state = self.shared.state();
            let Some((external, site)) = self.site() else { continue };
            if !state.is_standby() {
                announced_address.clear();
                site.reset();
                continue;
            }
            let local = self.shared.status().0.position_amount;
            // Ignore a local position from before the site was restored: it would exceed that of every server there.
            let local = local.filter(|_| external.lineage_relation(&state) == LineageRelation::Near);
            site.refresh_trust().await;
            site.select_upstream(local.unwrap_or(0), external.has_ca()).await;
            if let Err(error) = external.trust_upstream(&*self.engine) {
                tracing::debug!(%error, "Cannot set up connections to the other site's servers yet");
            }
            let address = external.address();
            if !address.is_empty() && announced_address != address && state.is_primary_in(MemberId::SOURCE, state.epoch) {
                announced_address.clone_from(&address);
                self.shared.send(Event::Announce(self.announcement(&state, state.epoch, true))).await;
            }
        }
    }

    /// `None` unless the source is another site.
    fn site(&self) -> Option<(&ExternalPrimary, &Site)> {
        let external = self.shared.external.as_ref()?;
        Some((external, external.site.as_ref()?))
    }

    fn address(&self) -> String {
        self.shared.external.as_ref().map(ExternalPrimary::address).unwrap_or_default()
    }

    /// The external primary's server.
    fn source(&self) -> Result<Arc<dyn ExternalServer>, EngineError> {
        let missing = || EngineError::new("find the source server", Fault::Refused, "none is configured");
        let endpoint = self.shared.external.as_ref().ok_or_else(missing)?.trusted_endpoint(&*self.engine)?;
        let address = format!("{}:{}", endpoint.host, endpoint.port);
        let mut slot = self.source.write().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, source)) = slot.as_ref().filter(|(cached, _)| *cached == address) {
            return Ok(Arc::clone(source));
        }
        let source: Arc<dyn ExternalServer> = self.engine.external_server(&endpoint).ok_or_else(missing)?.into();
        *slot = Some((address, Arc::clone(&source)));
        Ok(source)
    }

    fn disconnect(&self) {
        *self.source.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    async fn run(self: Arc<Self>) {
        let mut setup = SourceSetup::default();
        let mut fence_checked_at = None;
        loop {
            let state = self.shared.state();
            sleep(state.settings.renew_interval().min(PROBE_TIMEOUT)).await;
            let is_leader = self.shared.consensus().leadership().borrow().is_leader;
            let is_primary = is_serving_primary(&self.shared, &state);
            if !is_leader {
                setup.last_failure = None;
            }
            // The other site may be recloned without these accounts before it is the source again.
            if !state.is_standby() {
                setup.granted_members.clear();
            }
            if let Some(external) = self.shared.external.as_ref().filter(|external| !is_primary && !external.is_site()) {
                external.warn(None);
            }
            if is_leader && state.is_standby() {
                let report = self.report(&state, &mut setup).await;
                self.send_report(report).await;
            } else if is_primary && state.was_standby() && self.site().is_none() {
                let pause = if state.is_source_lost() { PROBE_TIMEOUT } else { FENCE_CHECK_INTERVAL };
                if fence_checked_at.is_none_or(|at: Instant| at.elapsed() > pause) {
                    fence_checked_at = Some(Instant::now());
                    self.check_fenced(&state).await;
                }
            }
        }
    }

    /// The value of `fence_lock` while a proposal to end `epoch`, made in the current Raft term, has an unknown outcome.
    fn with_raft_term(&self, epoch: Epoch) -> Option<(u64, Epoch)> {
        let term = self.shared.consensus().leadership().borrow().term;
        Some((term, epoch))
    }

    /// Reports to the coordinator on behalf of the external primary.
    async fn send_report(&self, report: Report) {
        let renew = Renew { from: MemberId::SOURCE, incarnation: 0, request: 0, nonce: None, lease_for: None, report };
        let (reply, _ignored) = oneshot::channel();
        self.shared.send(Event::Renew(Box::new(renew), reply)).await;
    }

    fn announcement(&self, state: &ClusterState, epoch: Epoch, writable: bool) -> Announce {
        let generation = state.created.as_ref().map_or(0, |created| created.generation);
        let database_address = self.address();
        Announce {
            generation,
            epoch,
            primary: MemberId::SOURCE,
            database_address,
            writable,
            awaits_replica: false,
            demoting: false,
        }
    }
}

fn cluster_id(state: &ClusterState) -> String {
    state.created.as_ref().map(|created| created.cluster_id.clone()).unwrap_or_default()
}

/// After a restart of this whole site, the state still names the former primary until the failover, so this also requires
/// `serving`. The former primary must not fence the other site, which may have accepted writes meanwhile. Whether it did is known
/// only after the next promotion here.
fn is_serving_primary(shared: &Shared, state: &ClusterState) -> bool {
    shared.serving.load(Ordering::Relaxed)
        && state.is_primary_in(shared.me, state.epoch)
        && state.phase_of(state.epoch) == Some(&Phase::Serving)
}

/// Records that both clusters agree on which of them accepts writes.
async fn confirm_site_roles(shared: &Shared, epoch: Epoch) {
    // After a failure, the next poll retries.
    let _best_effort = shared.consensus().propose(Command::Settle { epoch }, PROPOSE_TIMEOUT).await;
}
