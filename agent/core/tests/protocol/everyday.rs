//! Ordinary work of people and applications: a backup's lock, a large transaction, a busy applier. None of it is a fault.

use std::sync::Arc;
use std::time::Duration;

use regent_core::member::{AttachedReplica, Input, Op, OpOutcome, Output, ProbeKind, Record, ServerFacts, SyncOp};
use regent_core::message::{Answer, Order, PeerSummary, RenewReply, Unfit};
use regent_core::state::{Applied, Command, SyncMode, Tags};
use regent_core::{ClusterState, Epoch, MemberId};

use super::support::{
    A, B, C, Machine, answer, appointment, at, ballot, facts, info, leased, op, peer, position, promoted, renewal, serving,
    set_members,
};

fn held(unfit: Option<Unfit>) -> OpOutcome {
    OpOutcome::Held { position: position(5), origin: String::new(), system_id: String::new(), unfit }
}

fn unfit(outputs: &[Output]) -> Option<Option<Unfit>> {
    match answer(outputs) {
        Some(Answer::Frozen(frozen)) => Some(frozen.unfit),
        _ => None,
    }
}

#[test]
fn a_frozen_replica_that_still_applies_says_so_and_is_looked_at_again_when_it_is_asked_again() {
    let mut b = Machine::start(Record::default(), &serving());
    let freeze = Order::Freeze { ballot: ballot(2, 1), epoch: Epoch(1), reach: None, forced: false };
    let (id, _) = op(&b.order(freeze.clone())).expect("it freezes");
    assert_eq!(unfit(&b.step(Input::OpDone { id, outcome: held(Some(Unfit::Applies)) })), Some(Some(Unfit::Applies)));
    assert_eq!(op(&b.step(Input::Tick)), None, "nobody asks");
    let outputs = b.order(freeze.clone());
    assert_eq!(answer(&outputs), None, "the old answer says nothing new");
    let Some((id, Op::Freeze { .. })) = op(&outputs) else { panic!("{outputs:?}") };
    assert_eq!(unfit(&b.step(Input::OpDone { id, outcome: held(None) })), Some(None));
    let outputs = b.order(freeze);
    assert_eq!((unfit(&outputs), op(&outputs)), (Some(None), None), "who is fit stays fit");
}

/// B serves epoch 2 and waits for A or C.
fn state() -> ClusterState {
    let mut state = serving();
    assert_eq!(state.apply(Command::Appoint(appointment(&state, B, 5, &[B, C]))), Applied::Changed);
    let served = Command::Serving { member: B, epoch: Epoch(2), phases_ms: std::collections::BTreeMap::new() };
    assert_eq!(state.apply(served), Applied::Changed);
    state
}

fn both(receives: bool) -> [PeerSummary; 2] {
    [A, C].map(|member| PeerSummary { receives, ..peer(member, true) })
}

