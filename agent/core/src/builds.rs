//! The Regent builds that a member runs. Differing builds reveal an unfinished upgrade.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One build of Regent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Build {
    pub version: String,
    /// The abbreviated commit, or `unknown`.
    pub commit: String,
}

/// The builds of one member's processes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Builds {
    pub agent: Build,
    /// The supervisor's build. `None` on a witness, and until the supervisor has answered.
    pub supervisor: Option<Build>,
    /// Whether the agent's binary was replaced on disk since its start.
    pub agent_replaced: bool,
    /// Whether the database server's binary was replaced on disk since its start.
    pub server_replaced: bool,
}

impl Build {
    #[must_use]
    pub fn new(version: &str, commit: &str) -> Self {
        Self { version: version.to_owned(), commit: commit.to_owned() }
    }
}

impl Default for Build {
    /// Stands for any release too old to report its build. All such releases have version 0.1.0.
    fn default() -> Self {
        Self::new("0.1.0", "unknown")
    }
}

impl fmt::Display for Build {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} ({})", self.version, self.commit)
    }
}
