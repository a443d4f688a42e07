//! Data that must not be discarded: what the cluster has never seen, and what `strict` counts on.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::member::{Input, Op, OpOutcome, Output, Record};
use regent_core::message::{Answer, Order, Unfit};
use regent_core::settings::Durability;
use regent_core::state::{Applied, Command};
use regent_core::{ClusterState, EngineKind, Epoch};

use super::support::{
    A, B, C, Machine, NONCE, answer, appointment, ballot, follow, held, op, parted, position, refused, serving, set_members,
};

/// Follows A, and learns that the histories have parted.
fn diverged(record: Record, state: &ClusterState) -> Machine {
    let mut b = Machine::start(record, state);
    let primary = state.primary.as_ref().expect("a primary");
    let outputs = b.order(follow(ballot(2, 1), primary.epoch, primary.member));
    let (id, asked) = op(&outputs).expect("it follows");
    assert!(matches!(asked, Op::Follow { .. }));
    b.step(Input::OpDone { id, outcome: parted() });
    b
}

/// The first copy that is begun within half a minute.
fn copies(b: &mut Machine) -> bool {
    (0..300).any(|_| {
        b.now += 100;
        let outputs = b.step(Input::Tick);
        let begun = op(&outputs);
        if let Some((id, Op::Follow { .. })) = begun {
            b.step(Input::OpDone { id, outcome: parted() });
        }
        matches!(begun, Some((_, Op::Reclone { .. })))
    })
}

#[test]
fn data_that_the_cluster_has_never_seen_are_copied_over_only_when_a_person_says_so() {
    let mut b = diverged(Record::default(), &serving());
    assert!(!copies(&mut b), "nobody said that these data may go");
    let trouble = b.member.report(super::support::at(b.now)).trouble;
    assert!(trouble.contains("unknown to this cluster") && trouble.contains("empty the data directory"), "{trouble}");
    let asked = b.step(Input::Reinit);
    assert!(matches!(op(&asked), Some((_, Op::Reclone { .. }))));
}

#[test]
fn a_restarted_agent_that_sees_an_older_sync_set_discards_nothing_and_acknowledges_nothing_by_it() {
    let set = |state: &ClusterState, members: &[_]| {
        let mut next = state.clone();
        set_members(&mut next, members);
        next
    };
    let follow = |state: &ClusterState| Order::Follow {
        ballot: ballot(2, 1),
        epoch: Epoch(1),
        primary: A,
        sync_version: state.sync.version,
        in_sync_set: state.sync.members.contains(&B),
        primary_holds: Some(position(1)),
        donor: None,
    };
    let without = set(&serving(), &[C]);
    let with = set(&without, &[B, C]);
    for (now, stale) in [(&with, &without), (&set(&with, &[C]), &with)] {
        let mut b = Machine::start(Record { has_data: true, ..Record::default() }, now);
        assert!(op(&b.order(follow(now))).is_some());
        let mut again = Machine::start(b.durable.clone(), stale);
        let late = again.order(follow(stale));
        assert!(op(&late).is_none() && !copies(&mut again), "it goes by an older set: {late:?}");
        assert!(again.member.report(super::support::at(again.now)).sync_version < now.sync.version);
        let caught_up = again.step(Input::State(Arc::new(now.clone())));
        let wanted = now.sync.members.contains(&B);
        assert!(matches!(op(&caught_up), Some((_, Op::Follow { acknowledges, .. })) if acknowledges == wanted), "{caught_up:?}");
    }
}

#[test]
fn a_newer_sync_set_is_durable_before_anything_rests_on_it() {
    let state = serving();
    let mut evicted = state.clone();
    evicted.sync.version += 1;
    evicted.sync.members.remove(&B);
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &state);
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("it follows");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    let outputs = b.step(Input::State(Arc::new(evicted.clone())));
    assert!(op(&outputs).is_none(), "{outputs:?}");
    let written = b.sync(&outputs);
    assert_eq!(b.durable.sync_version, evicted.sync.version);
    assert!(matches!(op(&written), Some((_, Op::Follow { acknowledges: false, .. }))), "{written:?}");
}

#[test]
fn a_diverged_replica_that_strict_needs_waits_and_says_why() {
    let mut state = serving();
    set_members(&mut state, &[B]);
    state.settings.durability = Durability::Strict;
    let mut b = diverged(Record { has_data: true, ..Record::default() }, &state);
    assert!(!copies(&mut b), "its data may be the only second copy");
    let trouble = b.member.report(super::support::at(b.now)).trouble;
    assert!(trouble.contains("must be recloned") && trouble.contains("config set durability=sync"), "{trouble}");
}

