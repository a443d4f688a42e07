//! The agent's OS user: the database's, or a separate one that the database container cannot impersonate.

use k8s_openapi::api::core::v1::PodSpec;

use super::adoption::Adoption;
use super::assigned_user::PLACEHOLDER_UID;
use super::refusal::Refusal;

pub(crate) const ANNOTATION: &str = "regent.dev/agent-user";
/// The annotation's value if the user made no choice.
pub(crate) const PREFER_OWN: &str = "prefer-own";

/// The agent's separate UID, which images do not use. Pods with user namespaces have no UID above [`MAX_UID`].
pub(super) const AGENT_UID: i64 = 64_008;
const MAX_UID: i64 = 65_535;

/// The annotation's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UserMode {
    /// A separate user.
    Own,
    /// A separate user, but on some volumes the database's user keeps owning the agent's directory.
    PreferOwn,
    /// The database's user.
    Database,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentUser {
    /// The database's user.
    Database,
    /// A separate user.
    Own {
        user: i64,
        /// Whether the pod fails to start if the volume does not let this user own the agent's directory.
        strict: bool,
    },
    /// Reverts to the database's user. This former UID first shares its files.
    Former(i64),
}

pub(crate) fn parse(value: &str) -> Result<UserMode, Refusal> {
    match value {
        "own" => Ok(UserMode::Own),
        PREFER_OWN => Ok(UserMode::PreferOwn),
        "database" => Ok(UserMode::Database),
        _ => Err(bad(value, format!("use own, {PREFER_OWN}, or database (the agent runs as the database's user)"))),
    }
}

fn bad(value: &str, hint: String) -> Refusal {
    Refusal::BadAnnotation { name: ANNOTATION, value: value.to_owned(), wanted: hint }
}

impl AgentUser {
    /// `db_uid` is the server's user. `mode` is the annotation, if it is set.
    pub(crate) fn of(mode: Option<UserMode>, adoption: Option<Adoption>, db_uid: i64, spec: &PodSpec) -> Result<Self, Refusal> {
        // A template without an assigned UID is only validated.
        let Some(mode) = mode.filter(|_| db_uid != PLACEHOLDER_UID) else { return Ok(Self::Database) };
        // In a namespace's assigned UID range, the next UID also belongs to the namespace.
        let user = if db_uid > MAX_UID { db_uid + 1 } else { AGENT_UID };
        if mode == UserMode::Database || adoption == Some(Adoption::Return) {
            return Ok(Self::Former(user));
        }
        let pod_uid = spec.security_context.as_ref().and_then(|pod| pod.run_as_user);
        let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let taken =
            all.find(|other| other.security_context.as_ref().and_then(|context| context.run_as_user).or(pod_uid) == Some(user));
        match taken {
            Some(other) => Err(bad(
                if mode == UserMode::Own { "own" } else { PREFER_OWN },
                format!(
                    "container '{}' runs as the user that the agent would have ({user}): give it another runAsUser",
                    other.name
                ),
            )),
            None => Ok(Self::Own { user, strict: mode == UserMode::Own }),
        }
    }

    /// The flag with which `regent install`, running as the database's user, shares or takes the agent's directory.
    pub(crate) fn install_flag(self) -> Option<&'static str> {
        match self {
            Self::Database => None,
            Self::Own { .. } => Some("--share"),
            Self::Former(_) => Some("--take"),
        }
    }
}
