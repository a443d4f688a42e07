//! The input of the checks. A fact that could not be read carries the reason.

use regent_access::address_rules::AddressRules;
use regent_core::power_fencing::FencingStatus;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{MemberId, Settings};
use serde::Deserialize;

pub(super) type Fact<T> = Result<T, Missing>;

/// Why a fact could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Missing {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Denied(String),
    #[error("the agent does not report it")]
    NotReported,
    #[error("{0}")]
    BadReply(String),
}

pub(super) struct Facts {
    /// This machine's clock, in Unix milliseconds.
    pub(super) now_ms: i64,
    /// The most current view among the agents. `None` if no agent responded.
    pub(super) cluster: Option<ClusterView>,
    /// One for each address that was queried.
    pub(super) agents: Vec<Agent>,
    /// `None` if the members' network is out of reach, as through `kubectl`.
    pub(super) ports: Option<Vec<Port>>,
    pub(super) parameters: Fact<crate::parameters::Report>,
}

/// The replies from one API address.
pub(super) struct Agent {
    pub(super) address: String,
    pub(super) cluster: Fact<ClusterView>,
    pub(super) own_status: Fact<OwnStatus>,
    pub(super) clock: Fact<ClockOffset>,
    pub(super) settings: Fact<Settings>,
    pub(super) address_rules: Fact<AddressRules>,
    pub(super) backups: Fact<crate::backup::Status>,
    pub(super) router: Fact<RouterPorts>,
    pub(super) fencing: Fact<FencingStatus>,
}

/// The reply to `GET /patroni`, which tells which member an agent is.
#[derive(Deserialize)]
pub(super) struct OwnStatus {
    #[serde(rename = "regent")]
    pub(super) member: MemberView,
    #[serde(rename = "patroni")]
    pub(super) build: Build,
}

#[derive(Deserialize)]
pub(super) struct Build {
    pub(super) version: String,
}

/// The reply to `GET /endpoints`.
#[derive(Default, Deserialize)]
pub(super) struct RouterPorts {
    pub(super) read_write_port: Option<u16>,
    pub(super) read_only_port: Option<u16>,
    pub(super) virtual_ip: Option<VirtualIp>,
}

#[derive(Deserialize)]
pub(super) struct VirtualIp {
    pub(super) address: std::net::IpAddr,
    pub(super) is_held: bool,
    pub(super) keepalived_runs: bool,
}

/// An agent's clock is `ahead_ms ± error_ms` ahead of this machine's.
#[derive(Clone, Copy, Default)]
pub(super) struct ClockOffset {
    pub(super) ahead_ms: i64,
    pub(super) error_ms: i64,
}

/// The result of one port probe.
pub(super) struct Port {
    pub(super) member: MemberId,
    pub(super) purpose: &'static str,
    pub(super) address: String,
    pub(super) error: Option<String>,
}

impl Facts {
    /// The members to check. Omits the source server of a migration or standby cluster, which the status lists like a member. It
    /// has no agent and is never contacted.
    pub(super) fn members(&self) -> impl Iterator<Item = &MemberView> {
        self.cluster.iter().flat_map(|view| &view.members).filter(|member| !member.id.is_source())
    }

    /// Whether `agent` belongs to another cluster.
    pub(super) fn is_foreign(&self, agent: &Agent) -> bool {
        let views = agent.cluster.as_ref().ok().zip(self.cluster.as_ref());
        views.is_some_and(|(other, main)| !other.cluster_id.is_empty() && other.cluster_id != main.cluster_id)
    }

    /// The agent that identified itself as `member`, at any address.
    pub(super) fn agent(&self, member: &MemberView) -> Fact<&Agent> {
        let is_match =
            |agent: &&Agent| agent.own_status.as_ref().is_ok_and(|own| own.member.id == member.id) && !self.is_foreign(agent);
        self.agents.iter().find(is_match).ok_or_else(|| {
            let at_address = self.agents.iter().find(|agent| agent.address == member.api_address);
            let error = at_address.and_then(|agent| agent.own_status.as_ref().err().cloned());
            error.unwrap_or_else(|| Missing::Unreachable("another agent answers at its address".to_owned()))
        })
    }

    /// One fact from the agent of `member`.
    pub(super) fn get<T>(&self, member: &MemberView, fact: impl Fn(&Agent) -> &Fact<T>) -> Fact<&T> {
        fact(self.agent(member)?).as_ref().map_err(Clone::clone)
    }

    /// The status that `member` itself reports. The Raft leader's view may be stale, because it keeps the last report of a member
    /// that is gone.
    pub(super) fn own_view(&self, member: &MemberView) -> Fact<&MemberView> {
        Ok(&self.get(member, |agent| &agent.own_status)?.member)
    }

    /// Whether the agent of `member` predates `GET /endpoints`. The version number does not distinguish those releases.
    pub(super) fn is_older_release(&self, member: &MemberView) -> bool {
        matches!(self.get(member, |agent| &agent.router), Err(Missing::NotReported))
    }

    /// The present time by the clock of `member`, so that a wrong clock does not also make its timestamps look old.
    pub(super) fn now_ms_of(&self, member: &MemberView) -> u64 {
        let ahead_ms = self.get(member, |agent| &agent.clock).map_or(0, |clock| clock.ahead_ms);
        u64::try_from(self.now_ms + ahead_ms).unwrap_or(0)
    }
}
