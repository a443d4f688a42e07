//! Opens connections in advance, so that failover messages do not wait for a handshake.
//!
//! Any member may call any other. Only the Raft leader opens connections for heartbeats and entries: each takes memory at both
//! ends, and their number would grow with the square of the members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use regent_core::MemberId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Class, Peers};
use crate::Leadership;

/// Rounds that are skipped at most after failures.
const SKIP_MAX: u32 = 8;
/// Between two rounds while nothing happens.
const REST: Duration = Duration::from_secs(10);

/// Links that have failed: how many rounds each is left alone still, and how many that were at first.
type Failed = BTreeMap<(MemberId, Class), (u32, u32)>;

/// A round for each new leader, and one each `period` while a connection is missing, with that as its deadline; a link that fails is left alone for
/// 1, 2, 4 … rounds. Ends with Raft.
pub(crate) async fn keep_warm(peers: Arc<Peers>, mut leadership: watch::Receiver<Leadership>, period: Duration) {
    let mut failed = Failed::new();
    loop {
        let leads = leadership.borrow_and_update().leader == Some(peers.own);
        round(&peers, leads, &mut failed, period).await;
        let missing = async {
            sleep(period).await;
            if failed.is_empty() {
                let _late = timeout(REST, peers.changed.notified()).await;
            }
        };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = missing => {}
        }
    }
}

async fn round(peers: &Peers, leads: bool, failed: &mut Failed, deadline: Duration) {
    let others = peers.book().members().into_iter().filter(|member| *member != peers.own);
    let mut due = Vec::new();
    for (member, class) in others.flat_map(|member| Class::ALL.map(|class| (member, class))) {
        match failed.get_mut(&(member, class)) {
            _ if class != Class::Control && !leads => {
                peers.link(member, class).clear();
                failed.remove(&(member, class));
            }
            Some((left, _)) if *left > 0 => *left -= 1,
            _ => due.push((member, class)),
        }
    }
    let warm = |&(member, class): &(MemberId, Class)| async move { peers.link(member, class).warm(deadline).await };
    let results = join_all(due.iter().map(warm)).await;
    for (key, result) in due.into_iter().zip(results) {
        let before = failed.remove(&key).map_or(0, |(_, rounds)| rounds);
        if let Err(reason) = result {
            let rounds = (before * 2).clamp(1, SKIP_MAX);
            failed.insert(key, (rounds, rounds));
            tracing::debug!(to = %key.0, class = ?key.1, reason, "Cannot open a connection in advance");
        }
    }
}
