//! Timer and poll intervals: long while the cluster is healthy, but never late for a deadline.

use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input as Event, Output as Action};
use regent_core::member::{Input, OpOutcome, Output, Record, ServerFacts};
use regent_core::message::{Order, Receiver};
use regent_core::pace::{IDLE_TICK, STATUS_POLL, TICK};
use regent_core::{Epoch, Settings};

use super::support::{A, B, C, Harness, ballot, clock_at, follow, op, renew, server_facts, serving_cluster};

#[test]
fn idle_replica_wakes_rarely_but_sends_renewal_requests_on_time() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let started = b.order(follow(ballot(2, 1), Epoch(1), A));
    assert_eq!(b.member.pace(clock_at(b.now)), TICK, "an operation is under way");
    let (id, _) = op(&started).expect("replication starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    let interval = Settings::fast().renew_interval();
    let (mut ticks, mut renewed, since) = (0_u32, Vec::new(), b.now);
    while b.now < since + 5_000 {
        b.now += u64::try_from(b.member.pace(clock_at(b.now)).as_millis()).unwrap() - 1;
        let outputs = b.step(Input::Tick);
        ticks += 1;
        renewed.extend(outputs.iter().filter(|output| matches!(output, Output::Renew(_))).map(|_| b.now));
    }
    assert!(ticks <= 5_000 / 60, "{ticks} ticks in five seconds");
    let max_gap = renewed.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    assert!(u128::from(max_gap) <= (interval + TICK).as_millis(), "{max_gap} ms between two renewals, expected {interval:?}");
}

/// B follows A, with the default settings.
fn following_replica() -> Harness {
    let mut state = serving_cluster();
    state.settings = Settings::default();
    let mut b = Harness::start(Record::default(), &state);
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("replication starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    b
}

fn streaming_status(count: u64) -> ServerFacts {
    let receiver = Some(Receiver { connected: true, silent_ms: 0, receives: false });
    ServerFacts { receiver, open: true, writable: false, ..server_facts(count) }
}

#[test]
fn server_is_polled_slowly_only_while_idle_and_healthy() {
    let mut b = following_replica();
    let mut interval = |facts| {
        b.step(Input::Status(Box::new(facts)));
        b.member.poll_interval(clock_at(b.now))
    };
    let intervals = [5, 5, 6, 6, 7, 8, 9, 9].map(|count| interval(streaming_status(count)));
    assert_eq!(
        intervals[1..],
        [IDLE_TICK, IDLE_TICK, IDLE_TICK, IDLE_TICK, IDLE_TICK, STATUS_POLL, IDLE_TICK],
        "two writes in a row may be the primary's own probes"
    );
    assert_eq!([1; 3].map(|lag_ms| interval(ServerFacts { lag_ms, ..streaming_status(9) })), [IDLE_TICK, IDLE_TICK, STATUS_POLL]);
    assert_eq!(interval(ServerFacts { receiver: None, ..streaming_status(9) }), STATUS_POLL);
    assert_eq!(interval(streaming_status(9)), IDLE_TICK);
    let silent_ms = b.member.report(clock_at(b.now + 490)).receiver.map(|receiver| receiver.silent_ms);
    assert!(silent_ms < Some(200), "the poll interval is reported as receiver inactivity: {silent_ms:?}");
}

#[test]
fn idle_member_reports_once_per_status_poll() {
    let mut b = following_replica();
    let reports = [1, 300, 490, 490, 10].map(|pause| {
        b.now += pause;
        let outputs = b.step(Input::Status(Box::new(streaming_status(5))));
        outputs.iter().any(|output| matches!(output, regent_core::member::Output::Renew(_)))
    });
    assert_eq!(reports[1..], [true, true, true, false]);
}

/// A renews its lease until `last` ms, and the coordinator ticks at its own requested interval. Returns when the failover starts,
/// and the number of ticks until `last`.
fn failover_start(last: u64) -> Option<(u64, u32)> {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let (mut ticked, mut ticks) = (0, 0);
    (0..20_000).find_map(|now| {
        let mut outputs = Vec::new();
        if now <= last && now % 100 == 0 {
            for member in [A, B] {
                outputs.extend(coordinator.step(clock_at(now), Event::Renew { token: now, renew: renew(member, false) }));
            }
            let read = outputs.iter().find_map(|output| if let Action::Read { id } = output { Some(*id) } else { None });
            outputs.extend(read.into_iter().flat_map(|id| coordinator.step(clock_at(now), Event::ReadDone { id, ok: true })));
        }
        if u128::from(now - ticked) >= coordinator.pace(clock_at(now)).as_millis() {
            ticked = now;
            ticks += u32::from(now <= last);
            outputs.extend(coordinator.step(clock_at(now), Event::Tick { wall_ms: 0 }));
        }
        let freezes = |output: &Action| matches!(output, Action::Send { order: Order::Freeze { .. }, .. });
        outputs.iter().any(freezes).then_some((now, ticks))
    })
}

#[test]
fn idle_coordinator_detects_an_unreachable_primary_within_a_tick() {
    let last = 4_000;
    let (found, ticks) = failover_start(last).expect("a failover starts");
    let timeout = Settings::fast().suspicion_timeout() + TICK;
    assert!(u128::from(found - last) <= timeout.as_millis() + 1, "detected {} ms after the last renewal", found - last);
    assert!(u64::from(ticks) <= last / 60, "{ticks} ticks in four seconds");
}
