//! Polls the other site on every agent, because any of them, even a witness, can become the Raft leader that decides a promotion.

use std::sync::Arc;
use std::time::Duration;

use regent_core::coordinator::SiteCheck;
use regent_core::standby::OtherSite;
use regent_node::clock::wall_ms;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::PROBE_TIMEOUT;
use crate::shared::Shared;

/// For this long after the agent's start, the other site may be starting too, so it is polled more often.
const START_PERIOD: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_millis(400);

pub(crate) fn start(shared: &Arc<Shared>) -> watch::Receiver<SiteCheck> {
    let has_site = shared.external.as_ref().is_some_and(|external| external.is_site());
    let (sender, receiver) = watch::channel(if has_site { SiteCheck::Pending } else { SiteCheck::Absent });
    crate::task::spawn(run(Arc::clone(shared), sender));
    receiver
}

async fn run(shared: Arc<Shared>, sender: watch::Sender<SiteCheck>) {
    let Some((external, site)) = shared.external.as_ref().and_then(|external| Some((external, external.site.as_ref()?))) else {
        return;
    };
    let (started, started_ms) = (Instant::now(), wall_ms());
    loop {
        let is_starting = started.elapsed() < START_PERIOD;
        let was_absent = matches!(*sender.borrow(), SiteCheck::Absent);
        // An agent without a Raft leader takes seconds to answer.
        if is_starting && was_absent && site.is_reachable().await {
            sender.send_replace(SiteCheck::Pending);
        }
        sender.send_replace(match site.fetch().await {
            Ok(other) => SiteCheck::Answered(Arc::new(OtherSite { replicated: external.lineage(), ..other }), started_ms),
            Err(_) => SiteCheck::Absent,
        });
        sleep(if is_starting { START_INTERVAL } else { PROBE_TIMEOUT }).await;
    }
}
