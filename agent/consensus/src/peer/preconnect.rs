//! Opens connections in advance, so that failover messages do not wait for a handshake.
//!
//! Every member opens a control connection to every other member. Only the Raft leader also opens connections for heartbeats and
//! log entries. Each connection takes memory at both ends, and if all members opened these too, their number would grow
//! quadratically with the cluster size.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use regent_core::MemberId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Peers, TrafficClass};
use crate::Leadership;

/// The longest backoff of a failing link, in connection rounds.
const MAX_SKIPPED_ROUNDS: u32 = 8;
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// For each failing link: the rounds still to skip, and the length of its current backoff.
type Backoffs = BTreeMap<(MemberId, TrafficClass), (u32, u32)>;

/// Opens missing connections in rounds: at each leader change, and every `period` while one is missing. A failing link
/// skips 1, 2, 4 … rounds. Ends when Raft stops.
pub(crate) async fn keep_connected(peers: Arc<Peers>, mut leadership: watch::Receiver<Leadership>, period: Duration) {
    let mut backoffs = Backoffs::new();
    loop {
        let is_leader = leadership.borrow_and_update().leader == Some(peers.own_id);
        connect_missing(&peers, is_leader, &mut backoffs).await;
        let missing = async {
            sleep(period).await;
            if backoffs.is_empty() {
                let _timed_out = timeout(IDLE_INTERVAL, peers.changed.notified()).await;
            }
        };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = missing => {}
        }
    }
}

async fn connect_missing(peers: &Peers, is_leader: bool, backoffs: &mut Backoffs) {
    let others = peers.address_book().members().into_iter().filter(|member| *member != peers.own_id);
    let mut due = Vec::new();
    for (member, class) in others.flat_map(|member| TrafficClass::ALL.map(|class| (member, class))) {
        match backoffs.get_mut(&(member, class)) {
            _ if class != TrafficClass::Control && !is_leader => {
                peers.link(member, class).clear();
                backoffs.remove(&(member, class));
            }
            Some((left, _)) if *left > 0 => *left -= 1,
            _ => due.push((member, class)),
        }
    }
    let connect = |&(member, class): &(MemberId, TrafficClass)| async move { peers.link(member, class).preconnect().await };
    let results = join_all(due.iter().map(connect)).await;
    for (key, result) in due.into_iter().zip(results) {
        let before = backoffs.remove(&key).map_or(0, |(_, rounds)| rounds);
        if let Err(reason) = result {
            let rounds = (before * 2).clamp(1, MAX_SKIPPED_ROUNDS);
            backoffs.insert(key, (rounds, rounds));
            tracing::debug!(to = %key.0, class = ?key.1, reason, "Cannot open a connection in advance");
        }
    }
}
