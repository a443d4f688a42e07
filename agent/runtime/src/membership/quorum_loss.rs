//! Recovery from quorum loss. The user declares the other members lost, and this agent restarts as the only voter.
//!
//! ```text
//!   request ──► all others unreachable? ──► write a marker ──► fence the server, exit
//!   next start with the marker ──► all others unreachable? ──► the only voter, in the next generation
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use regent_core::{MemberId, Reason, quorum_loss};
use regent_node::config::Config;
use regent_sys::file::write_private;
use regent_sys::fs;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::joining::{Membership, raft_dir};
use crate::event_loop::start::die;
use crate::shared::Shared;

/// Beside the Raft directory.
const NOTE: &str = "alone.json";
/// A member that is not lost takes a connection within this.
const CONNECT: Duration = Duration::from_secs(3);
/// The one who asked gets the answer before the agent ends.
const ANSWER: Duration = Duration::from_millis(300);

/// Whom a person has given up.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LostMembers {
    /// Where their agents were.
    addresses: BTreeMap<MemberId, String>,
    /// The highest id that this member knows of.
    highest: MemberId,
}

// === impl LostMembers ===

impl LostMembers {
    /// All but this member, if these are who was named and nobody is there.
    ///
    /// # Errors
    /// In words, why this member cannot go on without them.
    pub(crate) async fn named(shared: &Shared, named: &BTreeSet<MemberId>) -> Result<Self, String> {
        let state = Arc::clone(&shared.consensus().state().borrow().state);
        let lost = Self { addresses: quorum_loss::given_up(&state, shared.me, named)?, highest: state.highest_id() };
        lost.check_unreachable().await.map(|()| lost)
    }

    /// A TCP connection is enough: a member whose certificate is refused is not lost.
    async fn check_unreachable(&self) -> Result<(), String> {
        let connects = self.addresses.values().map(|address| timeout(CONNECT, TcpStream::connect(address)));
        let there = join_all(connects).await.into_iter().map(|connected| matches!(connected, Ok(Ok(_))));
        quorum_loss::check_unreachable(self.addresses.keys().zip(there).filter(|(_, there)| *there).map(|(id, _)| *id))
    }

    /// Ends the agent; the next one goes on alone.
    pub(crate) fn give_up(&self, shared: &Arc<Shared>) -> anyhow::Result<()> {
        let path = shared.home.join(NOTE);
        if let Err(error) = serde_json::to_vec(self).map_err(io::Error::from).and_then(|text| write_private(&path, &text)) {
            let _ = fs::remove_file(&path);
            return Err(error).with_context(|| format!("cannot write {}", path.display()));
        }
        let shared = Arc::clone(shared);
        tokio::spawn(async move {
            sleep(ANSWER).await;
            let why = "the other members were declared lost: the next start continues without them";
            if shared.serving.load(Ordering::Relaxed) {
                die(&shared, why).await;
            }
            // A replica's server runs on: it may be the one that is promoted.
            tracing::error!(why, "{}", Reason::AgentAborted.tag("The agent ends"));
            std::process::exit(70)
        });
        Ok(())
    }

    fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        match fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).with_context(|| format!("cannot parse {}", path.display())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }
}

/// Before Raft begins: what the note of an earlier agent says, unless somebody has come back since.
pub(crate) async fn obey(config: &Config, place: &Membership) -> anyhow::Result<()> {
    let path = config.directory.join(NOTE);
    let Some(lost) = LostMembers::read(&path)? else { return Ok(()) };
    if let Err(why) = lost.check_unreachable().await {
        tracing::warn!(why, "Cancelled the recovery from quorum loss: a member declared lost is reachable again");
    } else {
        tracing::warn!(?lost, "Recovering from quorum loss: the other members were declared lost");
        let address = config.own_info().peer_address;
        regent_consensus::go_on_alone(&raft_dir(config), place.id, &config.cluster, &address, lost.highest).await?;
    }
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
}
