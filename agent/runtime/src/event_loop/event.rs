//! The events that the loop receives, all through one queue.

use std::time::Duration;

use regent_core::message::{Announce, Answer, Notice, Order, Renew, RenewReply};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Epoch, MemberId, coordinator, member};
use tokio::sync::oneshot;

/// One event of the loop.
#[derive(Debug)]
pub(crate) enum Event {
    /// For the member's decisions.
    Member(Box<member::Input>),
    /// The last status of the server was asked for then, ms since 1970.
    StatusOf(u64),
    /// For the coordinator's decisions, if this agent is leader still in this term.
    Coordinator {
        /// The term in which it was asked.
        term: u64,
        /// What happened.
        input: Box<coordinator::Input>,
    },
    /// Another agent renews, and waits for the answer.
    Renew(Box<Renew>, oneshot::Sender<RenewReply>),
    /// A coordinator orders, and waits for the answer.
    Order(Order, oneshot::Sender<Answer>),
    /// A member tells the coordinator.
    Notice(Notice, oneshot::Sender<bool>),
    /// News for the router.
    Announce(Announce),
    /// Somebody wants to see this member.
    ShowMember(oneshot::Sender<MemberView>),
    /// Somebody wants to see the cluster as this agent knows it.
    ShowCluster(oneshot::Sender<ClusterView>),
    /// The same with no more of the history than its newest entries.
    ShowPresent(oneshot::Sender<ClusterView>),
    /// The leader's picture of the cluster.
    LeaderView(Box<ClusterView>),
    /// A majority confirmed the leader this long ago, ms.
    Quorum(u64),
    /// How far a reclone has come, 0..=1.
    Progress(f64),
    /// A probe ended: name, milliseconds, fault and words where it failed.
    ProbeResult(&'static str, f64, Option<(&'static str, String)>),
    /// The primary Service leads here, in this epoch, so long after the server became writable.
    Published(Epoch, Duration),
    /// A person asked for a copy.
    Reinit,
    /// Whether a switchover would be possible now.
    Obstacle(Option<MemberId>, oneshot::Sender<Option<String>>),
    /// SIGTERM, or the supervisor's.
    Stop,
}
