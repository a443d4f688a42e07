//! When a member is recloned, and which data must be kept: data unknown to the cluster, and the last replica's data under
//! `durability=strict`.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::member::{Input, Op, OpOutcome, Output, Record};
use regent_core::message::{Answer, Ineligible, Order};
use regent_core::settings::Durability;
use regent_core::state::{Applied, Command, PromotionDecision};
use regent_core::{ClusterState, EngineKind, Epoch, Reason};

use super::support::{
    A, B, C, Harness, NONCE, answer, ballot, diverged, follow, op, position, promotion, ready_at, refused, serving_cluster,
    set_sync_members,
};

/// B, after it tried to follow the primary and found that it has diverged.
fn diverged_replica(record: Record, state: &ClusterState) -> Harness {
    let mut b = Harness::start(record, state);
    let primary = state.primary.as_ref().expect("a primary");
    let outputs = b.order(follow(ballot(2, 1), primary.epoch, primary.member));
    let (id, operation) = op(&outputs).expect("replication starts");
    assert!(matches!(operation, Op::Follow { .. }));
    b.step(Input::OpDone { id, outcome: diverged() });
    b
}

/// Whether B starts a reclone within 30 s.
fn reclones(b: &mut Harness) -> bool {
    (0..300).any(|_| {
        b.now += 100;
        let outputs = b.step(Input::Tick);
        let started = op(&outputs);
        if let Some((id, Op::Follow { .. })) = started {
            b.step(Input::OpDone { id, outcome: diverged() });
        }
        matches!(started, Some((_, Op::Reclone { .. })))
    })
}

#[test]
fn member_is_recloned_only_if_its_data_predate_a_promotion_with_a_skipped_transaction() {
    let wants_reclone = |why: String, received| {
        let mut state = serving_cluster();
        let forced = PromotionDecision { why, forced: true, ..promotion(&state, C, 5, &[B, C]) };
        assert_eq!(state.apply(Command::Appoint(forced)), Applied::Changed);
        let b = Harness::start(Record { has_data: true, received: Some(Epoch(received)), ..Record::default() }, &state);
        b.member.report(super::support::clock_at(b.now)).wants_reclone
    };
    let skip = || Reason::TransactionSkipped.tag("any words");
    assert_eq!([wants_reclone(skip(), 1), wants_reclone(skip(), 2), wants_reclone("crash".to_owned(), 1)], [true, false, false]);
}

#[test]
fn restarted_member_that_has_followed_a_primary_with_a_skipped_transaction_is_still_recloned() {
    let wants_reclone = |cloned_in| {
        let mut state = serving_cluster();
        let mut b =
            Harness::stateless(1, EngineKind::Mysql, Record { has_data: true, received: Some(Epoch(2)), ..Record::default() });
        b.member.set_cloned_in(Epoch(cloned_in));
        let why = Reason::TransactionSkipped.tag("any words");
        state.apply(Command::Appoint(PromotionDecision { why, forced: true, ..promotion(&state, C, 5, &[B, C]) }));
        b.step(Input::State(Arc::new(state)));
        b.member.report(super::support::clock_at(b.now)).wants_reclone
    };
    assert_eq!([wants_reclone(1), wants_reclone(2)], [true, false]);
}

#[test]
fn member_with_data_unknown_to_the_cluster_is_recloned_only_on_operator_request() {
    let mut b = diverged_replica(Record::default(), &serving_cluster());
    assert!(!reclones(&mut b), "no operator has requested a reclone");
    let problem = b.member.report(super::support::clock_at(b.now)).trouble;
    assert!(problem.contains("unknown to this cluster") && problem.contains("empty the data directory"), "{problem}");
    let outputs = b.step(Input::Reinit);
    assert!(matches!(op(&outputs), Some((_, Op::Reclone { .. }))));
}

