//! Normal workload that must not be treated as a fault: a backup lock, a large transaction, a busy applier.

use std::sync::Arc;
use std::time::Duration;

use regent_core::member::{AttachedReplica, Input, Op, OpOutcome, Output, ProbeKind, Record, ServerFacts, SyncOp};
use regent_core::message::{Answer, Ineligible, Order, PeerSummary, RenewReply};
use regent_core::state::{Applied, Command, SyncMode, Tags};
use regent_core::{ClusterState, Epoch, MemberId};

use super::support::{
    A, B, C, Harness, answer, ballot, clock_at, lease_request_id, member_info, op, peer, position, promoted_primary, promotion,
    server_facts, serving_cluster, set_sync_members, start_promotion,
};

fn freeze_outcome(unfit: Option<Ineligible>) -> OpOutcome {
    OpOutcome::Held { position: position(5), origin: String::new(), system_id: String::new(), unfit }
}

fn reported_ineligibility(outputs: &[Output]) -> Option<Option<Ineligible>> {
    match answer(outputs) {
        Some(Answer::Frozen(frozen)) => Some(frozen.unfit),
        _ => None,
    }
}

/// A freeze is the failover order to stop receiving and report the position.
#[test]
fn replica_that_is_still_applying_rechecks_its_eligibility_on_each_failover_poll() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let freeze = Order::Freeze { ballot: ballot(2, 1), epoch: Epoch(1), reach: None, forced: false };
    let (id, _) = op(&b.order(freeze.clone())).expect("the receiver stops");
    assert_eq!(
        reported_ineligibility(&b.step(Input::OpDone { id, outcome: freeze_outcome(Some(Ineligible::Applies)) })),
        Some(Some(Ineligible::Applies))
    );
    assert_eq!(op(&b.step(Input::Tick)), None, "no recheck without a freeze order");
    let outputs = b.order(freeze.clone());
    assert_eq!(answer(&outputs), None, "the stale reply is not resent");
    let Some((id, Op::Freeze { .. })) = op(&outputs) else { panic!("{outputs:?}") };
    assert_eq!(reported_ineligibility(&b.step(Input::OpDone { id, outcome: freeze_outcome(None) })), Some(None));
    let outputs = b.order(freeze);
    assert_eq!((reported_ineligibility(&outputs), op(&outputs)), (Some(None), None), "an eligible replica is not rechecked");
}

/// B is primary of epoch 2, and its commits wait for an acknowledgement from A or C.
fn state() -> ClusterState {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 5, &[B, C]))), Applied::Changed);
    let served = Command::Serving { member: B, epoch: Epoch(2), phases_ms: std::collections::BTreeMap::new() };
    assert_eq!(state.apply(served), Applied::Changed);
    state
}

fn both_replicas(receives: bool) -> [PeerSummary; 2] {
    [A, C].map(|member| PeerSummary { receives, ..peer(member, true) })
}

/// Simulates 500 ms with `replicas` connected, and returns the primary's outputs. A commit is stuck waiting for an
/// acknowledgement, unless a replica needs a reclone or has rows that differ from the primary's.
fn run_round(b: &mut Harness, replicas: &[PeerSummary], account_result: Result<(), &str>) -> Vec<Output> {
    b.now += 500;
    let mut outputs = b.step(Input::Tick);
    if let Some(request) = lease_request_id(&outputs) {
        let peers = replicas.to_vec();
        outputs.extend(b.step(Input::Renewed(RenewReply::Granted {
            request,
            epoch: Epoch(2),
            lease_ms: 60_000,
            peers,
            sole_voter: false,
        })));
    }
    let waits_at = replicas.iter().all(|replica| !replica.wants_reclone && !replica.wrong).then(|| "9".to_owned());
    outputs.extend(b.step(Input::Status(Box::new(ServerFacts { waits_at, ..server_facts(9) }))));
    let attached =
        |replica: &PeerSummary| AttachedReplica { member: replica.member, acknowledges: true, streaming: true, seeks: false };
    outputs.extend(b.step(Input::Attached(replicas.iter().map(attached).collect())));
    let mut produced = Vec::new();
    while let Some(output) = outputs.pop() {
        if let Output::SyncOp { id, op } = &output {
            let outcome = match op {
                SyncOp::Include(_) => account_result.map(|()| None).map_err(str::to_owned),
                SyncOp::Confirm => Err("nobody acknowledges".to_owned()),
                _ => Ok(None),
            };
            outputs.extend(b.step(Input::SyncOpDone { id: *id, outcome }));
        }
        produced.push(output);
    }
    produced
}

/// Runs a round, and returns whether the primary proposes to degrade to asynchronous replication.
fn degrades(b: &mut Harness, replicas: &[PeerSummary], account_result: Result<(), &str>) -> bool {
    let is_degrade = |output: &Output| {
        let Output::Propose { proposal, .. } = output else { return false };
        matches!(&**proposal, Command::SetSync(change) if change.mode == SyncMode::Degraded)
    };
    run_round(b, replicas, account_result).iter().any(is_degrade)
}

