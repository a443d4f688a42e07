//! Polls the other site on every agent, because any of them, even a witness, can become the Raft leader that decides a promotion.

use std::sync::Arc;

use regent_core::coordinator::SiteCheck;
use regent_core::standby::OtherSite;
use regent_node::clock::wall_ms;
use tokio::sync::watch;
use tokio::time::sleep;

use super::PROBE_TIMEOUT;
use crate::shared::Shared;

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
    let started_ms = wall_ms();
    loop {
        sender.send_replace(match site.fetch().await {
            Ok(other) => SiteCheck::Answered(Arc::new(OtherSite { replicated: external.lineage(), ..other }), started_ms),
            Err(_) => SiteCheck::Absent,
        });
        sleep(PROBE_TIMEOUT).await;
    }
}