#[test]
fn restarted_agent_neither_reclones_nor_acknowledges_under_a_stale_sync_set() {
    let set = |state: &ClusterState, members: &[_]| {
        let mut next = state.clone();
        set_sync_members(&mut next, members);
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
    let without = set(&serving_cluster(), &[C]);
    let with = set(&without, &[B, C]);
    for (current, stale) in [(&with, &without), (&set(&with, &[C]), &with)] {
        let mut b = Harness::start(Record { has_data: true, ..Record::default() }, current);
        assert!(op(&b.order(follow(current))).is_some());
        let mut restarted = Harness::start(b.persisted.clone(), stale);
        let late = restarted.order(follow(stale));
        assert!(op(&late).is_none() && !reclones(&mut restarted), "the member acted on a stale sync set: {late:?}");
        assert!(restarted.member.report(super::support::clock_at(restarted.now)).sync_version < current.sync.version);
        let caught_up = restarted.step(Input::State(Arc::new(current.clone())));
        let expected = current.sync.members.contains(&B);
        assert!(
            matches!(op(&caught_up), Some((_, Op::Follow { acknowledges, .. })) if acknowledges == expected),
            "{caught_up:?}"
        );
    }
}

#[test]
fn newer_sync_set_is_persisted_before_it_is_acted_on() {
    let state = serving_cluster();
    let mut evicted = state.clone();
    evicted.sync.version += 1;
    evicted.sync.members.remove(&B);
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &state);
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("replication starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    let outputs = b.step(Input::State(Arc::new(evicted.clone())));
    assert!(op(&outputs).is_none(), "{outputs:?}");
    let written = b.persist(&outputs);
    assert_eq!(b.persisted.sync_version, evicted.sync.version);
    assert!(matches!(op(&written), Some((_, Op::Follow { acknowledges: false, .. }))), "{written:?}");
}

#[test]
fn diverged_replica_needed_by_strict_mode_is_recloned_once_its_loss_is_recorded() {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[B]);
    state.settings.durability = Durability::Strict;
    let mut b = diverged_replica(Record { has_data: true, ..Record::default() }, &state);
    b.step(Input::Tick);
    b.now += 2000;
    let outputs = b.step(Input::Tick);
    assert!(!matches!(op(&outputs), Some((_, Op::Reclone { .. }))), "{outputs:?}");
    if let Some((id, _)) = op(&outputs) {
        b.step(Input::OpDone { id, outcome: diverged() });
    }
    let written = b.persist(&outputs);
    assert!(b.persisted.lost.is_some());
    assert!(matches!(op(&written), Some((_, Op::Reclone { .. }))) || reclones(&mut b));
}

/// The operations of B when it keeps diverging from C, the primary of epoch 2. Reclones and rewinds end with `result`.
fn ops_when_diverged(engine: EngineKind, record: Record, result: fn(rewind: bool) -> OpOutcome) -> Vec<Op> {
    let mut state = serving_cluster();
    let next = promotion(&state, C, 9, &[A]);
    assert_eq!(state.apply(Command::Appoint(next)), Applied::Changed);
    assert_eq!(state.apply(Command::Serving { member: C, epoch: Epoch(2), phases_ms: BTreeMap::new() }), Applied::Changed);
    let mut b = Harness::with_engine(engine, record, &state);
    let (mut ops, mut outputs) = (Vec::new(), b.order(follow(ballot(2, 1), Epoch(2), C)));
    for _ in 0..2000 {
        let Some((id, operation)) = op(&outputs) else {
            b.now += 20;
            let ticked = b.step(Input::Tick);
            outputs = b.persist(&[outputs, ticked.clone()].concat());
            outputs.extend(ticked);
            continue;
        };
        let outcome = match &operation {
            Op::Reclone { rewind, .. } => {
                b.step(Input::Exited { reason: "stopped".to_owned() });
                result(*rewind)
            }
            Op::Start => ready_at(9),
            _ => diverged(),
        };
        ops.push(operation);
        outputs = b.step(Input::OpDone { id, outcome });
    }
    ops
}

