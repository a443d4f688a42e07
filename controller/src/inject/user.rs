//! The agent's OS user: the database's, or a separate one that the database container cannot impersonate.

use k8s_openapi::api::core::v1::PodSpec;

use super::adoption::Adoption;
use super::assigned::SOMEBODY;
use super::refusal::Refusal;

/// The annotation.
pub(crate) const NAME: &str = "regent.dev/agent-user";
/// What it says where nobody has asked for anything.
pub(crate) const PREFER_OWN: &str = "prefer-own";

/// The agent's own, beside all that images have. Pods with user namespaces know none above [`LAST`].
pub(super) const OWN: i64 = 64_008;
const LAST: i64 = 65_535;

/// What the annotation says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// One of its own.
    Own,
    /// The same, though on some volumes the agent's folder stays the database's user's.
    PreferOwn,
    /// The database's.
    Database,
}

/// Who it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentUser {
    /// The database's.
    Database,
    /// One of its own.
    Own {
        /// This one.
        user: i64,
        /// Whether the pod does not start on a volume that leaves the agent's folder to the database's user.
        insists: bool,
    },
    /// The database's again: this one opens to it what it has.
    Former(i64),
}

/// Reads the annotation.
pub(crate) fn read(value: &str) -> Result<Wanted, Refusal> {
    match value {
        "own" => Ok(Wanted::Own),
        PREFER_OWN => Ok(Wanted::PreferOwn),
        "database" => Ok(Wanted::Database),
        _ => Err(bad(value, format!("use own, {PREFER_OWN}, or database (the agent runs as the database's user)"))),
    }
}

fn bad(value: &str, wanted: String) -> Refusal {
    Refusal::BadAnnotation { name: NAME, value: value.to_owned(), wanted }
}

// === impl AgentUser ===

impl AgentUser {
    /// Beside a server of user `database`. `wanted`: what the annotation says, if it is there.
    pub(crate) fn of(wanted: Option<Wanted>, adoption: Option<Adoption>, database: i64, spec: &PodSpec) -> Result<Self, Refusal> {
        // Who is still to be given a user is only looked at.
        let Some(wanted) = wanted.filter(|_| database != SOMEBODY) else { return Ok(Self::Database) };
        // Of a range that a namespace has, the next one is the namespace's, too.
        let user = if database > LAST { database + 1 } else { OWN };
        if wanted == Wanted::Database || adoption == Some(Adoption::Return) {
            return Ok(Self::Former(user));
        }
        let of_pod = spec.security_context.as_ref().and_then(|pod| pod.run_as_user);
        let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let taken =
            all.find(|other| other.security_context.as_ref().and_then(|context| context.run_as_user).or(of_pod) == Some(user));
        match taken {
            Some(other) => Err(bad(
                if wanted == Wanted::Own { "own" } else { PREFER_OWN },
                format!(
                    "container '{}' runs as the user that the agent would have ({user}): give it another runAsUser",
                    other.name
                ),
            )),
            None => Ok(Self::Own { user, insists: wanted == Wanted::Own }),
        }
    }

    /// How `regent install`, as the database's user, leaves the agent's folder on the volume of the data.
    pub(crate) fn handover(self) -> Option<&'static str> {
        match self {
            Self::Database => None,
            Self::Own { .. } => Some("--share"),
            Self::Former(_) => Some("--take"),
        }
    }
}