#[test]
fn large_transaction_in_transit_does_not_degrade_the_primary_to_async() {
    let mut b = promoted_primary();
    b.step(Input::State(Arc::new(state())));
    for _ in 0..40 {
        assert!(!degrades(&mut b, &both_replicas(true), Ok(())), "a replica is still receiving the transaction");
    }
    assert!(
        (0..9).any(|_| degrades(&mut b, &both_replicas(false), Ok(()))),
        "the primary degrades if no replica receives or acknowledges"
    );
}

/// The primary releases waiting commits only after a proposal of its own has succeeded.
#[test]
fn primary_repeats_a_degradation_with_an_unknown_outcome_although_no_replica_reports() {
    let (mut b, mut state) = (promoted_primary(), state());
    state.sync.mode = SyncMode::Degraded;
    state.sync.version += 1;
    b.step(Input::State(Arc::new(state)));
    assert!((0..9).any(|_| degrades(&mut b, &[], Ok(()))));
}

/// With a long health probe timeout, a hung primary is not killed for a while. If it degraded to asynchronous replication in that
/// time, it would be the only member that can be promoted.
#[test]
fn hung_primary_does_not_degrade_to_async() {
    let error = || Some("timeout".to_owned());
    assert_keeps_sync_set(60_000, |_| Input::Probed { kind: ProbeKind::Kept, took: Duration::from_millis(500), error: error() });
}

#[test]
fn primary_with_a_full_or_failed_disk_does_not_degrade_to_async() {
    for reason in [regent_core::Reason::DiskFull, regent_core::Reason::DiskFailed] {
        assert_keeps_sync_set(60_000, |_| Input::Probed {
            kind: ProbeKind::Write,
            took: Duration::ZERO,
            error: Some(reason.tag("disk")),
        });
    }
}

/// CPU saturation lengthens the probe timeouts, so no probe has failed yet.
#[test]
fn primary_that_hangs_after_cpu_saturation_does_not_degrade_to_async() {
    assert_keeps_sync_set(2000, |round| match round {
        0 => Input::Status(Box::new(server_facts(10))),
        1 => Input::Crowded,
        _ => Input::Tick,
    });
}

/// Asserts that the sync set is unchanged for 30 s in which `input` is the only information about the server.
fn assert_keeps_sync_set(budget_ms: u64, input: impl Fn(u32) -> Input) {
    let mut b = promoted_primary();
    let mut state = state();
    state.settings.health_budget_ms = budget_ms;
    b.step(Input::State(Arc::new(state)));
    assert!(!(0..10).any(|_| degrades(&mut b, &both_replicas(true), Ok(()))));
    for round in 0..60 {
        b.now += 500;
        let mut outputs = b.step(input(round));
        outputs.extend(b.step(Input::Tick));
        if let Some(request) = lease_request_id(&outputs) {
            let peers = both_replicas(false).to_vec();
            outputs.extend(b.step(Input::Renewed(RenewReply::Granted {
                request,
                epoch: Epoch(2),
                lease_ms: 60_000,
                peers,
                sole_voter: false,
            })));
        }
        for output in outputs {
            let Output::Propose { proposal, .. } = output else { continue };
            assert!(!matches!(*proposal, Command::SetSync(_)), "{proposal:?}");
        }
    }
}

#[test]
fn backup_lock_that_blocks_account_changes_does_not_hang_writes() {
    let (mut b, mut state) = (promoted_primary(), state());
    set_sync_members(&mut state, &[A, C]);
    b.step(Input::State(Arc::new(state)));
    assert!(
        (0..20).any(|_| degrades(&mut b, &both_replicas(false), Err("locked"))),
        "the primary stops waiting for dead replicas"
    );
    let warnings = b.member.report(clock_at(b.now)).warnings;
    assert!(warnings.iter().any(|warning| warning.ends_with("cannot join the sync set: locked")), "{warnings:?}");
}

#[test]
fn primary_degrades_to_async_when_its_last_replica_needs_a_reclone() {
    let broken = PeerSummary { wants_reclone: true, ..peer(C, true) };
    let degrades_with = |others: &[PeerSummary]| {
        let mut state = state();
        set_sync_members(&mut state, &[C]);
        let mut b = promoted_primary();
        b.step(Input::State(Arc::new(state)));
        let replicas = [std::slice::from_ref(&broken), others].concat();
        (0..20).any(|_| degrades(&mut b, &replicas, Ok(())))
    };
    assert!(degrades_with(&[]), "the primary must degrade before the reclone can start");
    assert!(!degrades_with(&[peer(A, false)]), "A replaces the broken replica in the sync set");
}