#[test]
fn diverged_member_is_rewound_once_if_supported_and_then_recloned() {
    let former = Record { has_data: true, appointed: Some((Epoch(1), NONCE)), vacated: Epoch(1), ..Record::default() };
    let replica = Record { has_data: true, ..Record::default() };
    for (what, engine, record, rewinds) in [
        ("a former primary", EngineKind::Postgres, former.clone(), true),
        ("an engine without rewind", EngineKind::Mysql, former, false),
        ("a replica of an abandoned timeline", EngineKind::Postgres, replica, true),
    ] {
        let ops = ops_when_diverged(engine, record, |_| OpOutcome::Done);
        let rewind = |op: &Op| if let Op::Reclone { rewind, .. } = op { Some(*rewind) } else { None };
        let attempts: Vec<bool> = ops.iter().filter_map(rewind).collect();
        assert!(attempts.len() > 2 && attempts[0] == rewinds && attempts[1..].iter().all(|again| !again), "{what}: {attempts:?}");
        assert!(attempts.len() < 6, "{what}: {} reclones that never stream ran without backoff", attempts.len());
    }
}

/// B has diverged and is not a synchronous replica, so it starts its first reclone. Also returns the operation's id.
fn start_first_reclone() -> (Harness, u64) {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[C]);
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &state);
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("replication starts");
    let started = b.step(Input::OpDone { id, outcome: diverged() });
    let Some((id, Op::Reclone { .. })) = op(&started) else { panic!("{started:?}") };
    (b, id)
}

/// Finishes `reclone`, after which B starts but never streams. Returns the next reclone's id and its delay in seconds.
fn next_reclone(b: &mut Harness, reclone: u64, outcome: OpOutcome) -> (u64, u64) {
    b.step(Input::Exited { reason: "stopped".to_owned() });
    let ended = b.now;
    let mut outputs = b.step(Input::OpDone { id: reclone, outcome });
    loop {
        let seconds = (b.now - ended) / 1000;
        assert!(seconds < 3600, "no reclone started within an hour");
        outputs = match op(&outputs) {
            Some((id, Op::Reclone { .. })) => return (id, seconds),
            Some((id, Op::Start)) => b.step(Input::OpDone { id, outcome: ready_at(9) }),
            Some((id, _)) => b.step(Input::OpDone { id, outcome: diverged() }),
            None => {
                b.now += 100;
                let ticked = b.step(Input::Tick);
                outputs.extend(ticked.iter().cloned());
                [b.persist(&outputs), ticked].concat()
            }
        };
    }
}

#[test]
fn reclones_back_off_and_stop_at_the_retry_limit_if_replication_never_starts() {
    let (mut b, mut reclone) = start_first_reclone();
    for pause in [0, 30, 60, 120] {
        let (next, seconds) = next_reclone(&mut b, reclone, OpOutcome::Done);
        assert_eq!(seconds, pause);
        reclone = next;
    }
    b.step(Input::Exited { reason: "stopped".to_owned() });
    let mut outputs = b.step(Input::OpDone { id: reclone, outcome: OpOutcome::Done });
    b.now += 3_600_000;
    for outcome in [ready_at(9), diverged()] {
        outputs.extend(b.persist(&outputs));
        outputs = b.step(Input::OpDone { id: op(&outputs).expect("the member starts its server and follows").0, outcome });
    }
    assert!(op(&outputs).is_none() && !reclones(&mut b));
    assert!(b.member.report(super::support::clock_at(b.now)).trouble.contains("RetryLimitReached"));
    assert!(matches!(op(&b.step(Input::Reinit)), Some((_, Op::Reclone { .. }))));
}

#[test]
fn reclone_error_is_reported_until_a_reclone_succeeds() {
    let problem = |b: &Harness| b.member.report(super::support::clock_at(b.now)).trouble;
    let (mut b, first) = start_first_reclone();
    let failed = OpOutcome::Failed { reason: "no room".to_owned(), refused: false, diverged: false, unknown: false };
    let (second, _) = next_reclone(&mut b, first, failed);
    let message = problem(&b);
    assert!(message.contains("the last clone failed: no room"), "{message}");
    next_reclone(&mut b, second, OpOutcome::Done);
    let message = problem(&b);
    assert!(message.contains("must be recloned") && !message.contains("no room"), "{message}");
}

