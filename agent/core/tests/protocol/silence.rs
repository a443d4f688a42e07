//! How long the coordinator waits for an unreachable primary. The wait is shorter if the replicas are disconnected too.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::member::{Input as Event, OpOutcome, Output as Action, Record, ServerFacts};
use regent_core::message::{Answer, FrozenAnswer, Order, Receiver};
use regent_core::state::{Applied, Command};
use regent_core::{Epoch, MemberId, Settings};

use super::support::{
    A, B, C, Harness, NONCE, ballot, clock_at, follow, frozen_answer, op, promotion, read_index_ids, renew, sent_freeze_ballot,
    server_facts, serving_cluster,
};

/// Returns how many milliseconds after the time `last` the failover starts. A, the primary, reports to the Raft leader C until
/// `last` (never if 0). The replicas in `streams` keep reporting. Each one's flag says whether it stays connected to A after
/// `last`.
fn failover_ms(last: u64, streams: &[(MemberId, bool)]) -> u64 {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let replaced = (0..10_000).step_by(10).find(|ms| {
        let mut outputs = Vec::new();
        for (member, streams) in streams.iter().filter(|_| ms % 100 == 0) {
            let connected = *streams || *ms < last;
            let mut renew = renew(*member, false);
            renew.report.receiver = Some(Receiver { connected, silent_ms: 0, receives: false });
            outputs.extend(coordinator.step(clock_at(*ms), Input::Renew { token: 1, renew }));
        }
        if *ms < last && ms % 100 == 0 {
            let pending = coordinator.step(clock_at(*ms), Input::Renew { token: 2, renew: renew(A, false) });
            for id in read_index_ids(&pending) {
                coordinator.step(clock_at(*ms), Input::ReadDone { id, ok: true });
            }
        }
        outputs.extend(coordinator.step(clock_at(*ms), Input::Tick { wall_ms: 0 }));
        outputs.iter().any(|output| sent_freeze_ballot(output).is_some())
    });
    replaced.expect("a failover starts") - last
}

fn ms(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("milliseconds")
}

#[test]
fn failover_starts_after_one_missed_renewal_if_all_replicas_disconnected() {
    let settings = Settings::fast();
    assert!(failover_ms(2000, &[(B, false), (C, false)]) <= ms(settings.closed_stream_timeout()) + 20);
    assert!(
        failover_ms(0, &[(B, false), (C, false)]) <= ms(settings.renew_interval()) + 20,
        "a new leader acts on the disconnect reports at once"
    );
}

#[test]
fn one_connected_replica_keeps_the_full_failover_timeout() {
    let settings = Settings::fast();
    assert!(failover_ms(2000, &[(B, true), (C, false)]) >= ms(settings.suspicion_timeout()));
    assert!(failover_ms(0, &[(B, true), (C, false)]) >= 2 * ms(settings.suspicion_timeout()));
    assert!(failover_ms(0, &[]) >= 2 * ms(settings.suspicion_timeout()), "without reports, the longer timeout applies");
}

#[test]
fn member_reports_immediately_on_raft_leader_change_and_receiver_disconnect_or_reconnect() {
    let renews = |outputs: &[Action]| outputs.iter().any(|output| matches!(output, Action::Renew(_)));
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let started = b.order(follow(ballot(2, 1), Epoch(1), A));
    let (id, _) = op(&started).expect("replication starts");
    b.step(Event::OpDone { id, outcome: OpOutcome::Done });
    let mut status = |connected| {
        let receiver = Some(Receiver { connected, silent_ms: 0, receives: false });
        let facts = ServerFacts { writable: false, receiver, acknowledges: true, ..server_facts(9) };
        renews(&b.step(Event::Status(Box::new(facts))))
    };
    status(true);
    assert!(status(false));
    assert!(!status(false), "the disconnect is reported only once");
    assert!(status(true), "the reconnect is reported at once");
    assert!(renews(&b.step(Event::Leader)));
    assert!(!renews(&b.step(Event::Tick)));
}

/// The new primary's first lease renewal may be lost, while its `Serving` command arrives over another connection. The
/// coordinator must not start another failover then.
#[test]
fn new_primary_is_not_considered_unreachable_before_its_first_renewal() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let ballot = coordinator
        .step(clock_at(60_000), Input::Tick { wall_ms: 0 })
        .iter()
        .find_map(sent_freeze_ballot)
        .expect("a failover starts once A is unreachable");
    for from in [B, C] {
        let answer = FrozenAnswer { lease_request: Some((1, 7, NONCE)), ..frozen_answer(ballot) };
        coordinator.step(clock_at(60_010), Input::Answered { from, ballot, answer: Some(Answer::Frozen(Box::new(answer))) });
    }
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 9, &[B, C]))), Applied::Changed);
    let outputs = coordinator.step(clock_at(60_020), Input::State(Arc::new(state.clone())));
    let granted = |output: &Output| matches!(output, Output::Send { to: B, order: Order::Promote { grant: Some(_), .. } });
    assert!(outputs.iter().any(granted), "{outputs:?}");
    assert_eq!(state.apply(Command::Serving { member: B, epoch: Epoch(2), phases_ms: BTreeMap::new() }), Applied::Changed);
    assert_eq!(coordinator.step(clock_at(60_050), Input::State(Arc::new(state))).iter().find_map(sent_freeze_ballot), None);
}
