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
use crate::event_loop::start::fence_and_exit;
use crate::shared::Shared;

/// The file that requests the recovery at the next start. It is stored next to the Raft directory.
const RECOVERY_MARKER: &str = "alone.json";
/// A member that accepts no connection within this time counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Lets the API send its reply before the agent exits.
const EXIT_DELAY: Duration = Duration::from_millis(300);

/// The members that an operator has declared lost.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LostMembers {
    /// Their agents' peer addresses.
    addresses: BTreeMap<MemberId, String>,
    /// The highest id that this member knows of.
    highest: MemberId,
}

impl LostMembers {
    /// Fails unless `named` lists exactly all other members, and none of them is reachable.
    pub(crate) async fn validate(shared: &Shared, named: &BTreeSet<MemberId>) -> Result<Self, String> {
        let state = shared.state();
        let lost = Self { addresses: quorum_loss::lost_members(&state, shared.me, named)?, highest: state.highest_id() };
        lost.check_unreachable().await.map(|()| lost)
    }

    /// Fails if a member accepts a TCP connection. TLS is not tried, because a member with a bad certificate is not lost.
    async fn check_unreachable(&self) -> Result<(), String> {
        let connects = self.addresses.values().map(|address| timeout(CONNECT_TIMEOUT, TcpStream::connect(address)));
        let is_up = join_all(connects).await.into_iter().map(|connected| matches!(connected, Ok(Ok(_))));
        quorum_loss::check_unreachable(self.addresses.keys().zip(is_up).filter(|(_, is_up)| *is_up).map(|(id, _)| *id))
    }

    /// Writes the marker and exits. The next agent process starts as the only voter.
    pub(crate) fn start_recovery(&self, shared: &Arc<Shared>) -> anyhow::Result<()> {
        let path = shared.agent_dir.join(RECOVERY_MARKER);
        if let Err(error) = serde_json::to_vec(self).map_err(io::Error::from).and_then(|text| write_private(&path, &text)) {
            let _ = fs::remove_file(&path);
            return Err(error).with_context(|| format!("cannot write {}", path.display()));
        }
        let shared = Arc::clone(shared);
        crate::task::spawn(async move {
            sleep(EXIT_DELAY).await;
            let reason = "the other members were declared lost: the next start continues without them";
            if shared.serving.load(Ordering::Relaxed) {
                fence_and_exit(&shared, reason).await;
            }
            // A replica's server keeps running, because it may be promoted.
            tracing::error!(reason, "{}", Reason::AgentAborted.tag("The agent is exiting"));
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

/// Completes a requested recovery before Raft starts, unless a lost member is reachable again.
pub(crate) async fn finish_recovery(config: &Config, membership: &Membership) -> anyhow::Result<()> {
    let path = config.directory.join(RECOVERY_MARKER);
    let Some(lost) = LostMembers::read(&path)? else { return Ok(()) };
    if let Err(reason) = lost.check_unreachable().await {
        tracing::warn!(reason, "Cancelled the recovery from quorum loss: a member declared lost is reachable again");
    } else {
        tracing::warn!(?lost, "Recovering from quorum loss: the other members were declared lost");
        let address = config.own_info().peer_address;
        regent_consensus::recover_quorum(&raft_dir(config), membership.id, &config.cluster, &address, lost.highest).await?;
    }
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
}
