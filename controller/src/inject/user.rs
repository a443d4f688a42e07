//! The agent's OS user: the database's, or a separate one that the database container cannot impersonate.

use k8s_openapi::api::core::v1::PodSpec;

use super::adoption::Adoption;
use super::assigned_user::PLACEHOLDER_UID;
use super::refusal::Refusal;

pub(crate) const ANNOTATION: &str = "regent.dev/agent-user";
/// The annotation's value that a new `Database` gets by default.
pub(crate) const PREFER_OWN: &str = "prefer-own";

/// The agent's UID when it runs as a separate user. Images do not use this UID. It is below [`MAX_UID`], the highest UID in a pod
/// with a user namespace.
pub(super) const AGENT_UID: i64 = 64_008;
const MAX_UID: i64 = 65_535;

/// The annotation's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UserMode {
    Separate,
    /// A separate user. If the volume does not let that user own the agent's directory, the database's user stays the owner and
    /// the agent uses group access.
    PreferSeparate,
    /// The database's user.
    Database,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentUser {
    /// The database's user.
    Database,
    Separate {
        user: i64,
        /// Whether the pod fails to start if the volume does not let this user own the agent's directory.
        must_own_dir: bool,
    },
    /// Reverts to the database's user. Holds the agent's former UID, which must first give the group access to the agent's files.
    RevertingFrom(i64),
}

pub(crate) fn parse(value: &str) -> Result<UserMode, Refusal> {
    match value {
        "own" => Ok(UserMode::Separate),
        PREFER_OWN => Ok(UserMode::PreferSeparate),
        "database" => Ok(UserMode::Database),
        _ => {
            Err(invalid_annotation(value, format!("use own, {PREFER_OWN}, or database (the agent runs as the database's user)")))
        }
    }
}

fn invalid_annotation(value: &str, hint: String) -> Refusal {
    Refusal::BadAnnotation { name: ANNOTATION, value: value.to_owned(), wanted: hint }
}

impl AgentUser {
    /// Chooses the agent's user. `db_uid` is the database server's UID. `mode` is the value of [`ANNOTATION`], if it is set.
    pub(crate) fn of(mode: Option<UserMode>, adoption: Option<Adoption>, db_uid: i64, spec: &PodSpec) -> Result<Self, Refusal> {
        // A template that has no platform-assigned UID yet is only validated, so it needs no separate user.
        let Some(mode) = mode.filter(|_| db_uid != PLACEHOLDER_UID) else { return Ok(Self::Database) };
        // A high UID comes from the namespace's assigned range (OpenShift), so use the next UID of that range.
        let user = if db_uid > MAX_UID { db_uid + 1 } else { AGENT_UID };
        if mode == UserMode::Database || adoption == Some(Adoption::Return) {
            return Ok(Self::RevertingFrom(user));
        }
        let pod_uid = spec.security_context.as_ref().and_then(|pod| pod.run_as_user);
        let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let taken =
            all.find(|other| other.security_context.as_ref().and_then(|context| context.run_as_user).or(pod_uid) == Some(user));
        match taken {
            Some(other) => Err(invalid_annotation(
                if mode == UserMode::Separate { "own" } else { PREFER_OWN },
                format!(
                    "container '{}' runs as the user that the agent would have ({user}): give it another runAsUser",
                    other.name
                ),
            )),
            None => Ok(Self::Separate { user, must_own_dir: mode == UserMode::Separate }),
        }
    }

    /// The flag with which `regent install`, running as the database's user, opens the agent's directory to the group (`--share`)
    /// or takes ownership of it (`--take`).
    pub(crate) fn install_flag(self) -> Option<&'static str> {
        match self {
            Self::Database => None,
            Self::Separate { .. } => Some("--share"),
            Self::RevertingFrom(_) => Some("--take"),
        }
    }
}
