//! Table tests of the coordinator, with a row for every input and output.

use std::collections::BTreeSet;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{Answer, Notice, NoticeKind, Order, RenewReply};
use regent_core::state::{Applied, Command, Rejection};
use regent_core::{Ballot, Epoch, MemberId};

use super::support::{
    A, B, C, assert_covered, clock_at, frozen_answer, position, promotion, renew, sent_freeze_ballot, serving_cluster, variants,
};

variants!(INPUTS, input_name, Input: Tick State Renew ReadDone Notice Answered Proposed);
variants!(OUTPUTS, output_name, Output: Read Reply Send Propose Transfer Log);

/// `given` returns the coordinator, the time and the input. `then` must match one of the outputs.
struct Row {
    description: &'static str,
    given: fn() -> (Coordinator, u64, Input),
    then: fn(&Output) -> bool,
}

/// The coordinator of [`serving_cluster`] on member `me`, which became the Raft leader at 0 ms.
fn elected_coordinator(me: MemberId) -> Coordinator {
    Coordinator::new(me, 5, Arc::new(serving_cluster()), clock_at(0))
}

/// A coordinator that proposed a promotion at 3 ms, and the proposal's id.
fn promoting_coordinator() -> (Coordinator, u64) {
    let (mut coordinator, ballot) = failing_over();
    let outputs = coordinator.step(clock_at(3), freeze_reply(C, ballot));
    let proposed = |output: &Output| if let Output::Propose { id, .. } = output { Some(*id) } else { None };
    let id = outputs.iter().find_map(proposed).expect("a promotion");
    (coordinator, id)
}

fn step_down_notice() -> Input {
    let what = NoticeKind::Vacated { reason: "crash".to_owned(), position: Some(position(9)) };
    Input::Notice(Notice { from: A, epoch: Epoch(1), what })
}

/// The reply of `from` to a freeze (the order to stop replicating for a failover). It has every acknowledged write.
fn freeze_reply(from: MemberId, ballot: Ballot) -> Input {
    Input::Answered { from, ballot, answer: Some(Answer::Frozen(Box::new(frozen_answer(ballot)))) }
}

/// A coordinator in the middle of a failover, and the ballot of its freeze orders. The server of primary A has exited, and only B
/// has replied to the freeze.
fn failing_over() -> (Coordinator, Ballot) {
    let mut coordinator = elected_coordinator(C);
    let ballot = coordinator
        .step(clock_at(1), step_down_notice())
        .iter()
        .find_map(sent_freeze_ballot)
        .expect("the coordinator freezes the replicas");
    coordinator.step(clock_at(2), freeze_reply(B, ballot));
    (coordinator, ballot)
}

const ROWS: &[Row] = &[
    Row {
        description: "a primary that is silent for too long is replaced",
        given: || (elected_coordinator(C), 5000, Input::Tick { wall_ms: 0 }),
        then: |output| sent_freeze_ballot(output).is_some(),
    },
    Row {
        description: "a decision is logged",
        given: || (elected_coordinator(C), 5000, Input::Tick { wall_ms: 0 }),
        then: |output| matches!(output, Output::Log(line) if line.starts_with("replacing m1 in e1: m1 was unreachable")),
    },
    Row {
        description: "Raft leadership moves from the primary to a reachable member",
        given: || {
            let mut coordinator = elected_coordinator(A);
            for ms in [900, 1400] {
                coordinator.step(clock_at(ms), Input::Renew { token: 1, renew: renew(A, false) });
            }
            (coordinator, 1410, Input::Renew { token: 2, renew: renew(B, false) })
        },
        then: |output| matches!(output, Output::Transfer { to: B }),
    },
    Row {
        description: "the chosen member is ordered to promote",
        given: || {
            let mut state = serving_cluster();
            assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 9, &[C]))), Applied::Changed);
            (elected_coordinator(C), 10, Input::State(Arc::new(state)))
        },
        then: |output| matches!(output, Output::Send { to: B, order: Order::Promote { epoch: Epoch(2), .. } }),
    },
    Row {
        description: "a lease needs a quorum confirmation",
        given: || (elected_coordinator(C), 10, Input::Renew { token: 7, renew: renew(A, false) }),
        then: |output| matches!(output, Output::Read { .. }),
    },
    Row {
        description: "a quorum confirmation grants the lease",
        given: || {
            let mut coordinator = elected_coordinator(C);
            let outputs = coordinator.step(clock_at(10), Input::Renew { token: 7, renew: renew(A, false) });
            let read = |output: &Output| if let Output::Read { id } = output { Some(*id) } else { None };
            let id = outputs.iter().find_map(read).expect("a read-index round");
            (coordinator, 11, Input::ReadDone { id, ok: true })
        },
        then: |output| matches!(output, Output::Reply { token: 7, reply: RenewReply::Granted { epoch: Epoch(1), .. } }),
    },
    Row {
        description: "a crash of the primary freezes the replicas at once",
        given: || (elected_coordinator(C), 10, step_down_notice()),
        then: |output| sent_freeze_ballot(output).is_some(),
    },
    Row {
        description: "the last required position report leads to a promotion",
        given: || {
            let (coordinator, ballot) = failing_over();
            (coordinator, 3, freeze_reply(C, ballot))
        },
        then: |output| {
            let Output::Propose { proposal, .. } = output else { return false };
            matches!(&**proposal, Command::Appoint(decision) if decision.member == B && decision.why == "crash")
        },
    },
    Row {
        description: "after a rejected promotion, positions are collected again under a newer ballot",
        given: || {
            let (coordinator, id) = promoting_coordinator();
            let applied = Some(Applied::Rejected(Rejection::StaleSync { expected: 1, newest: 2 }));
            (coordinator, 4, Input::Proposed { id, applied })
        },
        then: |output| sent_freeze_ballot(output).is_some_and(|ballot| ballot > failing_over().1),
    },
    Row {
        description: "a promotion with an unknown outcome is proposed again",
        given: || {
            let (mut coordinator, id) = promoting_coordinator();
            coordinator.step(clock_at(4), Input::Proposed { id, applied: None });
            (coordinator, 100, Input::Tick { wall_ms: 0 })
        },
        then: |output| {
            let Output::Propose { proposal, .. } = output else { return false };
            matches!(&**proposal, Command::Appoint(decision) if decision.member == B)
        },
    },
];

#[test]
fn every_coordinator_input_produces_its_expected_output() {
    let (mut inputs, mut outputs) = (BTreeSet::new(), BTreeSet::new());
    for Row { description, given, then } in ROWS {
        let (mut coordinator, ms, event) = given();
        inputs.insert(input_name(&event));
        let produced = coordinator.step(clock_at(ms), event);
        let matched = produced.iter().find(|output| then(output)).unwrap_or_else(|| panic!("{description}: {produced:#?}"));
        outputs.insert(output_name(matched));
    }
    assert_covered(INPUTS, &inputs);
    assert_covered(OUTPUTS, &outputs);
}
