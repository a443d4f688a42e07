//! Executes the coordinator's outputs, and proposes the cluster's first Raft entry.

use std::sync::Arc;
use std::time::Duration;

use regent_core::message::{Answer, Order, PeerReply, PeerRequest};
use regent_core::state::{Command, Created};
use regent_core::{MemberId, coordinator, member};
use regent_node::clock;
use tokio::time::timeout;

use super::{ASK, PROPOSE, settle, spawn};
use crate::event_loop::{AnswerTo, Event, Runtime};

/// A freeze is answered within this, catch-up of a switchover included.
const FREEZE: Duration = Duration::from_millis(3500);
/// A demotion is answered within this.
const DEMOTE: Duration = Duration::from_secs(8);

// === impl Runtime ===

impl Runtime {
    pub(crate) fn coordinate(&mut self, term: u64, output: coordinator::Output) {
        let shared = Arc::clone(&self.shared);
        let back = move |input: coordinator::Input| Event::Coordinator { term, input: Box::new(input) };
        match output {
            coordinator::Output::Read { id } => {
                let time = self.member.state().settings.rpc_timeout();
                spawn(async move {
                    let ok = shared.consensus().read_index(time).await.is_ok();
                    shared.send(back(coordinator::Input::ReadDone { id, ok })).await;
                });
            }
            coordinator::Output::Reply { token, reply } => self.reply(token, reply),
            coordinator::Output::Send { to, order } => self.send_order(to, order, back),
            coordinator::Output::Propose { id, proposal } => {
                spawn(async move {
                    let words = proposal.to_string();
                    let applied = settle(&words, shared.consensus().propose_local(*proposal, PROPOSE).await);
                    shared.send(back(coordinator::Input::Proposed { id, applied })).await;
                });
            }
            coordinator::Output::Transfer { to } => {
                spawn(async move {
                    if let Err(error) = shared.consensus().transfer_leadership(to, PROPOSE).await {
                        tracing::info!(%to, %error, "Cannot transfer the Raft leadership");
                    }
                });
            }
            coordinator::Output::Log(line) => tracing::info!(term, "{line}"),
        }
    }

    fn send_order(&mut self, to: MemberId, order: Order, back: impl Fn(coordinator::Input) -> Event + Send + 'static) {
        let ballot = order.ballot();
        tracing::debug!(%to, ?order, "Order");
        if to == self.shared.me {
            let token = self.token();
            self.answers.insert(token, AnswerTo::Own(ballot));
            self.local.push_back(Event::Member(Box::new(member::Input::Order { token, order })));
            return;
        }
        let shared = Arc::clone(&self.shared);
        if to.is_outside() {
            let Some(stand_by) = self.stand_by.clone() else { return };
            spawn(async move {
                let answer = stand_by.obey(order).await;
                shared.send(back(coordinator::Input::Answered { from: to, ballot, answer })).await;
            });
            return;
        }
        let time = match &order {
            Order::Freeze { .. } => FREEZE,
            Order::Demote { .. } => DEMOTE,
            _ => ASK,
        };
        spawn(async move {
            let reply = timeout(time, shared.consensus().call(to, PeerRequest::Order(order), time)).await;
            let answer = match reply {
                Ok(Ok(PeerReply::Answer(answer))) => Some(answer),
                other => {
                    tracing::debug!(%to, ?other, "Order not answered");
                    None
                }
            };
            if let Some(Answer::Refused { reason }) = &answer {
                tracing::info!(%to, reason, "Order refused");
            }
            shared.send(back(coordinator::Input::Answered { from: to, ballot, answer })).await;
        });
    }

    /// The first entry of a cluster: proposed by the first leader, from its settings file.
    pub(crate) fn create(&mut self) {
        let now = clock::now();
        let waits = self.create_proposed.is_some_and(|at| now.at_least_since(at) < PROPOSE);
        if self.member.state().created.is_some() || waits {
            return;
        }
        self.create_proposed = Some(now);
        let created = Created {
            name: self.config.cluster.clone(),
            cluster_id: regent_node::random::uuid(),
            generation: 1,
            engine: self.config.engine,
        };
        let (settings, members) = (self.config.settings.at_bootstrap(self.config.engine), self.config.member_infos());
        let command = match (self.config.move_in.as_ref().filter(|move_in| move_in.is_primary()), &self.shared.outside) {
            (None, _) => Command::Create { created, settings, members },
            (Some(_), Some(_)) => Command::CreateStandby { created, settings, members },
            (Some(_), None) => {
                tracing::error!(
                    "Cannot bootstrap the cluster: a file named in `move_in` cannot be read. Fix it and restart this agent"
                );
                return;
            }
        };
        let shared = Arc::clone(&self.shared);
        spawn(async move {
            let words = command.to_string();
            let _seen_in_the_state = settle(&words, shared.consensus().propose_local(command, PROPOSE).await);
        });
    }
}