/// C serves epoch 2; B is to follow and has parted, whatever is done. What is asked of its server, where copies and rewinds end like
/// `copied`.
fn ops_of_parted(engine: EngineKind, record: Record, copied: fn(rewind: bool) -> OpOutcome) -> Vec<Op> {
    let mut state = serving();
    let next = appointment(&state, C, 9, &[A]);
    assert_eq!(state.apply(Command::Appoint(next)), Applied::Changed);
    assert_eq!(state.apply(Command::Serving { member: C, epoch: Epoch(2), phases_ms: BTreeMap::new() }), Applied::Changed);
    let mut b = Machine::of(engine, record, &state);
    let (mut ops, mut outputs) = (Vec::new(), b.order(follow(ballot(2, 1), Epoch(2), C)));
    for _ in 0..2000 {
        let Some((id, asked)) = op(&outputs) else {
            b.now += 20;
            let told = b.step(Input::Tick);
            outputs = b.sync(&[outputs, told.clone()].concat());
            outputs.extend(told);
            continue;
        };
        let outcome = match &asked {
            Op::Reclone { rewind, .. } => {
                b.step(Input::Exited { reason: "stopped".to_owned() });
                copied(*rewind)
            }
            Op::Start => held(9),
            _ => parted(),
        };
        ops.push(asked);
        outputs = b.step(Input::OpDone { id, outcome });
    }
    ops
}

#[test]
fn a_history_that_has_parted_is_rewound_once_where_the_engine_can_and_copied_whole_after_that() {
    let served = Record { has_data: true, appointed: Some((Epoch(1), NONCE)), vacated: Epoch(1), ..Record::default() };
    let replica = Record { has_data: true, ..Record::default() };
    for (what, engine, record, rewinds) in [
        ("a former primary", EngineKind::Postgres, served.clone(), true),
        ("its engine has no rewind", EngineKind::Mysql, served, false),
        ("it followed one that nobody else knows", EngineKind::Postgres, replica, true),
    ] {
        let ops = ops_of_parted(engine, record, |_| OpOutcome::Done);
        let rewind = |op: &Op| if let Op::Reclone { rewind, .. } = op { Some(*rewind) } else { None };
        let copies: Vec<bool> = ops.iter().filter_map(rewind).collect();
        assert!(copies.len() > 2 && copies[0] == rewinds && copies[1..].iter().all(|again| !again), "{what}: {copies:?}");
        assert!(
            copies.len() < 6,
            "{what}: copies that lead to no stream follow each other without a pause, {} of them",
            copies.len()
        );
    }
}

/// B is outside of the sync set, has parted, and begins its first copy: that one's number.
fn is_copied() -> (Machine, u64) {
    let mut state = serving();
    set_members(&mut state, &[C]);
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &state);
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("it follows");
    let begun = b.step(Input::OpDone { id, outcome: parted() });
    let Some((id, Op::Reclone { .. })) = op(&begun) else { panic!("{begun:?}") };
    (b, id)
}

/// Ends `copy`, after which B starts and never streams: the next copy's number, and the seconds until it is begun.
fn next_copy(b: &mut Machine, copy: u64, outcome: OpOutcome) -> (u64, u64) {
    b.step(Input::Exited { reason: "stopped".to_owned() });
    let ended = b.now;
    let mut outputs = b.step(Input::OpDone { id: copy, outcome });
    loop {
        let seconds = (b.now - ended) / 1000;
        assert!(seconds < 3600, "no copy follows");
        outputs = match op(&outputs) {
            Some((id, Op::Reclone { .. })) => return (id, seconds),
            Some((id, Op::Start)) => b.step(Input::OpDone { id, outcome: held(9) }),
            Some((id, _)) => b.step(Input::OpDone { id, outcome: parted() }),
            None => {
                b.now += 100;
                let told = b.step(Input::Tick);
                outputs.extend(told.iter().cloned());
                [b.sync(&outputs), told].concat()
            }
        };
    }
}

