use std::time::{Duration, Instant};

use regent_consensus::tls::Holder;
use regent_consensus::{CallError, Consensus, Tls, certs};
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_testkit::assert_in_time;

use crate::harness::{CLUSTER, Cluster, TIMEOUT, free_port};

/// Allowance for scheduling delay on a busy machine. Without their timeout, the calls below would never return.
const SCHEDULING_SLACK: Duration = Duration::from_secs(3);

/// Calls member 1 as member 9, with its files in the directory `name`.
async fn call_as_m9(cluster: &Cluster, name: &str, cluster_name: &str, separate_ca: bool) -> Result<PeerReply, CallError> {
    let dir = cluster.dir.path().join(name);
    std::fs::create_dir_all(&dir).unwrap();
    let ca_dir = if separate_ca { dir.clone() } else { cluster.dir.path().join("certs") };
    if separate_ca {
        certs::create(&ca_dir, cluster_name, &[(9, String::new())]).unwrap();
    }
    let mut options = cluster.options(1);
    options.tls = Tls::issue(&ca_dir.join("ca.pem"), &ca_dir.join("ca.key"), cluster_name, Holder::Member(MemberId(9))).unwrap();
    options.id = MemberId(9);
    options.cluster = cluster_name.to_owned();
    options.raft_dir = dir.join("raft");
    options.listen = free_port().await;
    options.peers = [(MemberId(1), cluster.address(1).to_string())].into();
    let caller = Consensus::start(options).await.unwrap();
    let reply = caller.call(MemberId(1), PeerRequest::MemberStatus, Duration::from_secs(3)).await;
    caller.shutdown().await;
    reply
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_certificates_of_this_cluster_are_accepted() {
    let cluster = Cluster::new(3, 3).await;
    let reply = call_as_m9(&cluster, "same-ca", CLUSTER, false).await.unwrap();
    assert_eq!(reply, PeerReply::Failed("m1 hears m9".to_owned()));
    let other_ca = call_as_m9(&cluster, "other-ca", CLUSTER, true).await.unwrap_err();
    assert!(matches!(other_ca, CallError::Unreachable { .. }), "{other_ca}");
    println!("other CA: {other_ca}");
    let other_cluster = call_as_m9(&cluster, "other-cluster", "blog", false).await.unwrap_err();
    assert!(matches!(other_cluster, CallError::Unreachable { .. }), "{other_cluster}");
    println!("other cluster: {other_cluster}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn call_fails_if_another_member_listens_at_the_address() {
    let cluster = Cluster::new(3, 3).await;
    // Member 4 has member 3's address configured for member 2.
    let dir = cluster.dir.path().join("certs");
    certs::create(&dir, CLUSTER, &[(4, String::new())]).unwrap();
    let mut options = cluster.options(1);
    options.id = MemberId(4);
    options.tls = cluster.tls(4);
    options.raft_dir = cluster.dir.path().join("raft-4");
    options.listen = free_port().await;
    options.peers = [(MemberId(2), cluster.address(3).to_string())].into();
    let caller = Consensus::start(options).await.unwrap();
    let error = caller.call(MemberId(2), PeerRequest::MemberStatus, TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable { .. }), "{error}");
    println!("{error}");
    caller.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_never_waits_longer_than_its_timeout() {
    let mut cluster = Cluster::new(3, 3).await;
    let timeout = Duration::from_millis(200);
    let timed = async |cluster: &Cluster, to: u64, request: PeerRequest| {
        let started = Instant::now();
        let reply = cluster.member(1).call(MemberId(to), request, timeout).await;
        assert_in_time!(started.elapsed() < timeout + SCHEDULING_SLACK, "{:?}", started.elapsed());
        reply
    };
    assert!(cluster.member(1).call(MemberId(2), PeerRequest::MemberStatus, TIMEOUT).await.is_ok());
    // A callee that does not answer.
    let slow = timed(&cluster, 2, PeerRequest::ClusterStatus).await.unwrap_err();
    assert!(slow.outcome_unknown(), "{slow}");
    // A link that drops all traffic: the outcome is unknown on an open connection, and a new one is unreachable.
    cluster.isolate(2, true);
    assert!(timed(&cluster, 2, PeerRequest::MemberStatus).await.is_err());
    assert!(timed(&cluster, 2, PeerRequest::MemberStatus).await.is_err());
    cluster.isolate(2, false);
    assert!(cluster.member(1).call(MemberId(2), PeerRequest::MemberStatus, TIMEOUT).await.is_ok());
    // After a member restarts, its connection is replaced.
    cluster.stop(2).await;
    assert!(timed(&cluster, 2, PeerRequest::MemberStatus).await.is_err());
    cluster.start(2).await;
    assert!(cluster.member(1).call(MemberId(2), PeerRequest::MemberStatus, TIMEOUT).await.is_ok());
    cluster.shutdown().await;
}
