//! Table tests of the member state machine, with a row for every input, order, operation and output.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use regent_core::member::{Input, Op, OpOutcome, Output, ProbeKind, Record, Responder, ServerFacts, SyncOp};
use regent_core::message::{Answer, NoticeKind, Order, Receiver};
use regent_core::state::{Applied, Command, PromotionDecision, SyncMode};
use regent_core::{ClusterState, Deadline, EngineKind, Epoch, Nonce};

use super::silent_primary::{primary_probe_result, replica, silent_status};
use super::support::{
    A, B, C, Harness, NONCE, armed_deadline, assert_covered, ballot, created_cluster, follow, lease_grant, op, position, promote,
    promoted_primary, promotion, server_facts, serving_cluster, set_sync_members, variants,
};

variants!(INPUTS, input_name, Input: Tick State SupervisorUp SupervisorDown Dying Exited NotRunning Order OpDone Serves SyncOpDone Armed
    Status Probed Attached Persisted Renewed Leader Proposed Leave Reinit Unusable Differs
    FollowAnew Crowded Stalled DeadManSwitch DiskProbed AgentResumed PrimaryProbed);
variants!(OUTPUTS, output_name, Output: Persist Op Supersede SyncOp Arm Suspend Disarm Kill Renew Notice Answer Propose Announce Done
    ProbePrimary);
variants!(ORDERS, order_name, Order: Freeze Follow Promote Initialise Demote);

/// `given` returns the member and the input. `then` must match one of the outputs.
struct Row {
    description: &'static str,
    given: fn() -> (Harness, Input),
    then: fn(&Output) -> bool,
}

/// B, an idle replica whose agent has just started.
fn idle_replica() -> Harness {
    Harness::start(Record::default(), &serving_cluster())
}

/// B follows A in epoch 1.
fn following_replica(state: &ClusterState) -> Harness {
    let mut b = Harness::start(Record::default(), state);
    let (id, _) = op(&b.order(follow(ballot(2, 2), Epoch(1), A))).expect("replication starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    b
}

/// The order to stop replicating for a failover.
fn freeze_order(term: u64) -> Input {
    Input::Order { token: 1, order: Order::Freeze { ballot: ballot(term, 1), epoch: Epoch(1), reach: None, forced: false } }
}

fn freeze_outcome() -> OpOutcome {
    OpOutcome::Held { position: position(5), origin: String::new(), system_id: String::new(), unfit: None }
}

/// B serves epoch 2. No other member replied when it was promoted.
fn promoted_without_replicas() -> Harness {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 5, &[]))), Applied::Changed);
    let served = Command::Serving { member: B, epoch: Epoch(2), phases_ms: std::collections::BTreeMap::new() };
    assert_eq!(state.apply(served), Applied::Changed);
    let mut b = promoted_primary();
    b.step(Input::State(Arc::new(state)));
    b
}

/// The id of the first sync set operation or proposal.
fn pending_id(outputs: &[Output]) -> u64 {
    let id_of = |output: &Output| match output {
        Output::SyncOp { id, .. } | Output::Propose { id, .. } => Some(*id),
        _ => None,
    };
    outputs.iter().find_map(id_of).unwrap_or_else(|| panic!("no pending request in {outputs:?}"))
}

/// [`promoted_without_replicas`], with no replica connected. B is unlocking both replicas' replication accounts, in case the
/// previous primary locked them. Also returns the id of the second unlock operation, which is still pending.
fn unlocking_primary() -> (Harness, u64) {
    let mut b = promoted_without_replicas();
    let first = pending_id(&b.step(Input::Attached(Vec::new())));
    let second = pending_id(&b.step(Input::SyncOpDone { id: first, outcome: Ok(None) }));
    (b, second)
}

/// Grants B a lease for epoch 2, and returns the deadline with which it arms the dead-man's switch.
fn grant_lease(b: &mut Harness) -> Deadline {
    let grant = lease_grant(b).expect("the member requests a lease");
    armed_deadline(&b.step(grant)).map(|(_, deadline)| deadline).expect("the dead-man's switch is armed")
}

