//! Each thing that can happen to a coordinator, and what must follow: a row for every event and output.

use std::collections::BTreeSet;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{Answer, Notice, NoticeKind, Order, RenewReply};
use regent_core::state::{Applied, Command, Rejection};
use regent_core::{Ballot, Epoch, MemberId};

use super::support::{A, B, C, all_seen, appointment, at, freeze, frozen, position, renew, serving, variants};

variants!(INPUTS, input_name, Input: Tick State Renew ReadDone Notice Answered Proposed);
variants!(OUTPUTS, output_name, Output: Read Reply Send Propose Transfer Log);

/// What happened before, when the event comes, and the event; then what must be among the outputs.
struct Row {
    what: &'static str,
    given: fn() -> (Coordinator, u64, Input),
    then: fn(&Output) -> bool,
}

/// The coordinator of [`serving`], elected at 0.
fn on(me: MemberId) -> Coordinator {
    Coordinator::new(me, 5, Arc::new(serving()), at(0))
}

/// It has proposed an appointment at 3, under this id.
fn appointing() -> (Coordinator, u64) {
    let (mut coordinator, ballot) = replacing();
    let outputs = coordinator.step(at(3), answered(C, ballot));
    let proposed = |output: &Output| if let Output::Propose { id, .. } = output { Some(*id) } else { None };
    let id = outputs.iter().find_map(proposed).expect("an appointment");
    (coordinator, id)
}

fn vacated() -> Input {
    let what = NoticeKind::Vacated { reason: "crash".to_owned(), position: Some(position(9)) };
    Input::Notice(Notice { from: A, epoch: Epoch(1), what })
}

/// `from` has frozen with everything that was acknowledged.
fn answered(from: MemberId, ballot: Ballot) -> Input {
    Input::Answered { from, ballot, answer: Some(Answer::Frozen(Box::new(frozen(ballot)))) }
}

/// A's server has ended, and B has answered the freeze.
fn replacing() -> (Coordinator, Ballot) {
    let mut coordinator = on(C);
    let ballot = coordinator.step(at(1), vacated()).iter().find_map(freeze).expect("it freezes the replicas");
    coordinator.step(at(2), answered(B, ballot));
    (coordinator, ballot)
}

const ROWS: &[Row] = &[
    Row {
        what: "a primary that is silent for too long is replaced",
        given: || (on(C), 5000, Input::Tick { wall_ms: 0 }),
        then: |output| freeze(output).is_some(),
    },
    Row {
        what: "a decision is told",
        given: || (on(C), 5000, Input::Tick { wall_ms: 0 }),
        then: |output| matches!(output, Output::Log(line) if line.starts_with("replacing m1 in e1: m1 was unreachable")),
    },
    Row {
        what: "the leadership leaves the primary's machine for a member that is heard",
        given: || {
            let mut coordinator = on(A);
            for ms in [900, 1400] {
                coordinator.step(at(ms), Input::Renew { token: 1, renew: renew(A, false) });
            }
            (coordinator, 1410, Input::Renew { token: 2, renew: renew(B, false) })
        },
        then: |output| matches!(output, Output::Transfer { to: B }),
    },
    Row {
        what: "who was appointed is told to promote",
        given: || {
            let mut state = serving();
            assert_eq!(state.apply(Command::Appoint(appointment(&state, B, 9, &[C]))), Applied::Changed);
            (on(C), 10, Input::State(Arc::new(state)))
        },
        then: |output| matches!(output, Output::Send { to: B, order: Order::Promote { epoch: Epoch(2), .. } }),
    },
    Row {
        what: "no lease without a round of the majority",
        given: || (on(C), 10, Input::Renew { token: 7, renew: renew(A, false) }),
        then: |output| matches!(output, Output::Read { .. }),
    },
    Row {
        what: "a confirmed round grants the lease",
        given: || {
            let mut coordinator = on(C);
            let asked = coordinator.step(at(10), Input::Renew { token: 7, renew: renew(A, false) });
            let read = |output: &Output| if let Output::Read { id } = output { Some(*id) } else { None };
            let id = asked.iter().find_map(read).expect("a round");
            (coordinator, 11, Input::ReadDone { id, ok: true })
        },
        then: |output| matches!(output, Output::Reply { token: 7, reply: RenewReply::Granted { epoch: Epoch(1), .. } }),
    },
    Row {
        what: "the end of the primary's server freezes the replicas at once",
        given: || (on(C), 10, vacated()),
        then: |output| freeze(output).is_some(),
    },
    Row {
        what: "the last answer that was needed leads to an appointment",
        given: || {
            let (coordinator, ballot) = replacing();
            (coordinator, 3, answered(C, ballot))
        },
        then: |output| {
            let Output::Propose { proposal, .. } = output else { return false };
            matches!(&**proposal, Command::Appoint(appointment) if appointment.member == B && appointment.why == "crash")
        },
    },
    Row {
        what: "after an appointment that was refused the evidence is gathered anew, under a newer ballot",
        given: || {
            let (coordinator, id) = appointing();
            let applied = Some(Applied::Rejected(Rejection::StaleSync { expected: 1, newest: 2 }));
            (coordinator, 4, Input::Proposed { id, applied })
        },
        then: |output| freeze(output).is_some_and(|ballot| ballot > replacing().1),
    },
    Row {
        what: "an appointment without an outcome is proposed again: this member may stay the leader",
        given: || {
            let (mut coordinator, id) = appointing();
            coordinator.step(at(4), Input::Proposed { id, applied: None });
            (coordinator, 100, Input::Tick { wall_ms: 0 })
        },
        then: |output| {
            let Output::Propose { proposal, .. } = output else { return false };
            matches!(&**proposal, Command::Appoint(appointment) if appointment.member == B)
        },
    },
];

#[test]
fn every_event_of_a_coordinator_has_its_consequence() {
    let (mut inputs, mut outputs) = (BTreeSet::new(), BTreeSet::new());
    for Row { what, given, then } in ROWS {
        let (mut coordinator, ms, event) = given();
        inputs.insert(input_name(&event));
        let followed = coordinator.step(at(ms), event);
        let wanted = followed.iter().find(|output| then(output)).unwrap_or_else(|| panic!("{what}: {followed:#?}"));
        outputs.insert(output_name(wanted));
    }
    all_seen(INPUTS, &inputs);
    all_seen(OUTPUTS, &outputs);
}