#[test]
fn partly_rewound_server_is_never_started() {
    let former = Record { has_data: true, appointed: Some((Epoch(1), NONCE)), vacated: Epoch(1), ..Record::default() };
    // The following reclones are refused, which leaves the data incomplete.
    let ops = ops_when_diverged(EngineKind::Postgres, former, |rewind| OpOutcome::Failed {
        reason: "no room".to_owned(),
        refused: !rewind,
        diverged: false,
        unknown: false,
    });
    let rewound = ops.iter().position(|op| matches!(op, Op::Reclone { rewind: true, .. })).expect("a rewind");
    let after = &ops[rewound + 1..];
    assert!(after.len() > 1 && after.iter().all(|op| matches!(op, Op::Reclone { rewind: false, .. })), "{ops:?}");
}

/// A reclone is refused if, for example, there is no donor yet or an operator must approve discarding the data.
#[test]
fn reclone_refused_before_stopping_the_server_leaves_it_running() {
    let (mut b, id) = start_first_reclone();
    let outcome = OpOutcome::Failed { reason: "not now".to_owned(), refused: true, diverged: false, unknown: false };
    let outputs = b.step(Input::OpDone { id, outcome });
    assert!(op(&outputs).is_none(), "{outputs:?}");
    assert!(reclones(&mut b), "the reclone is retried");
}

#[test]
fn server_running_on_incomplete_data_is_killed() {
    let mut b = Harness::unconnected(EngineKind::Postgres, Record { has_data: true, ..Record::default() }, &serving_cluster());
    let outputs = b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed: None, empty: true });
    assert!(outputs.iter().any(|output| matches!(output, Output::Kill { .. })), "{outputs:?}");
}

/// If the new primary fails too, the failover waits for a former primary that is ahead. So a diverged member must still answer
/// the freeze (the order to stop receiving and report its position).
#[test]
fn diverged_member_reports_its_failover_position_but_is_ineligible_for_promotion() {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::Appoint(promotion(&state, C, 9, &[A]))), Applied::Changed);
    let freeze = |term, forced| Order::Freeze { ballot: ballot(term, 1), epoch: Epoch(2), reach: None, forced };
    let unfit = |b: &mut Harness, order| {
        let (id, _) = op(&b.order(order))?;
        match answer(&b.step(Input::OpDone { id, outcome: ready_at(9) })) {
            Some(Answer::Frozen(frozen)) => frozen.unfit,
            _ => None,
        }
    };
    let known = Record { has_data: true, ..Record::default() };
    let mut b = diverged_replica(known.clone(), &state);
    assert!(matches!(unfit(&mut b, freeze(3, false)), Some(Ineligible::For(_))));

    let mut b = Harness::start(known, &state);
    b.step(Input::Reinit);
    assert!(refused(&b.order(freeze(3, false))), "data that an operator discarded may lack any write");
    assert!(
        matches!(unfit(&mut b, freeze(4, true)), Some(Ineligible::For(_))),
        "a forced freeze is answered: no other member may be left"
    );
}

/// Kills B's server while it follows A. Returns the id of the start operation that follows.
fn crash_and_restart(b: &mut Harness) -> u64 {
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("replication starts");
    b.step(Input::Exited { reason: "killed".to_owned() });
    let outputs = b.step(Input::OpDone { id, outcome: diverged() });
    match op(&outputs) {
        Some((id, Op::Start)) => id,
        _ => panic!("{outputs:?}"),
    }
}

#[test]
fn successful_start_cancels_the_reclone_requested_for_a_failed_start() {
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &serving_cluster());
    let id = crash_and_restart(&mut b);
    let wants_reclone = |b: &Harness| b.member.report(super::support::clock_at(b.now)).wants_reclone;
    b.step(Input::Unusable { reason: "a newer server has changed its data".to_owned(), may_wait: true });
    assert!(wants_reclone(&b));
    b.step(Input::OpDone { id, outcome: ready_at(9) });
    assert!(!wants_reclone(&b), "a successful start cancels the reclone");
}

#[test]
fn replica_that_cannot_apply_what_it_received_is_recloned() {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[C]);
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &state);
    let id = crash_and_restart(&mut b);
    let outputs = b.step(Input::OpDone { id, outcome: diverged() });
    assert!(matches!(op(&outputs), Some((_, Op::Reclone { rewind: false, .. }))), "{outputs:?}");
}

