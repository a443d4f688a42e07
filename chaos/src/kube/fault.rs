//! The faults of the Kubernetes scenario.

use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL to the server in the primary's pod.
    KillServer,
    /// SIGKILL to the supervisor. It is the database container's first process, so all others die too.
    KillContainer,
    /// SIGKILL to the agent of the primary.
    KillAgent,
    /// Every agent container gets another image, the primary's last.
    UpgradeAgent,
    /// The primary's pod is deleted, with its grace period.
    DeletePod,
    /// The primary's pod is deleted without a grace period.
    ForceDelete,
    /// The primary's pod and its volumes are deleted.
    LoseVolume,
    /// Power cut of the primary's node.
    PowerOff,
    /// Power cut of every node that runs a member.
    PowerCut,
    /// The primary's node is drained.
    Drain,
    /// All pods are recreated one at a time, the primary's last.
    RollingUpdate,
    /// The StatefulSet is scaled down to one pod, and up again.
    Scale,
    /// The API server is down for a while, with no other fault.
    ApiDown,
    /// The database server is killed while the API server is down.
    ApiDownKill,
    /// The primary's pod is deleted while no controller serves the admission webhook.
    WebhookDown,
    /// A parameter that needs a restart of every server is changed in the `Database` resource.
    ChangeSettings,
    /// The `Database` changes its memory and CPU.
    ChangeResources,
    /// The `Database` requests a patch release, which is the same image under another tag.
    NewVersion,
    /// The `Database` changes a parameter outside its maintenance window. The window is then removed.
    RestartWindow,
    /// The `Database` requests larger volumes, which the storage class refuses, and then the old size.
    GrowVolumes,
    /// The `Database` adds one member, and removes it again.
    MoreMembers,
    /// The `Database` is stopped and started again.
    StopAndStart,
}

/// Faults in the order of injection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults(pub Vec<Fault>);

/// A fault's expected effect on the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedEffect {
    /// A primary serves in a later epoch.
    NewEpoch,
    /// The primary may or may not change, depending on which member recovers first.
    Either,
    /// The primary and its epoch must not change.
    SameEpoch,
}

impl Fault {
    /// Every fault that needs no `Database` resource.
    pub const ALL: [Self; 15] = [
        Self::KillServer,
        Self::KillContainer,
        Self::KillAgent,
        Self::UpgradeAgent,
        Self::DeletePod,
        Self::ForceDelete,
        Self::LoseVolume,
        Self::PowerOff,
        Self::PowerCut,
        Self::Drain,
        Self::RollingUpdate,
        Self::Scale,
        Self::ApiDown,
        Self::ApiDownKill,
        Self::WebhookDown,
    ];

    /// The faults that change the spec of a `Database`.
    pub const SPEC_CHANGES: [Self; 7] = [
        Self::ChangeSettings,
        Self::ChangeResources,
        Self::NewVersion,
        Self::RestartWindow,
        Self::GrowVolumes,
        Self::MoreMembers,
        Self::StopAndStart,
    ];

    pub(super) fn expected_effect(self) -> ExpectedEffect {
        match self {
            Self::ApiDown => ExpectedEffect::SameEpoch,
            Self::KillAgent | Self::UpgradeAgent | Self::PowerCut | Self::Scale => ExpectedEffect::Either,
            Self::GrowVolumes | Self::MoreMembers | Self::StopAndStart => ExpectedEffect::Either,
            _ => ExpectedEffect::NewEpoch,
        }
    }

    pub(super) fn stops_api_server(self) -> bool {
        matches!(self, Self::ApiDown | Self::ApiDownKill)
    }

    pub(super) fn help_line(self) -> String {
        format!("  {:<16} {}", self.to_string(), self.description())
    }

    fn description(self) -> &'static str {
        match self {
            Self::KillServer => "SIGKILL to the server in the primary's pod",
            Self::KillContainer => "SIGKILL to the database's container in the primary's pod",
            Self::KillAgent => "SIGKILL to the agent in the primary's pod",
            Self::UpgradeAgent => "each agent's container gets another image, the primary's as the last",
            Self::DeletePod => "the primary's pod is deleted",
            Self::ForceDelete => "the primary's pod is deleted by force, without grace",
            Self::LoseVolume => "the primary's pod and its volumes are deleted: it comes back empty, as a new member",
            Self::PowerOff => "power cut of the primary's node with all that is on it, and power on",
            Self::PowerCut => "power cut of all members' nodes at once with all that is on them, and power on",
            Self::Drain => "the primary's node is drained, and uncordoned",
            Self::RollingUpdate => "the StatefulSet is restarted, the primary's pod as the last",
            Self::Scale => "the StatefulSet is scaled down to one pod, and up again",
            Self::ApiDown => "the API server is stopped for a while: the primary must not be demoted",
            Self::ApiDownKill => "the API server is stopped, and the primary's server is killed",
            Self::WebhookDown => "the controller is scaled to 0, and the primary's pod is deleted",
            Self::ChangeSettings => "the Database changes max_connections: every server restarts",
            Self::ChangeResources => "the Database changes CPU and memory: every pod is recreated",
            Self::NewVersion => "the Database requests a patch release: the same image by a tag that ends in .99",
            Self::RestartWindow => "the Database changes a parameter outside its maintenance window, which is then removed",
            Self::GrowVolumes => "the Database requests larger volumes, which the class refuses, and then the old size",
            Self::MoreMembers => "the Database adds one member, and removes it again",
            Self::StopAndStart => "the Database is stopped and started again",
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillServer => "kill-server",
            Self::KillContainer => "kill-container",
            Self::KillAgent => "kill-agent",
            Self::UpgradeAgent => "upgrade-agent",
            Self::DeletePod => "delete-pod",
            Self::ForceDelete => "force-delete",
            Self::LoseVolume => "lose-volume",
            Self::PowerOff => "power-off",
            Self::PowerCut => "power-cut",
            Self::Drain => "drain",
            Self::RollingUpdate => "rolling-update",
            Self::Scale => "scale",
            Self::ApiDown => "api-down",
            Self::ApiDownKill => "api-down-kill",
            Self::WebhookDown => "webhook-down",
            Self::ChangeSettings => "change-settings",
            Self::ChangeResources => "change-resources",
            Self::NewVersion => "new-version",
            Self::RestartWindow => "window",
            Self::GrowVolumes => "grow",
            Self::MoreMembers => "more-members",
            Self::StopAndStart => "sleep",
        })
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = || Self::ALL.into_iter().chain(Self::SPEC_CHANGES);
        let known = || all().map(|fault| fault.to_string()).collect::<Vec<_>>().join(", ");
        all()
            .find(|fault| fault.to_string() == text)
            .ok_or_else(|| format!("unknown fault '{text}': use all, or some of {}", known()))
    }
}

impl FromStr for Faults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => Ok(Self(Fault::ALL.to_vec())),
            "odd" | "even" => Ok(Self(Fault::ALL.into_iter().skip(usize::from(text == "even")).step_by(2).collect())),
            _ => text.split(',').map(|one| one.trim().parse()).collect::<Result<_, _>>().map(Self),
        }
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.0.iter().map(Fault::to_string).collect();
        f.write_str(&names.join(", "))
    }
}
