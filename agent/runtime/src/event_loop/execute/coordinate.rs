//! Executes the coordinator's outputs, and proposes the cluster's first Raft entry.

use std::sync::Arc;
use std::time::Duration;

use regent_core::message::{Answer, Order, PeerReply, PeerRequest};
use regent_core::state::{ClusterIdentity, Command};
use regent_core::{MemberId, coordinator, member};
use regent_node::clock;
use tokio::time::timeout;

use super::{PROPOSE_TIMEOUT, RPC_TIMEOUT, log_outcome, spawn};
use crate::event_loop::{Event, OrderCaller, Runtime};

/// Time for a replica to stop receiving and report its position. Includes the catch-up of a switchover.
const FREEZE_TIMEOUT: Duration = Duration::from_millis(3500);
const DEMOTE_TIMEOUT: Duration = Duration::from_secs(8);

impl Runtime {
    pub(crate) fn execute_coordinator_output(&mut self, term: u64, output: coordinator::Output) {
        let shared = Arc::clone(&self.shared);
        let to_event = move |input: coordinator::Input| Event::Coordinator { term, input: Box::new(input) };
        match output {
            coordinator::Output::Read { id } => {
                let rpc_timeout = self.member.state().settings.rpc_timeout();
                spawn(async move {
                    let ok = shared.consensus().read_index(rpc_timeout).await.is_ok();
                    shared.send(to_event(coordinator::Input::ReadDone { id, ok })).await;
                });
            }
            coordinator::Output::Reply { token, reply } => self.reply_to_renewal(token, reply),
            coordinator::Output::Send { to, order } => self.send_order(to, order, to_event),
            coordinator::Output::Propose { id, proposal } => {
                spawn(async move {
                    let text = shared.with_names(&proposal.to_string());
                    let applied = log_outcome(&text, shared.consensus().propose_local(*proposal, PROPOSE_TIMEOUT).await);
                    shared.send(to_event(coordinator::Input::Proposed { id, applied })).await;
                });
            }
            coordinator::Output::Transfer { to } => {
                spawn(async move {
                    if let Err(error) = shared.consensus().transfer_leadership(to, PROPOSE_TIMEOUT).await {
                        tracing::info!(to = %shared.name_of(to), %error, "Cannot transfer the Raft leadership");
                    }
                });
            }
            coordinator::Output::Log(line) => tracing::info!(term, "{}", shared.with_names(&line)),
        }
    }

    fn send_order(&mut self, to: MemberId, order: Order, to_event: impl Fn(coordinator::Input) -> Event + Send + 'static) {
        let ballot = order.ballot();
        tracing::debug!(%to, ?order, "Order");
        if to == self.shared.me {
            let token = self.new_token();
            self.pending_orders.insert(token, OrderCaller::Local(ballot));
            self.local_events.push_back(Event::Member(Box::new(member::Input::Order { token, order })));
            return;
        }
        let shared = Arc::clone(&self.shared);
        if to.is_source() {
            let Some(standby) = self.standby.clone() else { return };
            spawn(async move {
                let answer = standby.handle_order(order).await;
                shared.send(to_event(coordinator::Input::Answered { from: to, ballot, answer })).await;
            });
            return;
        }
        let rpc_timeout = match &order {
            Order::Freeze { .. } => FREEZE_TIMEOUT,
            Order::Demote { .. } => DEMOTE_TIMEOUT,
            _ => RPC_TIMEOUT,
        };
        spawn(async move {
            let reply = timeout(rpc_timeout, shared.consensus().call(to, PeerRequest::Order(order), rpc_timeout)).await;
            let answer = match reply {
                Ok(Ok(PeerReply::Answer(answer))) => Some(answer),
                other => {
                    tracing::debug!(%to, ?other, "The member did not answer the coordinator's command");
                    None
                }
            };
            if let Some(Answer::Refused { reason }) = &answer {
                tracing::info!(to = %shared.name_of(to), reason = shared.with_names(reason), "Order refused");
            }
            shared.send(to_event(coordinator::Input::Answered { from: to, ballot, answer })).await;
        });
    }

    /// Proposes the cluster's first Raft entry, from the first leader's configuration file.
    pub(crate) fn propose_bootstrap(&mut self) {
        let now = clock::now();
        let is_pending = self.bootstrap_proposed_at.is_some_and(|at| now.at_least_since(at) < PROPOSE_TIMEOUT);
        if self.member.state().created.is_some() || is_pending {
            return;
        }
        self.bootstrap_proposed_at = Some(now);
        let created = ClusterIdentity {
            name: self.config.cluster.clone(),
            cluster_id: regent_node::random::uuid(),
            generation: 1,
            engine: self.config.engine,
        };
        let (settings, members) = (self.config.settings.at_bootstrap(self.config.engine), self.config.member_infos());
        let command = match (self.config.move_in.as_ref().filter(|source| source.is_primary()), &self.shared.external) {
            (None, _) => Command::Create { created, settings, members },
            (Some(_), Some(_)) => Command::CreateStandby { created, settings, members },
            (Some(_), None) => {
                tracing::error!(
                    "Cannot bootstrap the cluster: a file named in `source` cannot be read. Fix it and restart this agent"
                );
                return;
            }
        };
        let shared = Arc::clone(&self.shared);
        spawn(async move {
            let text = command.to_string();
            let _outcome = log_outcome(&text, shared.consensus().propose_local(command, PROPOSE_TIMEOUT).await);
        });
    }
}