#[test]
fn replica_that_cannot_apply_acknowledged_writes_takes_no_part_in_a_failover() {
    let freeze = || Order::Freeze { ballot: ballot(3, 1), epoch: Epoch(1), reach: None, forced: false };
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &serving_cluster());
    let id = crash_and_restart(&mut b);
    b.step(Input::OpDone { id, outcome: diverged() });
    assert!(refused(&b.order(freeze())));

    // The freeze arrives before the server dies.
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &serving_cluster());
    let (id, _) = op(&b.order(freeze())).expect("the receiver stops");
    b.step(Input::Exited { reason: "killed".to_owned() });
    let (id, _) = op(&b.step(Input::OpDone { id, outcome: ready_at(9) })).expect("the server starts");
    assert!(refused(&b.step(Input::OpDone { id, outcome: diverged() })));
}

#[test]
fn operator_can_reclone_a_server_stuck_in_startup() {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[C]);
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &state);
    crash_and_restart(&mut b);
    let outputs = b.step(Input::Reinit);
    assert!(outputs.iter().any(|output| matches!(output, Output::Kill { .. })), "{outputs:?}");
}

#[test]
fn recloning_member_reports_the_newest_sync_version_and_no_acks() {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[C]);
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &state);
    let id = crash_and_restart(&mut b);
    assert!(matches!(op(&b.step(Input::OpDone { id, outcome: diverged() })), Some((_, Op::Reclone { .. }))));
    b.step(Input::Exited { reason: "stopped".to_owned() });
    set_sync_members(&mut state, &[C]);
    let outputs = b.step(Input::State(Arc::new(state.clone())));
    b.persist(&outputs);
    let report = b.member.report(super::support::clock_at(b.now));
    assert_eq!(
        (report.sync_version, report.acknowledges),
        (state.sync.version, false),
        "without this report its replication account stays locked"
    );
}

#[test]
fn refused_reclone_for_inconsistent_rows_stays_pending_across_a_server_start() {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[C]);
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &state);
    let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(1), A))).expect("replication starts");
    b.step(Input::Differs { table: "t".to_owned() });
    let (id, reclone) = op(&b.step(Input::OpDone { id, outcome: OpOutcome::Done })).expect("the reclone starts");
    assert!(matches!(reclone, Op::Reclone { .. }), "{reclone:?}");
    b.step(Input::Exited { reason: "stopped".to_owned() });
    let outcome = OpOutcome::Failed { reason: "not let in yet".to_owned(), refused: true, diverged: false, unknown: false };
    let (id, start) = op(&b.step(Input::OpDone { id, outcome })).expect("the server starts while the reclone is pending");
    assert_eq!(start, Op::Start);
    b.step(Input::OpDone { id, outcome: ready_at(9) });
    assert!(b.member.report(super::support::clock_at(b.now)).wants_reclone);
}

#[test]
fn freeze_never_answers_an_order_of_the_other_kind() {
    for forced in [false, true] {
        let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &serving_cluster());
        let freeze = |attempt, forced| Order::Freeze { ballot: ballot(2, attempt), epoch: Epoch(1), reach: None, forced };
        let (id, _) = op(&b.order(freeze(1, forced))).expect("a freeze");
        b.order(freeze(2, !forced));
        let outputs = b.step(Input::OpDone { id, outcome: ready_at(5) });
        assert!(answer(&outputs).is_none() && matches!(op(&outputs), Some((_, Op::Freeze { .. }))), "{outputs:?}");
    }
}

#[test]
fn reclone_waits_while_a_failover_goes_on() {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[C]);
    let mut b = Harness::start(Record { has_data: true, ..Record::default() }, &state);
    let (sync_version, epoch) = (state.sync.version, Epoch(1));
    let follow = Order::Follow {
        ballot: ballot(2, 1),
        epoch,
        primary: A,
        sync_version,
        in_sync_set: false,
        primary_holds: None,
        donor: None,
    };
    let (id, _) = op(&b.order(follow)).expect("replication starts");
    b.step(Input::Reinit);
    assert!(refused(&b.order(Order::Freeze { ballot: ballot(2, 2), epoch, reach: None, forced: false })));
    assert!(op(&b.step(Input::OpDone { id, outcome: OpOutcome::Done })).is_none());
    assert!(reclones(&mut b), "the failover was given up");
}
