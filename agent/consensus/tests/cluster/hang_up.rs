//! A receiver of a copy that goes away before its answer.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use regent_consensus::{Consensus, Options, PeerHandler};
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_testkit::InTime as _;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::harness::{Cluster, SOON};

/// Prepares a copy for as long as the test says.
#[derive(Default)]
struct Slow {
    is_asked: Notify,
    is_prepared: Notify,
    may_clean_up: Arc<Notify>,
}

#[async_trait]
impl PeerHandler for Slow {
    async fn handle(&self, _: MemberId, _: PeerRequest) -> PeerReply {
        PeerReply::Done
    }

    async fn donate(&self, _: MemberId) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, String> {
        self.is_asked.notify_one();
        self.is_prepared.notified().await;
        let ((sender, chunks), may_clean_up) = (mpsc::channel(1), Arc::clone(&self.may_clean_up));
        tokio::spawn(async move {
            sender.closed().await;
            may_clean_up.notify_one();
        });
        Ok(chunks)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_donor_is_not_left_half_prepared_by_a_receiver_that_hangs_up() {
    let mut cluster = Cluster::new(3, 3).await;
    let donor = Arc::new(Slow::default());
    cluster.stop(3).await;
    let options = Options { handler: Arc::clone(&donor) as Arc<dyn PeerHandler>, ..cluster.options(3) };
    cluster.members.insert(3, Consensus::start(options).await.unwrap());
    tokio::select! {
        answer = cluster.member(2).fetch_donation(MemberId(3), SOON) => panic!("too early: {answer:?}"),
        () = donor.is_asked.notified() => {}
    }
    // A new connection takes longer than the end of the old one.
    cluster.member(2).call(MemberId(3), PeerRequest::MemberStatus, SOON).await.unwrap();
    donor.is_prepared.notify_one();
    timeout(SOON, donor.may_clean_up.notified()).await.in_time("the donor learns that nobody reads");
    cluster.shutdown().await;
}
