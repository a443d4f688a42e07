//! What can be done to a primary on a Kubernetes.

use std::fmt;
use std::str::FromStr;

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL to the server in the primary's pod.
    KillServer,
    /// SIGKILL to the first process of the database's container: the supervisor, and with it all others.
    KillContainer,
    /// SIGKILL to the agent of the primary.
    KillAgent,
    /// Every agent's container is replaced by one of another image, the primary's as the last.
    UpgradeAgent,
    /// The pod is deleted, with its grace period.
    DeletePod,
    /// The pod is deleted without one.
    ForceDelete,
    /// The pod is deleted, and its volumes with all that is on them.
    LoseVolume,
    /// Power cut of the pod's node.
    PowerOff,
    /// Power cut of every node that has a pod.
    PowerCut,
    /// The pod's node is drained.
    Drain,
    /// All pods are made anew, one after the other, the primary's as the last.
    RollingUpdate,
    /// The StatefulSet is scaled down to one pod, and up again.
    Scale,
    /// The API server is away for a while, nothing else happens.
    ApiDown,
    /// The API server is away, and the server is killed.
    ApiDownKill,
    /// No controller answers for the webhook, and the pod is deleted.
    WebhookDown,
    /// The object of kind `Database` asks for another setting, with which every server starts anew.
    ChangeSettings,
    /// It asks for another memory, and for other processors.
    ChangeResources,
    /// It asks for a patch release: the servers' image by another tag.
    NewVersion,
    /// It asks for another setting, and may restart servers at another hour only; then at any.
    Window,
    /// It asks for larger volumes where the class cannot give any, and for the old ones again.
    Grow,
    /// It asks for one member more, and then for as many as before.
    MoreMembers,
    /// It is put to sleep, and woken.
    Sleep,
}

/// Several, in the order in which they are carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults(pub Vec<Fault>);

/// What must become of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// Somebody serves in a later epoch.
    Change,
    /// The same goes on, or another one serves: depends on who is back first.
    Either,
    /// The same goes on in the same epoch: everything else is a defect.
    Nothing,
}

// === impl Fault ===

impl Fault {
    /// Every fault.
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

    /// What can be asked of an object of kind `Database`.
    pub const WISHES: [Self; 7] =
        [Self::ChangeSettings, Self::ChangeResources, Self::NewVersion, Self::Window, Self::Grow, Self::MoreMembers, Self::Sleep];

    pub(super) fn expected(self) -> Expected {
        match self {
            Self::ApiDown => Expected::Nothing,
            Self::KillAgent | Self::UpgradeAgent | Self::PowerCut | Self::Scale => Expected::Either,
            Self::Grow | Self::MoreMembers | Self::Sleep => Expected::Either,
            _ => Expected::Change,
        }
    }

    /// Whether the API server is away meanwhile.
    pub(super) fn without_api(self) -> bool {
        matches!(self, Self::ApiDown | Self::ApiDownKill)
    }

    /// For people: its name, and what is done.
    pub(super) fn line(self) -> String {
        format!("  {:<16} {}", self.to_string(), self.deed())
    }

    fn deed(self) -> &'static str {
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
            Self::Scale => "the StatefulSet is scaled to one pod, whose member is left alone, and back",
            Self::ApiDown => "the API server is stopped for a while: nobody may be demoted",
            Self::ApiDownKill => "the API server is stopped, and the primary's server is killed",
            Self::WebhookDown => "the controller is scaled to 0, and the primary's pod is deleted",
            Self::ChangeSettings => "the Database asks for another max_connections: every server starts anew",
            Self::ChangeResources => "the Database asks for other processors and memory: every pod is made anew",
            Self::NewVersion => "the Database asks for a patch release: the same image by a tag that ends in .99",
            Self::Window => "the Database asks for another setting at a later hour, and then for now",
            Self::Grow => "the Database asks for larger volumes, which the class refuses, and for the old ones",
            Self::MoreMembers => "the Database asks for one member more, and for as many as before",
            Self::Sleep => "the Database is put to sleep, and woken",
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
            Self::Window => "window",
            Self::Grow => "grow",
            Self::MoreMembers => "more-members",
            Self::Sleep => "sleep",
        })
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = || Self::ALL.into_iter().chain(Self::WISHES);
        let known = || all().map(|fault| fault.to_string()).collect::<Vec<_>>().join(", ");
        all()
            .find(|fault| fault.to_string() == text)
            .ok_or_else(|| format!("unknown fault '{text}': say all, or some of {}", known()))
    }
}

// === impl Faults ===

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
