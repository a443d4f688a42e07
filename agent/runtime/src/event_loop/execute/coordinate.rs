//! Executes the coordinator's outputs, and proposes the cluster's first Raft entry.

use std::sync::Arc;
use std::time::Duration;

use regent_core::message::{Answer, Order, PeerReply, PeerRequest};
use regent_core::state::{ClusterIdentity, Command};
use regent_core::{MemberId, coordinator, member};
use regent_node::clock;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{PROPOSE_TIMEOUT, log_outcome, spawn};
use crate::event_loop::{Event, OrderCaller, Runtime};

/// While an order awaits its answer, it is repeated at most this often. Each copy would need a connection of its own.
const UNANSWERED_ORDER_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct SentOrder {
    order: Order,
    at: Instant,
    /// Closed when the call has ended.
    call: oneshot::Sender<()>,
}

impl SentOrder {
    fn makes_needless(&self, copy: &Order, retry: Duration) -> bool {
        self.order == *copy && !self.call.is_closed() && self.at.elapsed() < retry
    }
}

impl Runtime {
    pub(crate) fn execute_coordinator_output(&mut self, term: u64, output: coordinator::Output) {
        let shared = Arc::clone(&self.shared);
        let to_event = move |input: coordinator::Input| Event::Coordinator { term, input: Box::new(input) };
        match output {
            coordinator::Output::Read { id } => {
                let lease = self.member.state().settings.lease();
                spawn(async move {
                    let ok = shared.consensus().read_index(lease).await.is_ok();
                    shared.send(to_event(coordinator::Input::ReadDone { id, ok })).await;
                });
            }
            coordinator::Output::Reply { token, reply } => self.reply_to_renewal(token, reply),
            coordinator::Output::Send { to, order } => self.send_order(to, order, to_event),
            coordinator::Output::Propose { id, proposal } => {
                spawn(async move {
                    let text = shared.with_names(&proposal.to_string());
                    let applied =
                        log_outcome(&text, shared.consensus().propose_local(*proposal, shared.deadline(PROPOSE_TIMEOUT)).await);
                    shared.send(to_event(coordinator::Input::Proposed { id, applied })).await;
                });
            }
            // Of two members only the first votes, and it stays the leader.
            coordinator::Output::Transfer { .. } if shared.consensus().voters().sole_voter().is_some() => {}
            coordinator::Output::Transfer { to } => {
                tracing::info!(term, to = %shared.name_of(to), "Moving the Raft leadership off a primary or a standby's witness");
                spawn(async move {
                    if let Err(error) = shared.consensus().transfer_leadership(to, shared.deadline(PROPOSE_TIMEOUT)).await {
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
        if self.sent_orders.get(&to).is_some_and(|sent| sent.makes_needless(&order, shared.deadline(UNANSWERED_ORDER_RETRY))) {
            return;
        }
        let (call, running) = oneshot::channel();
        self.sent_orders.insert(to, SentOrder { order: order.clone(), at: Instant::now(), call });
        // The coordinator has deadlines of its own, so any answer is welcome.
        let settings = &self.member.state().settings;
        let timeout = match order {
            Order::Freeze { .. } | Order::Demote { .. } => settings.slow_step_timeout(),
            _ => settings.patience(),
        };
        spawn(async move {
            let reply = shared.consensus().call(to, PeerRequest::Order(order), timeout).await;
            drop(running);
            let answer = match reply {
                Ok(PeerReply::Answer(answer)) => Some(answer),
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
