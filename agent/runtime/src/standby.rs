//! Manages the external primary of a standby cluster. The Raft leader acts as its agent.
//!
//! After the cutover, the cluster's primary keeps it fenced, because the leader may then be a witness, which connects to no
//! server.
//!
//! ```text
//!   poll ──► report its position and problems to the coordinator
//!   Demote ──► fence ──► Vacate{its last position}, committed ──► the coordinator promotes a member
//!   it should accept writes, but an agent fenced it ──► unfence
//! ```
//!
//! A stale leader cannot change the server: fencing ends all other sessions, and a later session first checks with a majority.
//! For another site ([`regent_node::external::site`]), each change names the epoch of that site to which it applies.

mod after_cutover;
mod cutover;
pub(crate) mod logical;
mod permit;
mod report;

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use regent_core::line::{Kin, Line};
use regent_core::message::{Announce, Renew, Report};
use regent_core::state::{Command, Phase};
use regent_core::{ClusterState, Epoch, MemberId};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, ExternalServer, Fault};
use regent_node::clock::wall_ms;
use regent_node::external::ExternalPrimary;
use regent_node::external::site::Site;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep};

use crate::event_loop::Event;
use crate::shared::Shared;

/// A look.
const LOOK: Duration = Duration::from_secs(2);
/// A command is agreed on within this.
const PROPOSE: Duration = Duration::from_secs(2);
/// A majority answers within this.
const CONFIRM: Duration = Duration::from_secs(1);
/// Who serves at the other site, and from whom members receive.
const SCOUT: Duration = Duration::from_millis(700);
/// Once the cluster has taken over: whether it still is closed.
const LOOK_SELDOM: Duration = Duration::from_secs(30);

/// Of this member; idle unless it leads.
pub(crate) struct Standby {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    /// With the address that it is for.
    outside: RwLock<Option<(String, Arc<dyn ExternalServer>)>>,
    /// When this agent began, Unix time in ms.
    began_ms: u64,
    /// Held by whoever closes or opens it. The Raft term and the epoch whose end was proposed, while nobody knows whether it is agreed on.
    changing: Mutex<Option<(u64, Epoch)>>,
}

/// What this agent has done there. Accounts stay, whoever leads.
#[derive(Default)]
struct SourceSetup {
    admitted: BTreeSet<MemberId>,
    /// Into whose data: those of before may have known nobody.
    into: Option<Line>,
    refused: Option<(Instant, String)>,
}

// === impl Standby ===

impl Standby {
    /// None where the settings name no server outside, or this engine cannot follow one.
    pub(crate) fn start(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>) -> Option<Arc<Self>> {
        let known = shared.outside.as_ref()?;
        let (shared, engine, is_site) = (Arc::clone(shared), Arc::clone(engine), known.site.is_some());
        let this = Arc::new(Self { shared, engine, outside: RwLock::default(), began_ms: wall_ms(), changing: Mutex::default() });
        tokio::spawn(Arc::clone(&this).keep());
        if is_site {
            tokio::spawn(Arc::clone(&this).scout());
        }
        Some(this)
    }

    /// On each member: from whom its server receives, and where its router leads.
    async fn scout(self: Arc<Self>) {
        let mut led = String::new();
        loop {
            sleep(SCOUT).await;
            let state = Arc::clone(&self.shared.consensus().state().borrow().state);
            let Some((known, site)) = self.known() else { continue };
            if !state.stands_by() {
                led.clear();
                site.forget();
                continue;
            }
            let mine = self.shared.snapshot.read().unwrap_or_else(PoisonError::into_inner).0.position_amount;
            // What the site had before it was restored is more than anybody there holds.
            let mine = mine.filter(|_| known.kin(&state) == Kin::Near);
            site.ask_servers().await;
            site.scout(mine.unwrap_or(0), known.has_ca()).await;
            if let Err(error) = known.meet(&*self.engine) {
                tracing::debug!(%error, "Cannot set up connections to the other site's servers yet");
            }
            let address = known.address();
            if !address.is_empty() && led != address && state.names(MemberId::OUTSIDE, state.epoch) {
                led.clone_from(&address);
                self.shared.send(Event::Announce(self.word(&state, state.epoch, true))).await;
            }
        }
    }

