use regent_core::Epoch;
use regent_proxyapi::maintenance::Replica;
use regent_proxyapi::{Primary, Version};

use super::*;

/// The view that `member` reports in `epoch`. In these tests, member N is primary in epoch N.
fn view(member: u64, epoch: u64, sequence: u64) -> View {
    View {
        version: Version { run: member, sequence },
        member: MemberId(member),
        engine: EngineKind::Postgres,
        agents: Vec::new(),
        generation: 1,
        epoch: Epoch(epoch),
        primary: Some(Primary {
            member: MemberId(epoch),
            address: format!("db{epoch}"),
            writable: true,
            trust: Some(Trust::NoTls),
        }),
        cut_off: false,
        lossless_since: None,
        drain: None,
        survey: None,
    }
}

fn draining(now: Instant) -> Topology {
    let mut topology = Topology::default();
    let drain = Some(regent_proxyapi::Drain { id: 7, budget_ms: 2000 });
    assert!(matches!(topology.observe(now, "a", View { drain, ..view(1, 1, 2) })[..], [Task::Drain(..)]));
    topology.observe(now, "b", view(2, 1, 1));
    assert_eq!(topology.route(now).target, None);
    topology
}

#[test]
fn a_drain_expires_if_its_agent_dies() {
    let now = Instant::now();
    let mut topology = draining(now);
    topology.mark_unreachable("a");
    assert!(topology.route(now + Duration::from_secs(6)).target.is_none());
    assert!(topology.route(now + Duration::from_secs(7)).target.is_some());
}

#[test]
fn refused_demotion_ends_a_drain_but_a_stale_view_does_not() {
    let now = Instant::now();
    let mut topology = draining(now);
    assert_eq!(topology.observe(now, "alias", view(1, 1, 1)), []);
    assert!(topology.route(now).target.is_none());
    topology.observe(now, "a", view(1, 1, 3));
    assert!(topology.route(now).target.is_some());
}

#[test]
fn the_route_never_returns_to_an_older_epoch() {
    let now = Instant::now();
    let mut topology = draining(now);
    topology.observe(now, "b", view(2, 2, 2));
    assert_eq!(topology.route(now).target.unwrap().address, "db2");
    topology.mark_unreachable("b");
    topology.observe(now, "a", view(1, 1, 3));
    assert_eq!(topology.route(now).target, None);
}

#[test]
fn sessions_survive_a_primary_change_only_without_data_loss() {
    let route = |since: Option<u64>| Route { token: (1, Epoch(5)), lossless_since: since.map(Epoch), ..Route::default() };
    assert_eq!(
        [None, Some(3), Some(4)].map(|since| route(since).is_lossless_since((1, Epoch(3)))),
        [None, Some(true), Some(false)]
    );
    assert_eq!(route(Some(1)).is_lossless_since((0, Epoch(4))), Some(false));
}

#[test]
fn readers_leave_a_replica_at_the_lag_limit_and_return_at_half_of_it() {
    let (now, mut topology) = (Instant::now(), Topology::new(&[], Some(Duration::from_secs(10))));
    let servers = [9, 10, 5, 4].map(|lag_s| {
        let mut replica = FullView::from(view(2, 1, 1));
        replica.replica = Some(Replica::new("db2".to_owned(), Trust::NoTls, lag_s));
        topology.observe(now, "b", replica);
        topology.route(now).for_reader(&BTreeMap::new(), &[]).unwrap().address.clone()
    });
    assert_eq!(servers, ["db2", "db1", "db1", "db2"]);
}
