//! Tests leader election between two controller replicas that share a Kubernetes Lease.

use std::sync::Arc;

use regent_controller::election::Election;
use regent_controller::health::Heartbeat;
use regent_testkit::InTime as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::support::{TIMEOUT, world};

#[tokio::test]
async fn one_replica_leads_and_the_other_takes_over_when_it_stops() {
    let Some(world) = world().await else { return };
    let start = |name: &str| {
        let (leads, is_leader) = watch::channel(false);
        let stop = CancellationToken::new();
        let election = Election::new(world.client.clone(), &world.namespace, "lease", name);
        let task = tokio::spawn(election.run(leads, Arc::new(Heartbeat::new()), stop.clone()));
        (is_leader, stop, task)
    };
    let (mut first, stop, task) = start("a");
    tokio::time::timeout(TIMEOUT, first.wait_for(|leads| *leads)).await.in_time("leadership").unwrap();
    let (mut second, stop_second, _task) = start("b");
    // The second replica has polled the Lease, and is not the leader.
    assert!(tokio::time::timeout(std::time::Duration::from_secs(4), second.wait_for(|leads| *leads)).await.is_err());
    stop.cancel();
    task.await.unwrap();
    tokio::time::timeout(TIMEOUT, second.wait_for(|leads| *leads)).await.in_time("leadership").unwrap();
    stop_second.cancel();
}
