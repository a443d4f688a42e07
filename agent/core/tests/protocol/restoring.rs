//! In-place restore: only the restoring member can be promoted, and the pre-restore data are not trusted afterwards. Each restore
//! creates a new numbered version of the data, called an incarnation (`life`).

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{self, Coordinator};
use regent_core::member::{DataSwap, Input, Op, OpOutcome, Output, Record};
use regent_core::message::{Answer, FrozenAnswer, Order, Renew, Report, ServerStatus};
use regent_core::state::{Applied, Command, PromotionDecision, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId};

use super::support::{
    A, B, C, Harness, NONCE, ballot, clock_at, created_cluster, follow, frozen_answer, op, position, promote, promotion, refused,
    renew, sent_freeze_ballot, serving_cluster,
};

/// A is primary, with a restore pending.
fn pending_restore() -> ClusterState {
    let mut state = serving_cluster();
    let restore = Command::Restore { member: A, epoch: Epoch(1), back: false, why: "a table was dropped".to_owned() };
    assert_eq!(state.apply(restore), Applied::Changed);
    state
}

/// The decision to promote A after its restore. A now has the backup's five transactions. It had nine before the restore.
fn promotion_after_restore(state: &ClusterState) -> PromotionDecision {
    PromotionDecision { life: Some(1), ..promotion(state, A, 5, &[]) }
}

#[test]
fn only_the_restored_primary_is_promoted_and_it_starts_degraded() {
    let mut state = pending_restore();
    assert!(!state.apply(Command::Appoint(promotion(&state, B, 9, &[C]))).is_done());
    assert!(!state.apply(Command::Appoint(promotion(&state, A, 9, &[B, C]))).is_done(), "A still has its pre-restore data");
    let restored = promotion_after_restore(&state);
    assert_eq!(state.apply(Command::Appoint(restored)), Applied::Changed);
    assert_eq!((state.life, state.sync.mode, state.sync.floor.clone()), (1, SyncMode::Degraded, Some(position(5))));
    let old = PromotionDecision { life: Some(0), ..promotion(&state, B, 9, &[C]) };
    assert!(!state.apply(Command::Appoint(old.clone())).is_done());
    // The restored member is lost before any replica has cloned it, and an operator forces a failover to the pre-restore data.
    assert_eq!(state.apply(Command::Appoint(PromotionDecision { forced: true, ..old })), Applied::Changed);
    assert_eq!((state.life, state.before), (0, None));
}

#[test]
fn cancelled_restore_changes_nothing() {
    let mut state = pending_restore();
    assert_eq!(state.apply(Command::EndRestore { number: 1 }), Applied::Changed);
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 9, &[C]))), Applied::Changed);
    assert_eq!((state.life, state.sync.mode), (0, SyncMode::Sync));
}

/// A major upgrade changes the system identifier, and its rollback changes it back.
#[test]
fn system_id_changes_with_a_major_upgrade_and_reverts_with_its_rollback() {
    let select = |state: &ClusterState, member, incarnation, system_id: &str| {
        let system_id = system_id.to_owned();
        Command::Appoint(PromotionDecision { life: Some(incarnation), system_id, ..promotion(state, member, 5, &[]) })
    };
    let mut state = created_cluster();
    assert_eq!(state.apply(select(&state, A, 0, "17")), Applied::Changed);
    let serves = |epoch| Command::Serving { member: A, epoch: Epoch(epoch), phases_ms: BTreeMap::new() };
    assert_eq!(state.apply(serves(1)), Applied::Changed);
    assert!(!state.accepts_system_id(A, "18"));
    let upgrade = |epoch, back| Command::Upgrade { member: A, epoch: Epoch(epoch), back, why: "18".to_owned(), limit_s: 900 };
    assert_eq!(state.apply(upgrade(1, false)), Applied::Changed);
    assert!(state.accepts_system_id(A, "18") && !state.accepts_system_id(B, "18"));
    assert_eq!(state.apply(select(&state, A, 1, "18")), Applied::Changed);
    assert_eq!(state.apply(serves(2)), Applied::Changed);
    assert_eq!((state.life, state.system_id.as_str()), (1, "18"));
    assert!(state.accepts_system_id(B, "17") && state.is_of_other_version(0), "B must be able to start and reclone");
    assert!(!state.apply(select(&state, A, 1, "17")).is_done());
    // The only surviving member has not been recloned yet.
    let mut lost = state.clone();
    let Command::Appoint(last) = select(&lost, B, 0, "17") else { unreachable!("select() returns Appoint") };
    assert_eq!(lost.apply(Command::Appoint(PromotionDecision { forced: true, ..last })), Applied::Changed);
    assert_eq!(lost.system_id, "17");
    assert_eq!(state.apply(upgrade(2, true)), Applied::Changed);
    assert!(!state.apply(select(&state, A, 0, "18")).is_done());
    assert_eq!(state.apply(select(&state, A, 0, "17")), Applied::Changed);
    assert!((state.life, state.system_id.as_str()) == (0, "17") && state.is_of_other_version(1));
}

