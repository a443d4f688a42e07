//! The receiver of a clone disconnects before the donor replies.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use regent_consensus::{Consensus, Options, PeerHandler};
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_testkit::InTime as _;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::harness::{Cluster, TIMEOUT};

/// A donor that blocks in its clone preparation until the test releases it.
#[derive(Default)]
struct SlowDonor {
    requested: Notify,
    prepared: Notify,
    may_clean_up: Arc<Notify>,
}

#[async_trait]
impl PeerHandler for SlowDonor {
    async fn handle(&self, _: MemberId, _: PeerRequest) -> PeerReply {
        PeerReply::Done
    }

    async fn serve_clone(&self, _: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String> {
        self.requested.notify_one();
        self.prepared.notified().await;
        let ((sender, chunks), may_clean_up) = (mpsc::channel(1), Arc::clone(&self.may_clean_up));
        tokio::spawn(async move {
            sender.closed().await;
            may_clean_up.notify_one();
        });
        Ok(chunks)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn donor_cleans_up_when_the_receiver_disconnects_during_preparation() {
    let mut cluster = Cluster::new(3, 3).await;
    let donor = Arc::new(SlowDonor::default());
    cluster.stop(3).await;
    let options = Options { handler: Arc::clone(&donor) as Arc<dyn PeerHandler>, ..cluster.options(3) };
    cluster.members.insert(3, Consensus::start(options).await.unwrap());
    tokio::select! {
        reply = cluster.member(2).fetch_clone(MemberId(3), TIMEOUT) => panic!("too early: {reply:?}"),
        () = donor.requested.notified() => {}
    }
    // Opening a new connection takes long enough for the donor to see the old one close.
    cluster.member(2).call(MemberId(3), PeerRequest::MemberStatus, TIMEOUT).await.unwrap();
    donor.prepared.notify_one();
    timeout(TIMEOUT, donor.may_clean_up.notified()).await.in_time("the donor detects the disconnect");
    cluster.shutdown().await;
}
