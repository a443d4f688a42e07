//! Online password rotation for Regent's own accounts.
//!
//! ```text
//!   all members' files list the new passwords first ─► the primary alters its accounts ─► the change replicates
//!   ─► members update their receivers, one at a time ─► the old passwords are discarded
//! ```
//!
//! Rotation does not affect the choice of primary, and nothing waits for it. If a password is rejected, the other passwords in
//! its file are tried.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::join_all;
use regent_consensus::CallError;
use regent_core::compat::NEW_PASSWORDS;
use regent_core::member::Input;
use regent_core::message::{Passwords, PeerReply, PeerRequest};
use regent_core::operation::{Kind, Status};
use regent_core::{ClusterState, Reason};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Secret, check_replication_password, proof};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::event_loop::Event;
use crate::operations::record::{self, Progress};
use crate::shared::Shared;
use crate::tick;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const SQL_TIMEOUT: Duration = Duration::from_secs(10);
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Replicas restart their replication receivers this far apart, because commits may be waiting for one of them.
const RESTART_STAGGER: Duration = Duration::from_secs(3);
/// The minimum time between two restarts of a receiver.
const RESTART_COOLDOWN: Duration = Duration::from_secs(20);
/// The servers' messages for a receiver's failed login, in lower case.
const AUTH_ERRORS: [&str; 2] = ["denied", "password authentication failed"];

/// What a rotation is waiting for, or empty.
#[derive(Debug, Default)]
pub(crate) struct RotationStatus(RwLock<String>);

struct Rotation {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    state: watch::Receiver<Arc<ClusterState>>,
    was_primary: bool,
    /// An old password may still be valid.
    needs_cleanup: bool,
    /// This agent has set the accounts' passwords from the files.
    rotated: bool,
    /// When a restart of the receiver was last requested.
    restarted_at: Option<Instant>,
}

fn pending_message(reason: &str) -> String {
    Reason::PasswordRotationPending.tag(format!("{NEW_PASSWORDS} {reason}"))
}

/// Spawns the task that keeps the accounts in sync with the password files.
pub(crate) fn start(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, state: watch::Receiver<Arc<ClusterState>>) {
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    let mut rotation =
        Rotation { shared, engine, state, was_primary: false, needs_cleanup: false, rotated: false, restarted_at: None };
    crate::task::spawn(async move {
        loop {
            tick::sleep(POLL_INTERVAL).await;
            let text = rotation.poll().await.unwrap_or_else(|error| pending_message(&format!("are not in force yet: {error}")));
            rotation.shared.password_rotation.set(text);
        }
    });
}

/// Tells a peer whether this member knows and uses the passwords that hash to `expected` with `nonce`.
pub(crate) async fn handle_request(
    shared: &Shared,
    engine: Option<&Arc<dyn DatabaseEngine>>,
    nonce: u64,
    expected: &str,
) -> PeerReply {
    // A witness has no accounts.
    let Some(engine) = engine else { return PeerReply::Passwords(Passwords { knows: true, uses: true }) };
    let current = engine.password_rotation().current_passwords().map(Clone::clone);
    let in_use = proof(nonce, [current[0].reveal(), current[1].reveal()]);
    // A primary has no receiver.
    let uses = in_use == expected && (shared.serving.load(Relaxed) || current[1].is_on_receiver());
    let is_valid = |desired: &[String; 2]| check_replication_password(engine.kind(), &desired[1]).is_ok();
    let knows = desired_passwords(&current)
        .await
        .is_some_and(|desired| is_valid(&desired) && proof(nonce, [&desired[0], &desired[1]]) == expected);
    PeerReply::Passwords(Passwords { knows, uses })
}

/// The passwords that the files specify, as `[admin, replication]`. All password pairs in this module have that order.
async fn desired_passwords(current: &[Secret; 2]) -> Option<[String; 2]> {
    let [admin, replication] = current.clone();
    spawn_blocking(move || Some([admin.wanted()?, replication.wanted()?])).await.ok()?
}