/// Runs the coordinator for a minute with a restore pending on A, and returns its proposals with their times. B and C have all
/// writes. A reports `report_at(ms)`, or nothing if that is `None`.
fn collect_proposals(report_at: impl Fn(u64) -> Option<Report>) -> Vec<(u64, Command)> {
    let mut coordinator = Coordinator::new(B, 5, Arc::new(pending_restore()), clock_at(0));
    let mut proposed = Vec::new();
    for ms in (0..60_000).step_by(100) {
        let mut outputs = coordinator.step(clock_at(ms), coordinator::Input::Tick { wall_ms: 0 });
        let report = report_at(ms).map(|report| Box::new(Renew { lease_for: None, report, ..*renew(A, false) }));
        for renew in [report, Some(renew(B, false)), Some(renew(C, false))].into_iter().flatten() {
            outputs.extend(coordinator.step(clock_at(ms), coordinator::Input::Renew { token: ms, renew }));
        }
        let mut more = Vec::new();
        for output in &outputs {
            if let (Some(ballot), coordinator::Output::Send { to, .. }) = (sent_freeze_ballot(output), output) {
                let answer = Some(Answer::Frozen(Box::new(FrozenAnswer { life: Some(0), ..frozen_answer(ballot) })));
                more.extend(coordinator.step(clock_at(ms), coordinator::Input::Answered { from: *to, ballot, answer }));
            }
            if let coordinator::Output::Send { to, order: Order::Demote { ballot, epoch } } = output {
                let answer = Some(Answer::Vacated { epoch: *epoch, position: Some(position(9)) });
                more.extend(coordinator.step(clock_at(ms), coordinator::Input::Answered { from: *to, ballot: *ballot, answer }));
            }
        }
        outputs.extend(more);
        proposed.extend(outputs.into_iter().filter_map(|output| match output {
            coordinator::Output::Propose { proposal, .. } => Some((ms, *proposal)),
            _ => None,
        }));
    }
    proposed
}

fn stepped_down_report(incarnation: u64, count: u64) -> Report {
    Report {
        server: ServerStatus::Running,
        epoch: Epoch(1),
        vacated: Epoch(1),
        position: Some(position(count)),
        life: Some(incarnation),
        ..Report::default()
    }
}

#[test]
fn restore_waits_for_the_primary_even_if_replicas_have_all_writes() {
    let proposed = collect_proposals(|ms| Some(if ms < 20_000 { stepped_down_report(0, 9) } else { stepped_down_report(1, 5) }));
    let Some((ms, Command::Appoint(decision))) = proposed.first() else { panic!("{proposed:?}") };
    assert_eq!((decision.member, decision.life, &decision.floor), (A, Some(1), &position(5)));
    assert!((20_000..21_000).contains(ms), "{ms}");
}