/// B is demoting for a switchover. Also returns the operation's id.
fn demoting_primary() -> (Harness, u64) {
    let mut b = promoted_primary();
    let order = Order::Demote { ballot: ballot(4, 1), epoch: Epoch(2) };
    let (prepared, _) = op(&b.order(order)).expect("the demotion is prepared");
    let (id, _) = op(&b.step(Input::OpDone { id: prepared, outcome: OpOutcome::Done })).expect("the demotion starts");
    (b, id)
}

const ROWS: &[Row] = &[
    Row {
        description: "the server is suspended shortly before its lease expires",
        given: || {
            let mut b = promoted_primary();
            b.now += 800;
            (b, Input::DeadManSwitch { can_suspend: true, suspended: false, ignores_deadline: false })
        },
        then: |output| matches!(output, Output::Suspend { epoch: Epoch(2) }),
    },
    Row {
        description: "a stalled disk is reported at once",
        given: || (idle_replica(), Input::DiskProbed { stalled: true }),
        then: |output| matches!(output, Output::Renew(renew) if renew.report.disk_stalled),
    },
    Row {
        description: "a pause of the agent does not extend the lease",
        given: || {
            let mut b = promoted_primary();
            b.now += 2000;
            (b, Input::AgentResumed)
        },
        then: |output| matches!(output, Output::Kill { .. }),
    },
    Row {
        description: "the lease is renewed periodically",
        given: || {
            let mut b = promoted_primary();
            b.now += 200;
            (b, Input::Tick)
        },
        then: |output| matches!(output, Output::Renew(renew) if renew.lease_for == Some(Epoch(2))),
    },
    Row {
        description: "the server is fenced before its lease expires",
        given: || {
            let mut b = promoted_primary();
            b.now += 800;
            (b, Input::Tick)
        },
        then: |output| matches!(output, Output::Op { op: Op::SoftFence, .. }),
    },
    Row {
        description: "a newer epoch fences the primary of an older one",
        given: || {
            let mut state = serving_cluster();
            for member in [B, C] {
                assert_eq!(state.apply(Command::Appoint(promotion(&state, member, 5, &[]))), Applied::Changed);
            }
            (promoted_primary(), Input::State(Arc::new(state)))
        },
        then: |output| matches!(output, Output::Kill { reason } if reason.contains("as primary in e3")),
    },
    Row {
        description: "killing a server that is not running counts as its exit",
        given: || (promoted_primary(), Input::NotRunning { reason: "killed: the lease is over".to_owned() }),
        then: |output| matches!(output, Output::Notice(notice) if matches!(notice.what, NoticeKind::Exited { .. })),
    },
    Row {
        description: "a stopped server is started",
        given: || (idle_replica(), Input::SupervisorUp { nonce: Nonce(8), running: false, armed: None, empty: false }),
        then: |output| matches!(output, Output::Op { op: Op::Start, .. }),
    },
    Row {
        description: "a former primary that accepts no connections ends its recovery without a source",
        given: super::startup_waits::stuck_in_recovery,
        then: |output| matches!(output, Output::Op { op: Op::EndRecovery, .. }),
    },
    Row {
        description: "a former primary records the new epoch before it replicates",
        given: super::startup_waits::successor_serving,
        then: |output| matches!(output, Output::Persist { record, .. } if !record.wrote_last),
    },
    Row {
        description: "the loss of the supervisor is reported",
        given: || (promoted_primary(), Input::SupervisorDown),
        then: |output| matches!(output, Output::Notice(notice) if matches!(notice.what, NoticeKind::Lost { .. })),
    },
    Row {
        description: "routers hold new connections while the server is dying",
        given: || (promoted_primary(), Input::Dying),
        then: |output| matches!(output, Output::Announce(announce) if !announce.writable),
    },
    Row {
        description: "the dead-man's switch is disarmed after the server has exited",
        given: || (promoted_primary(), Input::Exited { reason: "killed".to_owned() }),
        then: |output| matches!(output, Output::Disarm { epoch: Epoch(2) }),
    },
    Row {
        description: "a freeze order is persisted",
        given: || (idle_replica(), freeze_order(3)),
        then: |output| matches!(output, Output::Persist { record, .. } if record.frozen == Some((ballot(3, 1), Epoch(1)))),
    },
    Row {
        description: "a freeze stops the receiver at once",
        given: || (idle_replica(), freeze_order(3)),
        then: |output| matches!(output, Output::Op { op: Op::Freeze { .. }, .. }),
    },
    Row {
        description: "a freeze does not wait for a running follow operation",
        given: || {
            let mut b = idle_replica();
            b.order(follow(ballot(2, 2), Epoch(1), A));
            (b, freeze_order(3))
        },
        then: |output| matches!(output, Output::Supersede),
    },
    Row {
        description: "an order to follow is carried out once it is durable",
        given: || {
            let mut b = idle_replica();
            let outputs = b.step(Input::Order { token: 1, order: follow(ballot(2, 2), Epoch(1), A) });
            (b, persisted_input(&outputs))
        },
        then: |output| matches!(output, Output::Op { op: Op::Follow { primary: A, .. }, .. }),
    },
    Row {
        description: "replication is reconfigured after a password change",
        given: || (following_replica(&serving_cluster()), Input::FollowAnew),
        then: |output| matches!(output, Output::Op { op: Op::Follow { primary: A, primary_holds: None, .. }, .. }),
    },
    Row {
        description: "a silent primary is probed",
        given: || (replica(EngineKind::Mysql, 5000), silent_status()),
        then: |output| matches!(output, Output::ProbePrimary(A)),
    },
    Row {
        description: "the receiver is paused if the primary does not answer the probe",
        given: || {
            let mut b = replica(EngineKind::Mysql, 5000);
            b.step(silent_status());
            (b, primary_probe_result(Responder::Neither))
        },
        then: |output| matches!(output, Output::Op { op: Op::PauseReceiver, .. }),
    },
    Row {
        description: "an order to follow is answered",
        given: || (idle_replica(), Input::Order { token: 1, order: follow(ballot(2, 2), Epoch(1), A) }),
        then: |output| matches!(output, Output::Answer { answer: Answer::Accepted, .. }),
    },
    Row {
        description: "the new primary requests its lease at once",
        given: || (idle_replica(), Input::Order { token: 1, order: promote(3, Epoch(2)) }),
        then: |output| matches!(output, Output::Renew(renew) if renew.lease_for == Some(Epoch(2))),
    },
    Row {
        description: "the first primary initializes an empty data directory",
        given: || {
            let mut b = Harness::start(Record::default(), &created_cluster());
            b.step(Input::SupervisorUp { nonce: NONCE, running: false, armed: None, empty: true });
            (b, Input::Order { token: 1, order: Order::Initialise { ballot: ballot(2, 1) } })
        },
        then: |output| matches!(output, Output::Op { op: Op::Initialise, .. }),
    },
    Row {
        description: "a switchover is prepared while writes go on",
        given: || (promoted_primary(), Input::Order { token: 1, order: Order::Demote { ballot: ballot(4, 1), epoch: Epoch(2) } }),
        then: |output| matches!(output, Output::Op { op: Op::PrepareStop, .. }),
    },
    Row {
        description: "the prepared switchover demotes the primary",
        given: || {
            let mut b = promoted_primary();
            let order = Order::Demote { ballot: ballot(4, 1), epoch: Epoch(2) };
            let (id, _) = op(&b.order(order)).expect("the demotion is prepared");
            (b, Input::OpDone { id, outcome: OpOutcome::Done })
        },
        then: |output| matches!(output, Output::Op { op: Op::Demote, .. }),
    },
    Row {
        description: "a refused preparation aborts the switchover",
        given: || {
            let mut b = promoted_primary();
            let order = Order::Demote { ballot: ballot(4, 1), epoch: Epoch(2) };
            let (id, _) = op(&b.order(order)).expect("the demotion is prepared");
            let outcome = OpOutcome::Failed { reason: "slow".to_owned(), refused: true, diverged: false, unknown: false };
            (b, Input::OpDone { id, outcome })
        },
        then: |output| matches!(output, Output::Answer { answer: Answer::Refused { .. }, .. }),
    },
    Row {
        description: "a Raft leader that is elected during the demotion gets the final position",
        given: || {
            let (mut b, id) = demoting_primary();
            b.step(Input::Order { token: 77, order: Order::Demote { ballot: ballot(5, 1), epoch: Epoch(2) } });
            let demoted = b.step(Input::OpDone { id, outcome: OpOutcome::Final { position: Some(position(9)), stopped: false } });
            (b, persisted_input(&demoted))
        },
        then: |output| matches!(output, Output::Answer { token: 77, answer: Answer::Vacated { position: Some(_), .. } }),
    },
    Row {
        description: "a Raft leader that is elected after the demotion gets the final position",
        given: || {
            let (mut b, id) = demoting_primary();
            let demoted = b.step(Input::OpDone { id, outcome: OpOutcome::Final { position: Some(position(9)), stopped: false } });
            b.step(persisted_input(&demoted));
            let repeated = b.step(Input::Order { token: 77, order: Order::Demote { ballot: ballot(5, 1), epoch: Epoch(2) } });
            (b, persisted_input(&repeated))
        },
        then: |output| matches!(output, Output::Answer { token: 77, answer: Answer::Vacated { position: Some(_), .. } }),
    },
    Row {
        description: "the old primary reports its final position once the end of its epoch is durable",
        given: || {
            let (mut b, id) = demoting_primary();
            let demoted = b.step(Input::OpDone { id, outcome: OpOutcome::Final { position: Some(position(9)), stopped: false } });
            (b, persisted_input(&demoted))
        },
        then: |output| {
            let vacated = Answer::Vacated { epoch: Epoch(2), position: Some(position(9)) };
            matches!(output, Output::Answer { answer, .. } if *answer == vacated)
        },
    },
    Row {
        description: "a refused demotion leaves the primary unchanged, and reports why",
        given: || {
            let (b, id) = demoting_primary();
            let reason = "a long transaction".to_owned();
            (b, Input::OpDone { id, outcome: OpOutcome::Failed { reason, refused: true, diverged: false, unknown: false } })
        },
        then: |output| matches!(output, Output::Answer { answer: Answer::Refused { reason }, .. } if reason == "a long transaction"),
    },
    Row {
        description: "a persisted freeze order is answered with the member's position",
        given: || {
            let mut b = idle_replica();
            let outputs = b.step(freeze_order(3));
            let (id, _) = op(&outputs).expect("the member stops its receiver");
            b.step(Input::OpDone { id, outcome: freeze_outcome() });
            (b, persisted_input(&outputs))
        },
        then: |output| matches!(output, Output::Answer { answer: Answer::Frozen(frozen), .. } if frozen.position == position(5)),
    },
    Row {
        description: "a granted lease arms the dead-man's switch first",
        given: || {
            let mut b = idle_replica();
            let grant = lease_grant(&mut b).expect("the member requests a lease");
            (b, grant)
        },
        then: |output| matches!(output, Output::Arm { epoch: Epoch(2), .. }),
    },
    Row {
        description: "the promotion begins once the dead-man's switch is armed",
        given: || {
            let mut b = idle_replica();
            let deadline = grant_lease(&mut b);
            (b, Input::Armed { epoch: Epoch(2), deadline, ok: true })
        },
        then: |output| matches!(output, Output::Op { op: Op::Promote { required_acks: 1, .. }, .. }),
    },
    Row {
        description: "the member gives up its promotion if the dead-man's switch refuses the deadline",
        given: || {
            let mut b = idle_replica();
            let deadline = grant_lease(&mut b);
            (b, Input::Armed { epoch: Epoch(2), deadline, ok: false })
        },
        then: |output| matches!(output, Output::Persist { record, .. } if record.vacated == Epoch(2)),
    },
    Row {
        description: "a replica that streams is opened to clients",
        given: || {
            let receiver = Some(Receiver { connected: true, silent_ms: 0, receives: false });
            let facts = ServerFacts { writable: false, receiver, acknowledges: true, open: false, ..server_facts(5) };
            (following_replica(&serving_cluster()), Input::Status(Box::new(facts)))
        },
        then: |output| matches!(output, Output::Op { op: Op::Admit, .. }),
    },
    Row {
        description: "a replica reconfigures replication after its primary's certificate has changed",
        given: || {
            let receiver = Some(Receiver { connected: true, silent_ms: 0, receives: false });
            let facts = ServerFacts { writable: false, receiver, acknowledges: true, outdated: true, ..server_facts(5) };
            let mut b = following_replica(&serving_cluster());
            let lags = ServerFacts { lag_ms: 60_000, ..facts.clone() };
            assert_eq!(
                op(&b.step(Input::Status(Box::new(lags)))),
                None,
                "reconnecting would stop receiving until the backlog is applied"
            );
            (b, Input::Status(Box::new(facts)))
        },
        then: |output| matches!(output, Output::Op { op: Op::Follow { primary_holds: None, .. }, .. }),
    },
    Row {
        description: "a manually stopped receiver is restarted",
        given: || {
            let mut b = following_replica(&serving_cluster());
            let stopped = || Input::Status(Box::new(ServerFacts { writable: false, ..server_facts(5) }));
            for _ in 0..10 {
                assert_eq!(op(&b.step(stopped())), None, "replication may resume by itself");
                b.now += 990;
            }
            b.now += 100;
            (b, stopped())
        },
        then: |output| matches!(output, Output::Op { op: Op::Follow { primary_holds: None, .. }, .. }),
    },
    Row {
        description: "a primary that cannot write for longer than the health budget is killed",
        given: || {
            (
                promoted_primary(),
                Input::Probed { kind: ProbeKind::Write, took: Duration::from_millis(550), error: Some("disk".to_owned()) },
            )
        },
        then: |output| matches!(output, Output::Kill { reason } if reason.contains("unhealthy: write probe fails: disk")),
    },
    Row {
        description: "a CPU-starved primary keeps renewing its lease although its probes time out",
        given: || {
            let mut b = promoted_primary();
            b.step(Input::Crowded);
            b.step(Input::Probed { kind: ProbeKind::Write, took: Duration::from_millis(550), error: Some("timeout".to_owned()) });
            b.now += 200;
            (b, Input::Crowded)
        },
        then: |output| {
            let runs = regent_core::message::ServerStatus::Running;
            matches!(output, Output::Renew(renew) if renew.lease_for.is_some() && renew.report.server == runs)
        },
    },
    Row {
        description: "a primary that makes no progress gets no overload back-off",
        given: || {
            let (mut b, mut state) = (promoted_primary(), serving_cluster());
            let after_overload = PromotionDecision { in_vain: 3, ..promotion(&state, B, 9, &[B, C]) };
            state.apply(Command::Appoint(after_overload));
            b.step(Input::State(Arc::new(state)));
            b.step(Input::Probed { kind: ProbeKind::Kept, took: Duration::from_millis(550), error: Some("timeout".to_owned()) });
            (b, Input::Stalled)
        },
        then: |output| matches!(output, Output::Kill { reason } if reason.contains("no progress")),
    },
    Row {
        description: "a new primary unlocks the replicas that its predecessor may have locked out",
        given: || (promoted_without_replicas(), Input::Attached(Vec::new())),
        then: |output| matches!(output, Output::SyncOp { op: SyncOp::Include(A), .. }),
    },
    Row {
        description: "a primary without replicas proposes degraded replication",
        given: || {
            let (b, id) = unlocking_primary();
            (b, Input::SyncOpDone { id, outcome: Ok(None) })
        },
        then: |output| {
            let Output::Propose { proposal, .. } = output else { return false };
            matches!(&**proposal, Command::SetSync(change) if change.mode == SyncMode::Degraded)
        },
    },
    Row {
        description: "waiting commits are released once Raft has committed the degradation",
        given: || {
            let (mut b, id) = unlocking_primary();
            let id = pending_id(&b.step(Input::SyncOpDone { id, outcome: Ok(None) }));
            (b, Input::Proposed { id, applied: Some(Applied::Changed) })
        },
        then: |output| matches!(output, Output::SyncOp { op: SyncOp::SetRule { required_acks: 0 }, .. }),
    },
    Row {
        description: "a member reports to a new Raft leader at once",
        given: || (following_replica(&serving_cluster()), Input::Leader),
        then: |output| matches!(output, Output::Renew(_)),
    },
    Row {
        description: "a replica is stopped cleanly at shutdown",
        given: || (following_replica(&serving_cluster()), Input::Leave { patience: Duration::from_secs(1) }),
        then: |output| matches!(output, Output::Op { op: Op::Stop, .. }),
    },
    Row {
        description: "the only member waits for no successor",
        given: || {
            let mut b = promoted_primary();
            let mut state = ClusterState::clone(b.member.state());
            state.members.retain(|id, _| *id == B);
            b.step(Input::State(Arc::new(state)));
            (b, Input::Leave { patience: Duration::from_secs(60) })
        },
        then: |output| matches!(output, Output::Op { op: Op::Demote, .. }),
    },
    Row {
        description: "at shutdown, the agent exits after its server",
        given: || {
            let mut b = idle_replica();
            b.step(Input::SupervisorUp { nonce: NONCE, running: false, armed: None, empty: true });
            (b, Input::Leave { patience: Duration::from_secs(1) })
        },
        then: |output| matches!(output, Output::Done),
    },
    Row {
        description: "a replica outside the sync set is recloned on request",
        given: || {
            let mut state = serving_cluster();
            set_sync_members(&mut state, &[C]);
            (following_replica(&state), Input::Reinit)
        },
        then: |output| matches!(output, Output::Op { op: Op::Reclone { donor: A, .. }, .. }),
    },
    Row {
        description: "a server that never starts is recloned",
        given: || {
            let mut state = serving_cluster();
            set_sync_members(&mut state, &[C]);
            (following_replica(&state), Input::Unusable { reason: "files are missing".to_owned(), may_wait: false })
        },
        then: |output| matches!(output, Output::Op { op: Op::Reclone { donor: A, .. }, .. }),
    },
    Row {
        description: "a replica whose rows differ from the primary's gets a full reclone",
        given: || {
            let mut state = serving_cluster();
            set_sync_members(&mut state, &[C]);
            (following_replica(&state), Input::Differs { table: "shop.orders".to_owned() })
        },
        then: |output| matches!(output, Output::Op { op: Op::Reclone { donor: A, rewind: false }, .. }),
    },
    Row {
        description: "a difference found during another operation also causes a reclone",
        given: || {
            let mut state = serving_cluster();
            set_sync_members(&mut state, &[C]);
            let mut b = Harness::start(Record::default(), &state);
            let (id, _) = op(&b.order(follow(ballot(2, 2), Epoch(1), A))).expect("replication starts");
            b.step(Input::Differs { table: "shop.orders".to_owned() });
            (b, Input::OpDone { id, outcome: OpOutcome::Done })
        },
        then: |output| matches!(output, Output::Op { op: Op::Reclone { donor: A, rewind: false }, .. }),
    },
    Row {
        description: "a replica whose rows differ still reports its position in a failover",
        given: || {
            let mut state = serving_cluster();
            set_sync_members(&mut state, &[B, C]);
            let mut b = following_replica(&state);
            b.step(Input::Differs { table: "shop.orders".to_owned() });
            (b, freeze_order(3))
        },
        then: |output| matches!(output, Output::Op { op: Op::Freeze { .. }, .. }),
    },
    Row {
        description: "the previous data are swapped back after a cancelled restore",
        given: super::restoring::cancelled_restore,
        then: |output| matches!(output, Output::Op { op: Op::TakeIn { now: 1, life: 0, new: false }, .. }),
    },
];

/// The input that confirms the newest record in `outputs` as durable.
fn persisted_input(outputs: &[Output]) -> Input {
    let seq = |output: &Output| if let Output::Persist { seq, .. } = output { Some(*seq) } else { None };
    Input::Persisted { seq: outputs.iter().rev().find_map(seq).expect("find a Persist output") }
}

#[test]
fn every_member_input_produces_its_expected_output() {
    let (mut inputs, mut outputs, mut orders, mut ops) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for Row { description, given, then } in ROWS {
        let (mut harness, event) = given();
        inputs.insert(input_name(&event));
        if let Input::Order { order, .. } = &event {
            orders.insert(order_name(order));
        }
        let produced = harness.step(event);
        let matched = produced.iter().find(|output| then(output)).unwrap_or_else(|| panic!("{description}: {produced:#?}"));
        outputs.insert(output_name(matched));
        if let Output::Op { op, .. } = matched {
            ops.insert(op.name());
        }
    }
    assert_covered(INPUTS, &inputs);
    assert_covered(OUTPUTS, &outputs);
    assert_covered(ORDERS, &orders);
    assert_covered(&Op::NAMES, &ops);
}
