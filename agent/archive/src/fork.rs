//! Forks: two copies of one cluster that write different data, such as a cloned VM or one that was reverted to a snapshot. No I/O.
//!
//! ```text
//!   <id>                  ▪▪▪▪▪▪▪▪▪│▪▪▪▪▪▪   the copy that wrote first keeps the history
//!   <id>-fork-<random>             └ ▪▪▪▪▪   the copy that finds those objects starts its own, and reads the older part here
//! ```
//!
//! Regent cannot know which copy is production. Until an operator chooses a fork to keep, both copies report the fork, and
//! restores must name a history.

use serde::{Deserialize, Serialize};

use crate::layout::EpochId;

const FORK_INFIX: &str = "-fork-";

/// Identifies one promotion of a primary. Copies of a cluster reuse the same epoch numbers, so their promotions are told apart by
/// the time recorded in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Promotion {
    #[serde(rename = "reign")]
    pub epoch_id: EpochId,
    /// When the promotion was proposed, in ms since 1970.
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
    /// The conflict that this copy's archiver found in the parent history.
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

/// The ID of the original history from which `history` forked, or `history` itself if it is not a fork.
#[must_use]
pub fn root(history: &str) -> &str {
    history.split_once(FORK_INFIX).map_or(history, |(root, _)| root)
}

/// The ID of a new fork.
#[must_use]
pub fn new_id(history: &str, random: u32) -> String {
    format!("{}{FORK_INFIX}{random:08x}", root(history))
}

/// Whether `id` is a well-formed fork ID of the history `root`. The check is strict, because IDs become part of paths.
#[must_use]
pub fn is_fork_of(id: &str, root: &str) -> bool {
    id.split_once(FORK_INFIX).is_some_and(|(parent, random)| parent == root && u32::from_str_radix(random, 16).is_ok())
}
