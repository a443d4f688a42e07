//! Online password rotation for Regent's own accounts.
//!
//! ```text
//!   all members' files list the new passwords first ─► the primary alters its accounts ─► the change replicates
//!   ─► members update their receivers, one at a time ─► the old passwords are discarded
//! ```
//!
//! Rotation does not affect the choice of primary, and nothing waits for it. If one password is rejected, the others are tried.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::join_all;
use regent_consensus::CallError;
use regent_core::compat::NEW_PASSWORDS;
use regent_core::member::Input;
use regent_core::message::{Passwords, PeerReply, PeerRequest};
use regent_core::{ClusterState, Reason};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Secret, check_member, proof};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::event_loop::Event;
use crate::shared::Shared;
use crate::tick;

/// Between two looks at the files.
const LOOK: Duration = Duration::from_secs(5);
/// Longest question to a server, and longest change.
const SQL: Duration = Duration::from_secs(10);
/// Longest question to a member.
const ASK: Duration = Duration::from_secs(1);
/// Receivers start anew one after the other: commits may wait for one of them.
const ONE_BY_ONE: Duration = Duration::from_secs(3);
/// A receiver that was to start anew is left alone for so long.
const AGAIN: Duration = Duration::from_secs(20);
/// How servers say that a receiver is not let in, in lower case.
const REFUSED: [&str; 2] = ["denied", "password authentication failed"];

/// What a change waits for, for people; empty when there is none.
#[derive(Debug, Default)]
pub(crate) struct RotationStatus(RwLock<String>);

struct Rotation {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    state: watch::Receiver<Arc<ClusterState>>,
    served: bool,
    /// An old password may be good still.
    untidy: bool,
    /// This agent has given the accounts what the files say.
    changed: bool,
    /// When the receiver was to start anew.
    anew: Option<Instant>,
}

fn pending(why: &str) -> String {
    Reason::PasswordRotationPending.tag(format!("{NEW_PASSWORDS} {why}"))
}

/// Keeps the accounts as the files say.
pub(crate) fn keep(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, state: watch::Receiver<Arc<ClusterState>>) {
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    let mut keeper = Rotation { shared, engine, state, served: false, untidy: false, changed: false, anew: None };
    tokio::spawn(async move {
        loop {
            tick::rest(LOOK).await;
            let words = keeper.turn().await.unwrap_or_else(|error| pending(&format!("are not in force yet: {error}")));
            keeper.shared.changing.say(words);
        }
    });
}

/// Answers a primary that asks how far this member is, or a replica that asks its primary.
pub(crate) async fn answer(shared: &Shared, engine: Option<&Arc<dyn DatabaseEngine>>, nonce: u64, asked: &str) -> PeerReply {
    // A witness has no accounts.
    let Some(engine) = engine else { return PeerReply::Passwords(Passwords { knows: true, uses: true }) };
    let own = engine.passwords().own().map(Clone::clone);
    let in_use = proof(nonce, [own[0].reveal(), own[1].reveal()]);
    // Who serves has no receiver.
    let uses = in_use == asked && (shared.serving.load(Relaxed) || own[1].is_given());
    let fits = |wanted: &[String; 2]| check_member(engine.kind(), &wanted[1]).is_ok();
    let knows = wanted(&own).await.is_some_and(|wanted| fits(&wanted) && proof(nonce, [&wanted[0], &wanted[1]]) == asked);
    PeerReply::Passwords(Passwords { knows, uses })
}

/// What the accounts are to have, by the files.
async fn wanted(own: &[Secret; 2]) -> Option<[String; 2]> {
    let [admin, member] = own.clone();
    spawn_blocking(move || Some([admin.wanted()?, member.wanted()?])).await.ok()?
}

// === impl RotationStatus ===

impl RotationStatus {
    pub(crate) fn words(&self) -> Option<String> {
        let words = self.0.read().unwrap_or_else(PoisonError::into_inner);
        (!words.is_empty()).then(|| words.clone())
    }

    fn say(&self, words: String) {
        let mut said = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if *said != words {
            if !words.is_empty() {
                tracing::warn!(words);
            }
            *said = words;
        }
    }
}

// === impl Rotation ===

impl Rotation {
    /// One look. Returns what is waited for.
    async fn turn(&mut self) -> Result<String, EngineError> {
        let own = self.engine.passwords().own().map(Clone::clone);
        let Some(wanted) = wanted(&own).await else { return Ok(String::new()) };
        let serves = self.shared.serving.load(Relaxed);
        if let Err(why) = check_member(self.engine.kind(), &wanted[1]) {
            return Ok(format!("{why}: put a different password first in the file on all members; nothing was changed"));
        }
        // Its predecessor may have changed them, and no more.
        self.untidy |= serves && !self.served;
        self.served = serves;
        // After a start the file alone says what is in use: what the members' accounts have nobody has tried.
        let tried = self.changed || !serves || own[1].known().len() < 2;
        let in_use = tried && wanted[0] == own[0].reveal() && wanted[1] == own[1].reveal();
        match (serves, in_use) {
            (true, false) => self.change(&own, &wanted).await,
            (true, true) => {
                if let Err(error) = self.tidy(&wanted).await {
                    tracing::debug!(%error, "Old passwords of Regent's accounts are still valid");
                }
                Ok(String::new())
            }
            (false, _) if self.shared.server_up.load(Relaxed) => match self.follow(&own, &wanted).await {
                Err(error) if !in_use => Err(error),
                // Nothing is changed; whatever is wrong shows elsewhere.
                _ => Ok(String::new()),
            },
            _ => Ok(String::new()),
        }
    }