#[test]
fn restore_is_cancelled_when_it_fails_or_its_member_is_lost() {
    let cancelled_at = |proposed: &[(u64, Command)]| match proposed.first() {
        Some((ms, Command::EndRestore { number: 1 })) => *ms,
        _ => panic!("{proposed:?}"),
    };
    let refused = collect_proposals(|_| Some(Report { not_restored: Some(1), ..stepped_down_report(0, 9) }));
    assert!(cancelled_at(&refused) < 2000);
    let lost = collect_proposals(|ms| (ms < 1000).then(|| stepped_down_report(0, 9)));
    assert!((30_000..33_000).contains(&cancelled_at(&lost)));
}

/// B was primary of epoch 2 and has stepped down. Its server is found stopped.
fn former_primary(record: Record, state: &ClusterState) -> Harness {
    let record = Record { vacated: Epoch(2), newest: Epoch(2), has_data: true, ..record };
    Harness::unconnected(regent_core::EngineKind::Mysql, record, state)
}

const STOPPED: Input = Input::SupervisorUp { nonce: NONCE, running: false, armed: None, empty: false };

/// The operation that starts once the member record is durable.
fn op_after_persist(harness: &mut Harness, outputs: &[Output]) -> Option<Op> {
    assert_eq!(op(outputs), None, "no operation starts before the record is durable");
    op(&harness.persist(outputs)).map(|(_, op)| op)
}

fn served_by(member: MemberId) -> ClusterState {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::Appoint(promotion(&state, member, 9, &[A, B, C]))), Applied::Changed);
    let phases_ms = BTreeMap::new();
    assert_eq!(state.apply(Command::Serving { member, epoch: Epoch(2), phases_ms }), Applied::Changed);
    state
}

/// Applies the command that starts a restore on B. With `back`, the command starts a rollback to the pre-restore data.
fn start_restore(state: &mut ClusterState, back: bool) {
    let restore = Command::Restore { member: B, epoch: state.epoch, back, why: "asked".to_owned() };
    assert_eq!(state.apply(restore), Applied::Changed);
}

/// Returns B, whose restore was cancelled after it had switched to the restored data directory. Also returns the input that makes
/// B switch back to its pre-restore data.
pub(crate) fn cancelled_restore() -> (Harness, Input) {
    let mut state = served_by(B);
    start_restore(&mut state, false);
    assert_eq!(state.apply(Command::EndRestore { number: 1 }), Applied::Changed);
    let mut b = former_primary(Record { life: 1, lives: 1, kept: [0].into(), ..Record::default() }, &state);
    let outputs = b.step(STOPPED);
    let seq = |output: &Output| if let Output::Persist { seq, .. } = output { Some(*seq) } else { None };
    let seq = outputs.iter().rev().find_map(seq).expect("the record is persisted first");
    (b, Input::Persisted { seq })
}

#[test]
fn restored_data_are_swapped_in_before_the_server_restarts() {
    let mut state = served_by(B);
    start_restore(&mut state, false);
    let mut b = former_primary(Record::default(), &state);
    let outputs = b.step(STOPPED);
    assert_eq!(op_after_persist(&mut b, &outputs), Some(Op::TakeIn { now: 0, life: 1, new: true }));
    let outputs = b.step(Input::OpDone { id: 1, outcome: OpOutcome::Done });
    assert_eq!(op(&outputs).map(|(_, op)| op), Some(Op::Start));
    b.persist(&outputs);
    assert_eq!((b.persisted.life, b.persisted.kept.clone(), b.persisted.exchange), (1, [0].into(), None));
}

/// The swap resumes after a power failure or a transient error, regardless of later changes to the cluster state.
#[test]
fn interrupted_data_swap_is_finished_before_any_other_operation() {
    let record = Record { exchange: Some(DataSwap { life: 1, new: true }), ..Record::default() };
    let mut b = former_primary(record, &served_by(C));
    let swap = Some(Op::TakeIn { now: 0, life: 1, new: true });
    assert_eq!(op(&b.step(STOPPED)).map(|(_, op)| op), swap);
    let transient = OpOutcome::Failed { reason: "another job runs".to_owned(), refused: false, diverged: false, unknown: true };
    assert_eq!(op(&b.step(Input::OpDone { id: 1, outcome: transient })).map(|(_, op)| op), swap);
}

