//! The events that the loop receives, all through one queue.

use std::time::Duration;

use regent_core::message::{Announce, Answer, Notice, Order, Renew, RenewReply};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Epoch, MemberId, coordinator, member};
use tokio::sync::oneshot;

#[derive(Debug)]
pub(crate) enum Event {
    Member(Box<member::Input>),
    /// The Unix time in ms at which the latest server status was queried.
    StatusPolled(u64),
    /// Ignored unless this agent is still the Raft leader in `term`.
    Coordinator {
        term: u64,
        input: Box<coordinator::Input>,
    },
    /// A lease renewal from another agent.
    Renew(Box<Renew>, oneshot::Sender<RenewReply>),
    /// A command, such as a demotion, from the coordinator on the Raft leader.
    Order(Order, oneshot::Sender<Answer>),
    /// An urgent report to the coordinator, such as the exit of the primary's server. The reply says whether this agent is the
    /// Raft leader.
    Notice(Notice, oneshot::Sender<bool>),
    /// The primary announces its address and whether it is writable, for the router.
    Announce(Announce),
    GetMember(oneshot::Sender<MemberView>),
    /// Requests the cluster status as this agent knows it.
    GetCluster(oneshot::Sender<ClusterView>),
    /// Like `GetCluster`, with only the newest history entries.
    GetClusterBrief(oneshot::Sender<ClusterView>),
    LeaderView(Box<ClusterView>),
    /// Milliseconds since a quorum last confirmed the leader.
    QuorumAge(u64),
    /// Reclone progress, 0..=1.
    RecloneProgress(f64),
    /// A probe's name, its duration in ms and, if it failed, the fault and the message.
    ProbeResult(&'static str, f64, Option<(&'static str, String)>),
    /// The primary Service now points to this member for this epoch. The duration counts from when the server became writable.
    ServicePublished(Epoch, Duration),
    /// An operator requested a reclone.
    Reclone,
    /// Asks what would block a switchover now.
    CheckSwitchover(Option<MemberId>, oneshot::Sender<Option<String>>),
    /// A rolling restart requests a restart of the server, or withdraws the request.
    RestartServer(bool),
    /// Probes fail because clients have used up a resource of the server.
    ResourceExhausted,
    /// A start has failed, and the data directory is empty.
    DataDirEmpty,
    Fencing(super::FencingEvent),
    /// The agent or its supervisor received SIGTERM.
    Stop,
}