#[test]
fn primary_counts_healthy_replicas_without_a_replication_connection_as_unattached() {
    let mut b = promoted_primary();
    b.step(Input::State(Arc::new(state())));
    for _ in 0..3 {
        degrades(&mut b, &both_replicas(true), Ok(()));
    }
    assert_eq!(b.member.unattached_replicas(clock_at(b.now)), 0);
    let attached = AttachedReplica { member: A, acknowledges: true, streaming: true, seeks: false };
    b.step(Input::Attached(vec![attached]));
    assert_eq!(b.member.unattached_replicas(clock_at(b.now)), 1, "C reports itself healthy");
    b.now += 60_000;
    assert_eq!(b.member.unattached_replicas(clock_at(b.now)), 0, "stale reports are not counted");
}

#[test]
fn replica_with_inconsistent_rows_leaves_the_sync_set_only_if_two_replicas_remain() {
    let wrong = PeerSummary { wrong: true, ..peer(C, true) };
    let leaves = |others: &[PeerSummary]| {
        let replicas = [std::slice::from_ref(&wrong), others].concat();
        let mut state = state();
        state.settings.required_acks = 1;
        state.members.extend(others.iter().map(|other| (other.member, member_info(Tags::default()))));
        set_sync_members(&mut state, &replicas.iter().map(|replica| replica.member).collect::<Vec<_>>());
        let mut b = promoted_primary();
        b.step(Input::State(Arc::new(state)));
        let excluded = |output: &Output| matches!(output, Output::SyncOp { op: SyncOp::Exclude(C), .. });
        (0..20).any(|_| run_round(&mut b, &replicas, Ok(())).iter().any(excluded))
    };
    assert!(leaves(&[peer(A, true), peer(MemberId(4), true)]));
    assert!(!leaves(&[peer(A, true)]), "A would be the only sync replica");
    assert!(!leaves(&[]), "no other replica could acknowledge");
}

#[test]
fn new_mysql_primary_tells_routers_to_limit_clients_until_a_replica_acks() {
    let awaits = |outputs: Vec<Output>| {
        outputs.into_iter().find_map(|output| if let Output::Announce(sent) = output { Some(sent.awaits_replica) } else { None })
    };
    let attached =
        |acknowledges, seeks| Input::Attached(vec![AttachedReplica { member: C, acknowledges, streaming: true, seeks }]);
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let (id, _) = start_promotion(&mut b).expect("the promotion starts");
    assert_eq!(awaits(b.step(Input::OpDone { id, outcome: OpOutcome::Done })), Some(true));
    assert_eq!(awaits(b.step(attached(false, false))), None);
    assert_eq!(awaits(b.step(attached(true, true))), None);
    assert_eq!(awaits(b.step(attached(true, false))), Some(false));
    assert_eq!(awaits(b.step(attached(true, false))), None, "routers are notified only once");
}

/// B after writing 1000 transactions per second for a while. `rates` are the transactions per second that A and C apply.
fn busy_primary(state: ClusterState, rates: [u64; 2]) -> Harness {
    let mut b = promoted_primary();
    b.step(Input::State(Arc::new(state)));
    for round in 1..=8 {
        b.now += 500;
        let request = lease_request_id(&b.step(Input::Tick)).expect("the member requests a lease");
        b.step(Input::Status(Box::new(server_facts(round * 500))));
        b.step(Input::Attached(
            [A, C].map(|member| AttachedReplica { member, acknowledges: true, streaming: true, seeks: false }).into(),
        ));
        let summary = |(member, rate): (MemberId, u64)| PeerSummary {
            position: Some(position(round * 500)),
            unapplied: Some(round * (1000 - rate) / 2),
            ..peer(member, true)
        };
        let peers = [A, C].into_iter().zip(rates).map(summary).collect();
        b.step(Input::Renewed(RenewReply::Granted { request, epoch: Epoch(2), lease_ms: 60_000, peers, sole_voter: false }));
    }
    b
}

#[test]
fn max_backlog_throttles_commits_when_no_candidate_keeps_up() {
    let delay = |state, rates| busy_primary(state, rates).member.commit_delay();
    assert_eq!(delay(state(), [500, 500]), None);
    let mut state = state();
    (state.settings.max_backlog_ms, state.sync.members) = (500, [A, C].into());
    assert!(delay(state.clone(), [500, 500]) > Some(Duration::ZERO));
    assert_eq!(delay(state.clone(), [500, 1000]), Some(Duration::ZERO));
    state.members.get_mut(&C).expect("a member").tags.nofailover = true;
    let mut b = busy_primary(state, [500, 1000]);
    assert!(b.member.commit_delay() > Some(Duration::ZERO));
    b.step(Input::Exited { reason: "killed".to_owned() });
    assert_eq!(b.member.commit_delay(), Some(Duration::ZERO), "only a serving primary throttles commits");
}
