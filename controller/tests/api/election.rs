//! Two replicas and one Lease.

use std::sync::Arc;

use regent_controller::election::Election;
use regent_controller::health::Pulse;
use regent_testkit::InTime as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::support::{LIMIT, world};

#[tokio::test]
async fn one_replica_leads_and_the_other_takes_over_when_it_stops() {
    let Some(world) = world().await else { return };
    let start = |name: &str| {
        let (leads, led) = watch::channel(false);
        let stop = CancellationToken::new();
        let election = Election::new(world.client.clone(), &world.namespace, "lease", name);
        let task = tokio::spawn(election.run(leads, Arc::new(Pulse::new()), stop.clone()));
        (led, stop, task)
    };
    let (mut first, stop, task) = start("a");
    tokio::time::timeout(LIMIT, first.wait_for(|leads| *leads)).await.in_time("leadership").unwrap();
    let (mut second, stop_second, _task) = start("b");
    // It has looked, and does not lead.
    assert!(tokio::time::timeout(std::time::Duration::from_secs(4), second.wait_for(|leads| *leads)).await.is_err());
    stop.cancel();
    task.await.unwrap();
    tokio::time::timeout(LIMIT, second.wait_for(|leads| *leads)).await.in_time("leadership").unwrap();
    stop_second.cancel();
}