/// Half a second in which these replicas are there, and a commit waits and none goes on, unless they must be copied anew or have wrong
/// rows. Returns all that the member wanted.
fn lives(b: &mut Machine, replicas: &[PeerSummary], accounts: Result<(), &str>) -> Vec<Output> {
    b.now += 500;
    let mut outputs = b.step(Input::Tick);
    if let Some(request) = renewal(&outputs) {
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
    outputs.extend(b.step(Input::Status(Box::new(ServerFacts { waits_at, ..facts(9) }))));
    let attached =
        |replica: &PeerSummary| AttachedReplica { member: replica.member, acknowledges: true, streaming: true, seeks: false };
    outputs.extend(b.step(Input::Attached(replicas.iter().map(attached).collect())));
    let mut wanted = Vec::new();
    while let Some(output) = outputs.pop() {
        if let Output::SyncOp { id, op } = &output {
            let outcome = match op {
                SyncOp::Include(_) => accounts.map(|()| None).map_err(str::to_owned),
                SyncOp::Confirm => Err("nobody acknowledges".to_owned()),
                _ => Ok(None),
            };
            outputs.extend(b.step(Input::SyncOpDone { id: *id, outcome }));
        }
        wanted.push(output);
    }
    wanted
}

/// The same; whether the wait is to be given up.
fn stands(b: &mut Machine, replicas: &[PeerSummary], accounts: Result<(), &str>) -> bool {
    let gives_up = |output: &Output| {
        let Output::Propose { proposal, .. } = output else { return false };
        matches!(&**proposal, Command::SetSync(change) if change.mode == SyncMode::Degraded)
    };
    lives(b, replicas, accounts).iter().any(gives_up)
}

#[test]
fn a_large_transaction_on_its_way_to_a_replica_costs_no_second_copy() {
    let mut b = promoted();
    b.step(Input::State(Arc::new(state())));
    for _ in 0..40 {
        assert!(!stands(&mut b, &both(true), Ok(())), "a replica receives it");
    }
    assert!((0..9).any(|_| stands(&mut b, &both(false), Ok(()))), "nobody receives, nobody acknowledges");
}

/// With a long health budget it would have been the last one to hold the data, by its own word.
#[test]
fn a_primary_that_hangs_does_not_say_that_nobody_else_has_the_data() {
    let error = || Some("timeout".to_owned());
    keeps_its_sync_set(60_000, |_| Input::Probed { kind: ProbeKind::Kept, took: Duration::from_millis(500), error: error() });
}

#[test]
fn a_primary_with_a_full_or_failed_disk_does_not_degrade() {
    for reason in [regent_core::Reason::DiskFull, regent_core::Reason::DiskFailed] {
        keeps_its_sync_set(60_000, |_| Input::Probed {
            kind: ProbeKind::Write,
            took: Duration::ZERO,
            error: Some(reason.tag("disk")),
        });
    }
}

/// Its probes wait for long, and none has failed yet.
#[test]
fn nor_does_one_that_hangs_after_its_threads_have_waited_for_processors() {
    keeps_its_sync_set(2000, |round| match round {
        0 => Input::Status(Box::new(facts(10))),
        1 => Input::Crowded,
        _ => Input::Tick,
    });
}

/// For half a minute in which nothing is heard of the server but `news`.
fn keeps_its_sync_set(budget_ms: u64, news: impl Fn(u32) -> Input) {
    let mut b = promoted();
    let mut state = state();
    state.settings.health_budget_ms = budget_ms;
    b.step(Input::State(Arc::new(state)));
    assert!(!(0..10).any(|_| stands(&mut b, &both(true), Ok(()))));
    for round in 0..60 {
        b.now += 500;
        let mut outputs = b.step(news(round));
        outputs.extend(b.step(Input::Tick));
        if let Some(request) = renewal(&outputs) {
            let peers = both(false).to_vec();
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
fn accounts_that_a_backup_keeps_from_being_changed_do_not_make_writes_hang() {
    let mut b = promoted();
    b.step(Input::State(Arc::new(state())));
    assert!((0..20).any(|_| stands(&mut b, &both(false), Err("locked"))), "the wait for dead replicas is given up");
    let warnings = b.member.report(at(b.now)).warnings;
    assert!(warnings.iter().any(|words| words.ends_with("cannot join the sync set: locked")), "{warnings:?}");
}

#[test]
fn the_last_replica_is_let_go_when_it_cannot_apply_what_it_acknowledges() {
    let parted = PeerSummary { wants_reclone: true, ..peer(C, true) };
    let given_up = |others: &[PeerSummary]| {
        let mut state = state();
        set_members(&mut state, &[C]);
        let mut b = promoted();
        b.step(Input::State(Arc::new(state)));
        let replicas = [std::slice::from_ref(&parted), others].concat();
        (0..20).any(|_| stands(&mut b, &replicas, Ok(())))
    };
    assert!(given_up(&[]), "no failover could count on it, and no copy begins before");
    assert!(!given_up(&[peer(A, false)]), "A comes, and takes its place");
}

#[test]
fn a_replica_that_is_well_and_has_no_stream_is_known_to_stand_outside() {
    let mut b = promoted();
    b.step(Input::State(Arc::new(state())));
    for _ in 0..3 {
        stands(&mut b, &both(true), Ok(()));
    }
    assert_eq!(b.member.shut_out(at(b.now)), 0);
    let attached = AttachedReplica { member: A, acknowledges: true, streaming: true, seeks: false };
    b.step(Input::Attached(vec![attached]));
    assert_eq!(b.member.shut_out(at(b.now)), 1, "C tells that it is well");
    b.now += 60_000;
    assert_eq!(b.member.shut_out(at(b.now)), 0, "nobody tells anything any more");
}

#[test]
fn a_replica_with_wrong_rows_leaves_the_sync_set_while_another_is_to_spare() {
    let wrong = PeerSummary { wrong: true, ..peer(C, true) };
    let leaves = |others: &[PeerSummary]| {
        let replicas = [std::slice::from_ref(&wrong), others].concat();
        let mut state = state();
        state.settings.required_acks = 1;
        state.members.extend(others.iter().map(|other| (other.member, info(Tags::default()))));
        set_members(&mut state, &replicas.iter().map(|replica| replica.member).collect::<Vec<_>>());
        let mut b = promoted();
        b.step(Input::State(Arc::new(state)));
        let excluded = |output: &Output| matches!(output, Output::SyncOp { op: SyncOp::Exclude(C), .. });
        (0..20).any(|_| lives(&mut b, &replicas, Ok(())).iter().any(excluded))
    };
    assert!(leaves(&[peer(A, true), peer(MemberId(4), true)]));
    assert!(!leaves(&[peer(A, true)]), "A would be the only one");
    assert!(!leaves(&[]), "nobody else could acknowledge");
}

#[test]
fn a_new_primary_of_mysql_asks_routers_for_room_until_a_replica_acknowledges() {
    let awaits = |outputs: Vec<Output>| {
        outputs.into_iter().find_map(|output| if let Output::Announce(said) = output { Some(said.awaits_replica) } else { None })
    };
    let attached =
        |acknowledges, seeks| Input::Attached(vec![AttachedReplica { member: C, acknowledges, streaming: true, seeks }]);
    let mut b = Machine::start(Record::default(), &serving());
    let (id, _) = leased(&mut b).expect("it promotes");
    assert_eq!(awaits(b.step(Input::OpDone { id, outcome: OpOutcome::Done })), Some(true));
    assert_eq!(awaits(b.step(attached(false, false))), None);
    assert_eq!(awaits(b.step(attached(true, true))), None);
    assert_eq!(awaits(b.step(attached(true, false))), Some(false));
    assert_eq!(awaits(b.step(attached(true, false))), None, "once");
}

/// B after it has written 1000 transactions a second for a while, of which A and C have applied so many each.
fn ahead(state: ClusterState, applies: [u64; 2]) -> Machine {
    let mut b = promoted();
    b.step(Input::State(Arc::new(state)));
    for half in 1..=8 {
        b.now += 500;
        let request = renewal(&b.step(Input::Tick)).expect("it renews");
        b.step(Input::Status(Box::new(facts(half * 500))));
        b.step(Input::Attached(
            [A, C].map(|member| AttachedReplica { member, acknowledges: true, streaming: true, seeks: false }).into(),
        ));
        let told = |(member, applies): (MemberId, u64)| PeerSummary {
            position: Some(position(half * 500)),
            unapplied: Some(half * (1000 - applies) / 2),
            ..peer(member, true)
        };
        let peers = [A, C].into_iter().zip(applies).map(told).collect();
        b.step(Input::Renewed(RenewReply::Granted { request, epoch: Epoch(2), lease_ms: 60_000, peers, sole_voter: false }));
    }
    b
}

#[test]
fn commits_are_slowed_down_where_that_is_asked_for_and_no_replica_that_could_take_over_keeps_up() {
    let delay = |state, applies| ahead(state, applies).member.commit_delay();
    assert_eq!(delay(state(), [500, 500]), None);
    let mut state = state();
    (state.settings.max_backlog_ms, state.sync.members) = (500, [A, C].into());
    assert!(delay(state.clone(), [500, 500]) > Some(Duration::ZERO));
    assert_eq!(delay(state.clone(), [500, 1000]), Some(Duration::ZERO));
    state.members.get_mut(&C).expect("a member").tags.nofailover = true;
    let mut b = ahead(state, [500, 1000]);
    assert!(b.member.commit_delay() > Some(Duration::ZERO));
    b.step(Input::Exited { reason: "killed".to_owned() });
    assert_eq!(b.member.commit_delay(), Some(Duration::ZERO), "only while it serves");
}