/// B is about to replace its data directory with the restored one. At that moment the restore is cancelled, and B is selected as
/// primary on the basis of its pre-restore data.
#[test]
fn member_refuses_promotion_and_failover_commands_during_a_data_directory_swap() {
    let record = Record { exchange: Some(DataSwap { life: 1, new: true }), has_data: true, ..Record::default() };
    let mut b = Harness::start(record, &serving_cluster());
    assert!(refused(&b.order(promote(3, Epoch(2)))));
    assert!(refused(&b.order(Order::Freeze { ballot: ballot(4, 1), epoch: Epoch(1), reach: None, forced: true })));
    assert!(b.member.report(clock_at(9)).wants_reclone, "the member must not be restarted in place");
}

#[test]
fn cancelling_the_undo_of_a_restore_keeps_the_restored_data() {
    let mut state = served_by(B);
    start_restore(&mut state, false);
    assert_eq!(
        state.apply(Command::Appoint(PromotionDecision { life: Some(1), ..promotion(&state, B, 5, &[]) })),
        Applied::Changed
    );
    assert_eq!(state.apply(Command::Serving { member: B, epoch: Epoch(3), phases_ms: BTreeMap::new() }), Applied::Changed);
    start_restore(&mut state, true);
    assert_eq!(state.restoring.as_ref().map(|restoring| restoring.life), Some(0), "the pre-restore data is incarnation 0");
    assert_eq!(state.apply(Command::EndRestore { number: 2 }), Applied::Changed);
    let record =
        Record { vacated: Epoch(3), newest: Epoch(3), life: 0, lives: 2, kept: [1].into(), has_data: true, ..Record::default() };
    let mut b = Harness::unconnected(regent_core::EngineKind::Mysql, record, &state);
    let outputs = b.step(STOPPED);
    assert_eq!(op_after_persist(&mut b, &outputs), Some(Op::TakeIn { now: 0, life: 1, new: false }));
}

#[test]
fn stale_cluster_state_from_before_the_restore_does_not_revert_the_data_swap() {
    let mut b = former_primary(Record { life: 1, lives: 1, kept: [0].into(), ..Record::default() }, &served_by(B));
    assert_eq!(op(&b.step(STOPPED)).map(|(_, op)| op), Some(Op::Start));
}

#[test]
fn member_is_recloned_if_its_pre_restore_data_are_missing() {
    let (mut b, written) = cancelled_restore();
    assert_eq!(op(&b.step(written)).map(|(_, op)| op), Some(Op::TakeIn { now: 1, life: 0, new: false }));
    let gone = OpOutcome::Failed { reason: "nothing is kept".to_owned(), refused: true, diverged: false, unknown: false };
    let outputs = b.step(Input::OpDone { id: 1, outcome: gone });
    b.persist(&outputs);
    assert!(b.persisted.kept.is_empty() && b.persisted.exchange.is_none());
    let mut state = served_by(C);
    state.lives = 1;
    b.step(Input::State(Arc::new(state)));
    b.order(follow(ballot(9, 1), Epoch(2), C));
    assert!(b.member.report(clock_at(99)).wants_reclone);
}

#[test]
fn data_predate_a_restore_or_rollback_until_they_are_replaced() {
    // The incarnation and the count of restores in the record, then the incarnation and the last rollback of the cluster.
    let cases = [((0, 0), (0, 0)), ((0, 0), (1, 0)), ((1, 1), (1, 0)), ((0, 1), (0, 2)), ((0, 2), (0, 2))];
    let predates = cases.map(|((life, lives), cluster)| {
        let state = ClusterState { life: cluster.0, rolled_back: cluster.1, ..served_by(C) };
        former_primary(Record { life, lives, ..Record::default() }, &state).member.data_predate_restore()
    });
    assert_eq!(predates, [false, true, false, true, false]);
}
