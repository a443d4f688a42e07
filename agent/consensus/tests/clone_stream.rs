//! Streams a clone from a donor. The test has its own process, because it measures memory use.

#![allow(clippy::unwrap_used, dead_code, unreachable_pub)]

#[path = "cluster/harness.rs"]
mod harness;

use harness::{Cluster, TIMEOUT, rss_kib};
use regent_consensus::CallError;
use regent_core::MemberId;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn donor_streams_fifty_megabytes_in_bounded_memory() {
    let cluster = Cluster::new(3, 3).await;
    let before = rss_kib();
    let mut stream = cluster.member(2).fetch_clone(MemberId(1), TIMEOUT).await.unwrap();
    let (mut bytes, mut peak_kib) = (0_usize, 0);
    while let Some(chunk) = stream.chunk().await.unwrap() {
        bytes += chunk.len();
        if bytes == chunk.len() {
            // Stall the recipient: the donor must wait for it, while Raft keeps working.
            tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
            cluster.leader().await;
        }
        peak_kib = peak_kib.max(rss_kib().saturating_sub(before));
    }
    assert_eq!(bytes, 800 << 16);
    println!("donated {} MiB, memory grew by {peak_kib} KiB at most", bytes >> 20);
    assert!(peak_kib < 24 << 10, "{peak_kib} KiB");
    let error = cluster.member(1).fetch_clone(MemberId(2), TIMEOUT).await.unwrap_err();
    assert!(matches!(&error, CallError::Refused { reason, .. } if reason.contains("nothing for m1")), "{error}");
    cluster.shutdown().await;
}
