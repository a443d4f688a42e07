//! Forks: two copies of one cluster that write different data, such as a cloned VM or one that was reverted to a snapshot. Pure.
//!
//! ```text
//!   <id>                  ▪▪▪▪▪▪▪▪▪│▪▪▪▪▪▪   the copy that wrote first keeps the history
//!   <id>-fork-<random>             └ ▪▪▪▪▪   the copy that finds those objects starts its own, and reads the older part here
//! ```
//!
//! Regent cannot know which copy is production. Both report the fork, and restores need a named history, until an operator keeps one.

use serde::{Deserialize, Serialize};

use crate::layout::EpochId;

const INFIX: &str = "-fork-";

/// One promotion of a primary. Copies of a cluster repeat each other's epochs, but not the time in their Raft logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Promotion {
    #[serde(rename = "reign")]
    pub epoch_id: EpochId,
    /// When it was proposed, in ms since 1970.
    pub at_ms: u64,
}

/// Where a backup history forked from another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fork {
    /// The ID of the parent history.
    #[serde(rename = "of")]
    pub parent: String,
    /// This copy's last WAL or binlog object in the parent history.
    pub last: Option<(EpochId, u64)>,
    /// The conflict that its archiver found there.
    #[serde(rename = "why")]
    pub reason: String,
    /// The promotion of the primary that detected the fork.
    #[serde(rename = "noticed_in")]
    pub detected_in: Option<Promotion>,
}

impl Promotion {
    #[must_use]
    pub fn new(epoch_id: EpochId, at_ms: u64) -> Self {
        Self { epoch_id, at_ms }
    }
}

/// The history from which this one and its other forks descend. For a history without forks that is itself.
#[must_use]
pub fn root(history: &str) -> &str {
    history.split_once(INFIX).map_or(history, |(root, _)| root)
}

/// The ID of a new fork.
#[must_use]
pub fn id(history: &str, random: u32) -> String {
    format!("{}{INFIX}{random:08x}", root(history))
}

/// Whether `id` is a well-formed fork of the history `root`. It becomes part of paths.
#[must_use]
pub fn is_fork_of(id: &str, root: &str) -> bool {
    id.split_once(INFIX).is_some_and(|(parent, random)| parent == root && u32::from_str_radix(random, 16).is_ok())
}
