//! How often the clocks are looked at: seldom while all is well, and never too late.

use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input as Event, Output as Act};
use regent_core::member::{Input, OpOutcome, Output, Record, ServerFacts};
use regent_core::message::{Order, Receiver};
use regent_core::pace::{LOOK, REST, TICK};
use regent_core::{Epoch, Settings};

use super::support::{A, B, C, Machine, at, ballot, facts, follow, op, renew, serving};

#[test]
fn a_replica_at_rest_is_woken_seldom_and_renews_on_time() {
    let mut b = Machine::start(Record::default(), &serving());
    let begun = b.order(follow(ballot(2, 1), Epoch(1), A));
    assert_eq!(b.member.pace(at(b.now)), TICK, "an operation is under way");
    let (id, _) = op(&begun).expect("it follows");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    let interval = Settings::fast().renew_interval();
    let (mut ticks, mut renewed, since) = (0_u32, Vec::new(), b.now);
    while b.now < since + 5_000 {
        b.now += u64::try_from(b.member.pace(at(b.now)).as_millis()).unwrap() - 1;
        let outputs = b.step(Input::Tick);
        ticks += 1;
        renewed.extend(outputs.iter().filter(|output| matches!(output, Output::Renew(_))).map(|_| b.now));
    }
    assert!(ticks <= 5_000 / 60, "{ticks} ticks in five seconds");
    let late = renewed.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    assert!(u128::from(late) <= (interval + TICK).as_millis(), "{late} ms between two renewals, {interval:?} is the rule");
}

/// B follows A, with the default settings.
fn following() -> Machine {
    let mut state = serving();
    state.settings = Settings::default();
    let mut b = Machine::start(Record::default(), &state);
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("it follows");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    b
}

fn streams(count: u64) -> ServerFacts {
    let receiver = Some(Receiver { connected: true, silent_ms: 0, receives: false });
    ServerFacts { receiver, open: true, writable: false, ..facts(count) }
}

#[test]
fn a_server_is_looked_at_seldom_only_while_it_is_idle_and_well() {
    let mut b = following();
    let mut pace = |facts| {
        b.step(Input::Status(Box::new(facts)));
        b.member.status_pace(at(b.now))
    };
    let paces = [5, 5, 6, 6, 7, 8, 9, 9].map(|count| pace(streams(count)));
    assert_eq!(paces[1..], [REST, REST, REST, REST, REST, LOOK, REST], "two writes in a row may be the primary's own probes");
    assert_eq!([1; 3].map(|lag_ms| pace(ServerFacts { lag_ms, ..streams(9) })), [REST, REST, LOOK]);
    assert_eq!(pace(ServerFacts { receiver: None, ..streams(9) }), LOOK);
    assert_eq!(pace(streams(9)), REST);
    let silent_ms = b.member.report(at(b.now + 490)).receiver.map(|receiver| receiver.silent_ms);
    assert!(silent_ms < Some(200), "the time between two looks is told as silence: {silent_ms:?}");
}

#[test]
fn an_idle_member_reports_with_each_look_at_its_server_and_no_more_often() {
    let mut b = following();
    let reports = [1, 300, 490, 490, 10].map(|pause| {
        b.now += pause;
        let outputs = b.step(Input::Status(Box::new(streams(5))));
        outputs.iter().any(|output| matches!(output, regent_core::member::Output::Renew(_)))
    });
    assert_eq!(reports[1..], [true, true, true, false]);
}

/// A renews until `last`; the coordinator looks at the clocks as often as it asks for. When it begins to freeze, and how often it
/// looked until `last`.
fn frozen_at(last: u64) -> Option<(u64, u32)> {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving()), at(0));
    let (mut ticked, mut ticks) = (0, 0);
    (0..20_000).find_map(|now| {
        let mut outputs = Vec::new();
        if now <= last && now % 100 == 0 {
            for member in [A, B] {
                outputs.extend(coordinator.step(at(now), Event::Renew { token: now, renew: renew(member, false) }));
            }
            let read = outputs.iter().find_map(|output| if let Act::Read { id } = output { Some(*id) } else { None });
            outputs.extend(read.into_iter().flat_map(|id| coordinator.step(at(now), Event::ReadDone { id, ok: true })));
        }
        if u128::from(now - ticked) >= coordinator.pace(at(now)).as_millis() {
            ticked = now;
            ticks += u32::from(now <= last);
            outputs.extend(coordinator.step(at(now), Event::Tick { wall_ms: 0 }));
        }
        let freezes = |output: &Act| matches!(output, Act::Send { order: Order::Freeze { .. }, .. });
        outputs.iter().any(freezes).then_some((now, ticks))
    })
}

#[test]
fn a_coordinator_at_rest_finds_a_silent_primary_within_a_tick() {
    let last = 4_000;
    let (begun, ticks) = frozen_at(last).expect("it is replaced");
    let patience = Settings::fast().silence() + TICK;
    assert!(u128::from(begun - last) <= patience.as_millis() + 1, "found {} ms after the last renewal", begun - last);
    assert!(u64::from(ticks) <= last / 60, "{ticks} ticks in four seconds");
}