    /// On the primary, once any other member could be the next one.
    async fn change(&mut self, own: &[Secret; 2], wanted: &[String; 2]) -> Result<String, EngineError> {
        let lacks = self.lacking(wanted, |has| has.knows, "has different passwords in its files").await;
        if !lacks.is_empty() {
            return Ok(pending(&format!("wait for all members to have them: {}", lacks.join("; "))));
        }
        self.engine.passwords().change([&wanted[0], &wanted[1]], SQL).await?;
        own[0].prefer(&wanted[0]);
        own[1].prefer(&wanted[1]);
        (self.untidy, self.changed) = (true, true);
        tracing::info!("Rotated the passwords of Regent's accounts");
        Ok(String::new())
    }

    /// On the primary: the old ones may go once nobody uses them.
    async fn tidy(&mut self, wanted: &[String; 2]) -> Result<(), EngineError> {
        if self.untidy && self.engine.passwords().keeps_old() && self.lacking(wanted, |has| has.uses, "").await.is_empty() {
            self.engine.passwords().forget(SQL).await?;
            tracing::debug!("Old passwords of Regent's accounts are no longer valid");
            self.untidy = false;
        }
        Ok(())
    }

    /// On a replica: the accounts change with the stream.
    async fn follow(&mut self, own: &[Secret; 2], wanted: &[String; 2]) -> Result<(), EngineError> {
        let passwords = self.engine.passwords();
        if wanted[0] != own[0].reveal() && passwords.takes(&wanted[0], SQL).await? {
            own[0].prefer(&wanted[0]);
        }
        // Only the primary can say what members' accounts have: both were changed at once.
        if wanted[1] != own[1].reveal() && self.primary_uses(wanted).await {
            own[1].prefer(&wanted[1]);
        }
        if self.anew.is_some_and(|at| at.elapsed() < AGAIN) {
            return Ok(());
        }
        if own[1].is_given() {
            let Some(error) = self.refusal().await? else { return Ok(()) };
            // An agent that ended in the middle of a change does not know what it gave; or the primary is another one. Where the server
            // does not say that it was the password, the engine has asked the primary by all of them.
            if let Some(other) = own[1].known().get(1).filter(|_| error.to_lowercase().contains(REFUSED[0])) {
                own[1].prefer(other);
            }
            own[1].give_again();
        }
        self.anew = Some(Instant::now());
        sleep(ONE_BY_ONE * self.place()).await;
        self.shared.send(Event::Member(Box::new(Input::FollowAnew))).await;
        Ok(())
    }

    async fn primary_uses(&self, wanted: &[String; 2]) -> bool {
        let Some(primary) = self.state.borrow().primary.as_ref().map(|primary| primary.member) else { return false };
        let nonce = regent_node::random::number();
        let request = PeerRequest::Passwords { nonce, proof: proof(nonce, [&wanted[0], &wanted[1]]) };
        let told = self.shared.consensus().call(primary, request, ASK).await;
        matches!(told, Ok(PeerReply::Passwords(Passwords { uses: true, .. })))
    }

    /// In which words the primary does not let the local receiver in, if it does not.
    async fn refusal(&self) -> Result<Option<String>, EngineError> {
        let receiver = self.engine.status(SQL).await?.receiver;
        let error = receiver.filter(|receiver| !receiver.connected).map(|receiver| receiver.error);
        // PostgreSQL does not tell why a receiver is not connected.
        Ok(error.filter(|error| {
            Reason::ReplicaDisconnected.is_in(error) || REFUSED.iter().any(|words| error.to_lowercase().contains(words))
        }))
    }

    /// This member's place among the replicas.
    fn place(&self) -> u32 {
        let state = self.state.borrow();
        let primary = state.primary.as_ref().map(|primary| primary.member);
        let before = state.databases().filter(|(id, _)| Some(*id) != primary && *id < self.shared.me).count();
        u32::try_from(before).unwrap_or_default()
    }

    /// Who is not so far, in words.
    async fn lacking(&self, wanted: &[String; 2], far: fn(&Passwords) -> bool, lacks: &str) -> Vec<String> {
        let nonce = regent_node::random::number();
        let proof = proof(nonce, [&wanted[0], &wanted[1]]);
        let state = Arc::clone(&self.state.borrow());
        let others = state.databases().filter(|(id, _)| *id != self.shared.me);
        let answers = others.map(|(id, info)| {
            let request = PeerRequest::Passwords { nonce, proof: proof.clone() };
            async move {
                match self.shared.consensus().call(id, request, ASK).await {
                    Ok(PeerReply::Passwords(has)) if far(&has) => None,
                    Ok(PeerReply::Passwords(_)) => Some(format!("{} {lacks}", info.name)),
                    Err(CallError::Refused { .. }) => Some(format!("{} has an older agent: upgrade it", info.name)),
                    _ => Some(format!("{} does not answer", info.name)),
                }
            }
        });
        join_all(answers).await.into_iter().flatten().collect()
    }
}