impl RotationStatus {
    pub(crate) fn warning(&self) -> Option<String> {
        let text = self.0.read().unwrap_or_else(PoisonError::into_inner);
        (!text.is_empty()).then(|| text.clone())
    }

    fn set(&self, text: String) {
        let mut last = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if *last != text {
            if !text.is_empty() {
                tracing::warn!(text);
            }
            *last = text;
        }
    }
}

impl Rotation {
    /// Runs one step, and returns what the rotation waits for.
    async fn poll(&mut self) -> Result<String, EngineError> {
        let current = self.engine.password_rotation().current_passwords().map(Clone::clone);
        let Some(desired) = desired_passwords(&current).await else { return Ok(String::new()) };
        let is_primary = self.shared.serving.load(Relaxed);
        if let Err(reason) = check_replication_password(self.engine.kind(), &desired[1]) {
            return Ok(format!("{reason}: put a different password first in the file on all members; nothing was changed"));
        }
        // The previous primary may have set the new passwords without discarding the old ones.
        self.needs_cleanup |= is_primary && !self.was_primary;
        self.was_primary = is_primary;
        // After an agent start, the password in use is only assumed from the file. If the file lists several, that assumption may
        // be wrong, so the primary sets the first one again.
        let is_verified = self.rotated || !is_primary || current[1].known().len() < 2;
        let in_use = is_verified && desired[0] == current[0].reveal() && desired[1] == current[1].reveal();
        match (is_primary, in_use) {
            (true, false) => self.rotate(&current, &desired).await,
            (true, true) => {
                self.record(Progress::Ended(Status::Done, "the accounts have the passwords in the files".to_owned())).await;
                if let Err(error) = self.discard_old(&desired).await {
                    tracing::debug!(%error, "Old passwords of Regent's accounts are still valid");
                }
                Ok(String::new())
            }
            (false, _) if self.shared.server_up.load(Relaxed) => match self.update_replica(&current, &desired).await {
                Err(error) if !in_use => Err(error),
                // No rotation is under way, so any error is reported elsewhere.
                _ => Ok(String::new()),
            },
            _ => Ok(String::new()),
        }
    }

    /// On the primary: changes the passwords once all members know them, so that any of them could be promoted.
    async fn rotate(&mut self, current: &[Secret; 2], desired: &[String; 2]) -> Result<String, EngineError> {
        let lagging = self.unready_members(desired, |peer| peer.knows, "has different passwords in its files").await;
        if desired.iter().zip(current).any(|(desired, current)| desired != current.reveal()) {
            let step = if lagging.is_empty() { "changing the accounts".to_owned() } else { lagging.join("; ") };
            self.record(Progress::Working(step)).await;
        }
        if !lagging.is_empty() {
            return Ok(pending_message(&format!("wait for all members to have them: {}", lagging.join("; "))));
        }
        self.engine.password_rotation().change_passwords([&desired[0], &desired[1]], SQL_TIMEOUT).await?;
        current[0].prefer(&desired[0]);
        current[1].prefer(&desired[1]);
        (self.needs_cleanup, self.rotated) = (true, true);
        tracing::info!("Rotated the passwords of Regent's accounts");
        Ok(String::new())
    }

    /// The rotation goes on without its record.
    async fn record(&self, progress: Progress) {
        let _retried = record::observe(&self.shared, Kind::PasswordRotation, None, progress).await;
    }

    /// On the primary: discards the old passwords once no member uses them.
    async fn discard_old(&mut self, desired: &[String; 2]) -> Result<(), EngineError> {
        if self.needs_cleanup
            && self.engine.password_rotation().keeps_old()
            && self.unready_members(desired, |peer| peer.uses, "").await.is_empty()
        {
            self.engine.password_rotation().forget(SQL_TIMEOUT).await?;
            tracing::debug!("Old passwords of Regent's accounts are no longer valid");
            self.needs_cleanup = false;
        }
        Ok(())
    }