#[test]
fn copies_that_lead_to_no_stream_follow_each_other_after_a_pause_that_doubles_and_end_at_a_limit() {
    let (mut b, mut copy) = is_copied();
    for pause in [0, 30, 60, 120] {
        let (next, seconds) = next_copy(&mut b, copy, OpOutcome::Done);
        assert_eq!(seconds, pause);
        copy = next;
    }
    b.step(Input::Exited { reason: "stopped".to_owned() });
    let mut outputs = b.step(Input::OpDone { id: copy, outcome: OpOutcome::Done });
    b.now += 3_600_000;
    for outcome in [held(9), parted()] {
        outputs.extend(b.sync(&outputs));
        outputs = b.step(Input::OpDone { id: op(&outputs).expect("it starts and follows").0, outcome });
    }
    assert!(op(&outputs).is_none() && !copies(&mut b));
    assert!(b.member.report(super::support::at(b.now)).trouble.contains("RetryLimitReached"));
    assert!(matches!(op(&b.step(Input::Reinit)), Some((_, Op::Reclone { .. }))));
}

#[test]
fn why_the_last_copy_failed_is_told_until_one_succeeds() {
    let trouble = |b: &Machine| b.member.report(super::support::at(b.now)).trouble;
    let (mut b, first) = is_copied();
    let failed = OpOutcome::Failed { reason: "no room".to_owned(), refused: false, diverged: false, unknown: false };
    let (second, _) = next_copy(&mut b, first, failed);
    let told = trouble(&b);
    assert!(told.contains("the last clone failed: no room"), "{told}");
    next_copy(&mut b, second, OpOutcome::Done);
    let told = trouble(&b);
    assert!(told.contains("must be recloned") && !told.contains("no room"), "{told}");
}

#[test]
fn what_is_half_rewound_is_never_started() {
    let served = Record { has_data: true, appointed: Some((Epoch(1), NONCE)), vacated: Epoch(1), ..Record::default() };
    // The copies after it are refused, which changes nothing, and does not make the data whole.
    let ops = ops_of_parted(EngineKind::Postgres, served, |rewind| OpOutcome::Failed {
        reason: "no room".to_owned(),
        refused: !rewind,
        diverged: false,
        unknown: false,
    });
    let rewound = ops.iter().position(|op| matches!(op, Op::Reclone { rewind: true, .. })).expect("a rewind");
    let after = &ops[rewound + 1..];
    assert!(after.len() > 1 && after.iter().all(|op| matches!(op, Op::Reclone { rewind: false, .. })), "{ops:?}");
}

/// Nobody can be copied from yet, or a person is to say that its data may go.
#[test]
fn a_copy_that_is_refused_before_anything_was_stopped_leaves_the_server_running() {
    let (mut b, id) = is_copied();
    let outcome = OpOutcome::Failed { reason: "not now".to_owned(), refused: true, diverged: false, unknown: false };
    let outputs = b.step(Input::OpDone { id, outcome });
    assert!(op(&outputs).is_none(), "{outputs:?}");
    assert!(copies(&mut b), "it is asked for again");
}

#[test]
fn a_server_on_data_that_were_never_completed_is_ended() {
    let mut b = Machine::alone(EngineKind::Postgres, Record { has_data: true, ..Record::default() }, &serving());
    let outputs = b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed: None, empty: true });
    assert!(outputs.iter().any(|output| matches!(output, Output::Kill { .. })), "{outputs:?}");
}

/// A former primary that has more than its successor is waited for when that one is lost, too.
#[test]
fn whose_history_has_parted_answers_a_freeze_and_is_not_to_be_appointed() {
    let mut state = serving();
    assert_eq!(state.apply(Command::Appoint(appointment(&state, C, 9, &[A]))), Applied::Changed);
    let freeze = |by, forced| Order::Freeze { ballot: ballot(by, 1), epoch: Epoch(2), reach: None, forced };
    let unfit = |b: &mut Machine, order| {
        let (id, _) = op(&b.order(order))?;
        match answer(&b.step(Input::OpDone { id, outcome: held(9) })) {
            Some(Answer::Frozen(frozen)) => frozen.unfit,
            _ => None,
        }
    };
    let known = Record { has_data: true, ..Record::default() };
    let mut b = diverged(known.clone(), &state);
    assert!(matches!(unfit(&mut b, freeze(3, false)), Some(Unfit::For(_))));

    let mut b = Machine::start(known, &state);
    b.step(Input::Reinit);
    assert!(refused(&b.order(freeze(3, false))), "a person gave these data up: they may lack anything");
    assert!(matches!(unfit(&mut b, freeze(4, true)), Some(Unfit::For(_))), "nobody else may be left");
}