    /// Another site.
    fn known(&self) -> Option<(&ExternalPrimary, &Site)> {
        let known = self.shared.outside.as_ref()?;
        Some((known, known.site.as_ref()?))
    }

    fn address(&self) -> String {
        self.shared.outside.as_ref().map(ExternalPrimary::address).unwrap_or_default()
    }

    /// The server that takes the writes.
    fn outside(&self) -> Result<Arc<dyn ExternalServer>, EngineError> {
        let nobody = || EngineError::new("find the source server", Fault::Refused, "none is configured");
        let place = self.shared.outside.as_ref().ok_or_else(nobody)?.reach(&*self.engine)?;
        let address = format!("{}:{}", place.host, place.port);
        let mut slot = self.outside.write().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, outside)) = slot.as_ref().filter(|(of, _)| *of == address) {
            return Ok(Arc::clone(outside));
        }
        let outside: Arc<dyn ExternalServer> = self.engine.outside(&place).ok_or_else(nobody)?.into();
        *slot = Some((address, Arc::clone(&outside)));
        Ok(outside)
    }

    fn forget(&self) {
        *self.outside.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn cluster_id(&self) -> String {
        let state = Arc::clone(&self.shared.consensus().state().borrow().state);
        state.created.as_ref().map(|created| created.cluster_id.clone()).unwrap_or_default()
    }

    async fn keep(self: Arc<Self>) {
        let mut turn = SourceSetup::default();
        let mut looked = None;
        loop {
            let state = Arc::clone(&self.shared.consensus().state().borrow().state);
            sleep(state.settings.renew_interval().min(LOOK)).await;
            let leads = self.shared.consensus().leadership().borrow().is_leader;
            let serves = state.names(self.shared.me, state.epoch) && state.phase_of(state.epoch) == Some(&Phase::Serving);
            if !leads {
                turn.refused = None;
            }
            if !serves && let Some(known) = &self.shared.outside {
                known.warn(None);
            }
            if leads && state.stands_by() {
                let report = self.report(&state, &mut turn).await;
                self.tell(report).await;
            } else if serves && state.ever_stood_by() {
                let pause = if state.gave_up_outside() { LOOK } else { LOOK_SELDOM };
                if looked.is_none_or(|at: Instant| at.elapsed() > pause) {
                    looked = Some(Instant::now());
                    self.watch_closed(&state).await;
                }
            }
        }
    }

    fn now(&self, epoch: Epoch) -> Option<(u64, Epoch)> {
        let term = self.shared.consensus().leadership().borrow().term;
        Some((term, epoch))
    }

    /// Both clusters know who of them serves.
    async fn settle(&self, epoch: Epoch) {
        // Else at the next look.
        let _agreed = self.shared.consensus().propose(Command::Settle { epoch }, PROPOSE).await;
    }

    /// As its agent would.
    async fn tell(&self, report: Report) {
        let renew = Renew { from: MemberId::OUTSIDE, incarnation: 0, request: 0, nonce: None, lease_for: None, report };
        let (reply, _nobody_waits) = oneshot::channel();
        self.shared.send(Event::Renew(Box::new(renew), reply)).await;
    }

    fn word(&self, state: &ClusterState, epoch: Epoch, writable: bool) -> Announce {
        let generation = state.created.as_ref().map_or(0, |created| created.generation);
        let database_address = self.address();
        Announce {
            generation,
            epoch,
            primary: MemberId::OUTSIDE,
            database_address,
            writable,
            awaits_replica: false,
            demoting: false,
        }
    }
}