    /// On a replica: switches to the new passwords, which the accounts get through replication.
    async fn update_replica(&mut self, current: &[Secret; 2], desired: &[String; 2]) -> Result<(), EngineError> {
        let passwords = self.engine.password_rotation();
        if desired[0] != current[0].reveal() && passwords.accepts_admin_password(&desired[0], SQL_TIMEOUT).await? {
            current[0].prefer(&desired[0]);
        }
        // Ask the primary whether the new replication password is in effect, because only it knows. The request can check both
        // passwords, because the primary changes them together.
        if desired[1] != current[1].reveal() && self.primary_uses_passwords(desired).await {
            current[1].prefer(&desired[1]);
        }
        if self.restarted_at.is_some_and(|at| at.elapsed() < RESTART_COOLDOWN) {
            return Ok(());
        }
        if current[1].is_on_receiver() {
            let Some(error) = self.login_error().await? else { return Ok(()) };
            // On "access denied", try the next password: a crash during a rotation or a change of primary may have left the wrong
            // one. For other errors, the engine has already tried all passwords on the primary.
            if let Some(other) = current[1].known().get(1).filter(|_| error.to_lowercase().contains(AUTH_ERRORS[0])) {
                current[1].prefer(other);
            }
            current[1].mark_receiver_stale();
        }
        self.restarted_at = Some(Instant::now());
        sleep(RESTART_STAGGER * self.replica_index()).await;
        self.shared.send(Event::Member(Box::new(Input::FollowAnew))).await;
        Ok(())
    }

    async fn primary_uses_passwords(&self, desired: &[String; 2]) -> bool {
        let Some(primary) = self.state.borrow().primary.as_ref().map(|primary| primary.member) else { return false };
        let nonce = regent_node::random::number();
        let request = PeerRequest::Passwords { nonce, proof: proof(nonce, [&desired[0], &desired[1]]) };
        let reply = self.shared.consensus().call(primary, request, RPC_TIMEOUT).await;
        matches!(reply, Ok(PeerReply::Passwords(Passwords { uses: true, .. })))
    }

    /// The receiver's error, if the primary rejects its login.
    async fn login_error(&self) -> Result<Option<String>, EngineError> {
        let receiver = self.engine.status(SQL_TIMEOUT).await?.receiver;
        let error = receiver.filter(|receiver| !receiver.connected).map(|receiver| receiver.error);
        // PostgreSQL does not report why a receiver is disconnected, so any disconnection counts as a login error.
        Ok(error.filter(|error| {
            regent_core::Reasons::parse(error).has(Reason::ReplicaDisconnected)
                || AUTH_ERRORS.iter().any(|text| error.to_lowercase().contains(text))
        }))
    }

    fn replica_index(&self) -> u32 {
        let state = self.state.borrow();
        let primary = state.primary.as_ref().map(|primary| primary.member);
        let before = state.databases().filter(|(id, _)| Some(*id) != primary && *id < self.shared.me).count();
        u32::try_from(before).unwrap_or_default()
    }

    /// Describes each member that fails `is_ready` or does not reply.
    async fn unready_members(&self, desired: &[String; 2], is_ready: fn(&Passwords) -> bool, problem: &str) -> Vec<String> {
        let nonce = regent_node::random::number();
        let proof = proof(nonce, [&desired[0], &desired[1]]);
        let state = Arc::clone(&self.state.borrow());
        let others = state.databases().filter(|(id, _)| *id != self.shared.me);
        let replies = others.map(|(id, info)| {
            let request = PeerRequest::Passwords { nonce, proof: proof.clone() };
            async move {
                match self.shared.consensus().call(id, request, RPC_TIMEOUT).await {
                    Ok(PeerReply::Passwords(peer)) if is_ready(&peer) => None,
                    Ok(PeerReply::Passwords(_)) => Some(format!("{} {problem}", info.name)),
                    Err(CallError::Refused { .. }) => Some(format!("{} has an older agent: upgrade it", info.name)),
                    _ => Some(format!("{} does not answer", info.name)),
                }
            }
        });
        join_all(replies).await.into_iter().flatten().collect()
    }
}