/// Its server was killed while it followed A, and starts again. The start's number.
fn starts_again(b: &mut Machine) -> u64 {
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("it follows");
    b.step(Input::Exited { reason: "killed".to_owned() });
    let outputs = b.step(Input::OpDone { id, outcome: parted() });
    match op(&outputs) {
        Some((id, Op::Start)) => id,
        _ => panic!("{outputs:?}"),
    }
}

#[test]
fn a_server_that_starts_after_all_is_not_copied_for_what_kept_it_from_starting() {
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &serving());
    let id = starts_again(&mut b);
    let wants = |b: &Machine| b.member.report(super::support::at(b.now)).wants_reclone;
    b.step(Input::Unusable { reason: "a newer server has changed its data".to_owned(), may_wait: true });
    assert!(wants(&b));
    b.step(Input::OpDone { id, outcome: held(9) });
    assert!(!wants(&b), "the newer server is there again");
}

#[test]
fn a_replica_that_cannot_apply_what_it_received_is_copied_anew() {
    let mut state = serving();
    set_members(&mut state, &[C]);
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &state);
    let id = starts_again(&mut b);
    let outputs = b.step(Input::OpDone { id, outcome: parted() });
    assert!(matches!(op(&outputs), Some((_, Op::Reclone { rewind: false, .. }))), "{outputs:?}");
}

#[test]
fn a_replica_that_cannot_apply_what_it_acknowledged_answers_no_freeze() {
    let freeze = || Order::Freeze { ballot: ballot(3, 1), epoch: Epoch(1), reach: None, forced: false };
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &serving());
    let id = starts_again(&mut b);
    b.step(Input::OpDone { id, outcome: parted() });
    assert!(refused(&b.order(freeze())));

    // Ordered before the server died.
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &serving());
    let (id, _) = op(&b.order(freeze())).expect("it freezes");
    b.step(Input::Exited { reason: "killed".to_owned() });
    let (id, _) = op(&b.step(Input::OpDone { id, outcome: held(9) })).expect("it starts");
    assert!(refused(&b.step(Input::OpDone { id, outcome: parted() })));
}

#[test]
fn a_person_may_have_a_server_copied_that_never_ends_its_start() {
    let mut state = serving();
    set_members(&mut state, &[C]);
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &state);
    starts_again(&mut b);
    let asked = b.step(Input::Reinit);
    assert!(asked.iter().any(|output| matches!(output, Output::Kill { .. })), "{asked:?}");
}

#[test]
fn a_member_that_is_being_rewound_tells_that_it_knows_the_newest_sync_set_and_acknowledges_nothing() {
    let mut state = serving();
    set_members(&mut state, &[C]);
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &state);
    let id = starts_again(&mut b);
    assert!(matches!(op(&b.step(Input::OpDone { id, outcome: parted() })), Some((_, Op::Reclone { .. }))));
    b.step(Input::Exited { reason: "stopped".to_owned() });
    set_members(&mut state, &[C]);
    let noted = b.step(Input::State(Arc::new(state.clone())));
    b.sync(&noted);
    let report = b.member.report(super::support::at(b.now));
    assert_eq!((report.sync_version, report.acknowledges), (state.sync.version, false), "else its account stays locked");
}

#[test]
fn a_copy_for_wrong_rows_that_was_refused_is_still_wanted_after_the_start_between_two_attempts() {
    let mut state = serving();
    set_members(&mut state, &[C]);
    let mut b = Machine::start(Record { has_data: true, ..Record::default() }, &state);
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("it follows");
    b.step(Input::Differs { table: "t".to_owned() });
    let (id, copy) = op(&b.step(Input::OpDone { id, outcome: OpOutcome::Done })).expect("it is copied");
    assert!(matches!(copy, Op::Reclone { .. }), "{copy:?}");
    b.step(Input::Exited { reason: "stopped".to_owned() });
    let outcome = OpOutcome::Failed { reason: "not let in yet".to_owned(), refused: true, diverged: false, unknown: false };
    let (id, start) = op(&b.step(Input::OpDone { id, outcome })).expect("it starts meanwhile");
    assert_eq!(start, Op::Start);
    b.step(Input::OpDone { id, outcome: held(9) });
    assert!(b.member.report(super::support::at(b.now)).wants_reclone);
}
