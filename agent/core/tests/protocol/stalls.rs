//! With the default stall tolerance, a stalled primary is killed only if a failover or restart can end the stall.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::member::{Fence, Input, Output, ProbeKind};
use regent_core::message::{PeerSummary, RenewReply};
use regent_core::state::{Applied, Command};
use regent_core::{ClusterState, EngineKind, Epoch, Reason, Settings};

use super::silent_primary::replica;
use super::support::{
    A, B, C, Harness, armed_deadline, clock_at, lease_request_id, peer, promoted_primary, promotion, server_facts,
    serving_cluster,
};

/// B serves epoch 2.
fn state() -> ClusterState {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 5, &[A, C]))), Applied::Changed);
    assert_eq!(state.apply(Command::Serving { member: B, epoch: Epoch(2), phases_ms: BTreeMap::new() }), Applied::Changed);
    ClusterState { settings: Settings::default().with_stall_tolerance(5000), ..state }
}

fn primary(state: ClusterState) -> Harness {
    let mut b = promoted_primary();
    b.step(Input::DeadManSwitch { can_suspend: true, suspended: false, ignores_deadline: false });
    b.step(Input::State(Arc::new(state)));
    b
}

fn wait(b: &mut Harness, ms: u64) -> Vec<Output> {
    b.now += ms;
    b.step(Input::Tick)
}

/// Advances the clock by half a second, and grants any lease that B requests. `stalled` says whether the replicas report a stall.
fn renew(b: &mut Harness, stalled: bool) -> Vec<Output> {
    let mut outputs = wait(b, 500);
    let peers = [A, C].map(|member| PeerSummary { stalled, ..peer(member, true) }).to_vec();
    let sole_voter = b.member.state().members.len() == 1;
    if let Some(request) = lease_request_id(&outputs) {
        outputs.extend(b.step(Input::Renewed(RenewReply::Granted {
            request,
            epoch: Epoch(2),
            lease_ms: 15_000,
            peers,
            sole_voter,
        })));
    }
    outputs
}

fn kills(outputs: &[Output]) -> bool {
    outputs.iter().any(|output| matches!(output, Output::Kill { .. }))
}

/// Lets every probe of `kind` time out, and returns the seconds until the server is killed. `None` if it survives two minutes.
/// With `commits`, the server keeps committing transactions meanwhile.
fn killed_after(b: &mut Harness, kind: ProbeKind, replicas_stall: bool, commits: bool) -> Option<u64> {
    let round = (1..240).find(|round| {
        let mut outputs = renew(b, replicas_stall);
        outputs.extend(b.step(Input::Status(Box::new(server_facts(9 + round * u64::from(commits))))));
        outputs.extend(b.step(Input::Probed { kind, took: Duration::from_secs(1), error: Some("timed out".to_owned()) }));
        kills(&outputs)
    });
    round.map(|round| round / 2)
}

#[test]
fn a_primary_that_commits_is_not_killed_for_slow_probes() {
    assert_eq!(killed_after(&mut primary(state()), ProbeKind::Write, false, true), None);
    assert_eq!(killed_after(&mut primary(state()), ProbeKind::Write, false, false), Some(5));
}

#[test]
fn server_that_commits_but_hangs_new_connections_is_killed() {
    assert_eq!(killed_after(&mut primary(state()), ProbeKind::Connect, false, true), Some(5));
}

#[test]
fn write_stall_shared_by_replicas_does_not_count_toward_killing_the_primary() {
    let mut b = primary(state());
    assert_eq!(killed_after(&mut b, ProbeKind::Write, true, false), None);
    assert_eq!(killed_after(&mut b, ProbeKind::Write, false, false), Some(6));
}

fn single_member() -> ClusterState {
    let mut state = state();
    state.members.retain(|id, _| *id == B);
    state
}

#[test]
fn single_member_server_is_restarted_for_a_hang_but_not_for_a_stalled_disk() {
    assert_eq!(killed_after(&mut primary(single_member()), ProbeKind::Write, false, false), Some(23));
    let mut b = primary(single_member());
    b.step(Input::DiskProbed { stalled: true });
    assert_eq!(killed_after(&mut b, ProbeKind::Write, false, false), None);
}

#[test]
fn full_disk_kills_the_primary_only_if_a_replica_can_be_promoted() {
    let is_killed = |state| {
        let mut b = primary(state);
        let full = Input::Probed { kind: ProbeKind::Write, took: Duration::ZERO, error: Some(Reason::DiskFull.tag("disk")) };
        (0..240).any(|_| kills(&renew(&mut b, false)) || kills(&b.step(full.clone())))
    };
    assert!(is_killed(state()) && !is_killed(single_member()));
}

#[test]
fn a_replica_is_not_killed_for_a_write_probe_from_before_its_demotion() {
    let is_killed = |kind| {
        let mut b = replica(EngineKind::Mysql, 5000);
        b.step(Input::Probed { kind, took: Duration::from_secs(1), error: Some("timed out".to_owned()) });
        (0..120).any(|_| kills(&wait(&mut b, 500)))
    };
    assert!(is_killed(ProbeKind::Connect) && !is_killed(ProbeKind::Write));
}

#[test]
fn a_primary_without_a_quorum_is_suspended_and_resumes_in_its_epoch() {
    let mut b = primary(state());
    renew(&mut b, false);
    wait(&mut b, 6500);
    assert!(b.member.may_write(clock_at(b.now)));
    assert!(wait(&mut b, 1000).iter().any(|output| matches!(output, Output::Suspend { .. })));
    assert!(!b.member.may_write(clock_at(b.now)) && !kills(&wait(&mut b, 25_000)));
    assert!(armed_deadline(&renew(&mut b, false)).is_some() && b.member.may_write(clock_at(b.now)));
}

#[test]
fn a_suspended_primary_that_is_being_replaced_is_killed() {
    let mut b = primary(state());
    let request = lease_request_id(&wait(&mut b, 8000)).expect("the member requests a lease");
    b.step(Input::Renewed(RenewReply::Denied { request, reason: "no majority confirmed the leader".to_owned() }));
    assert!(!kills(&wait(&mut b, 2000)));
    b.step(Input::Renewed(RenewReply::Denied { request, reason: "a change of primary is in progress".to_owned() }));
    assert!(kills(&wait(&mut b, 2000)));
}

#[test]
fn sole_voter_is_not_fenced_and_adds_a_voter_only_once_fencing_is_armed() {
    let mut b = primary(single_member());
    let (epoch, exempt) = armed_deadline(&renew(&mut b, false)).expect("the dead-man's switch is armed");
    assert_eq!(b.member.fence_action(), Fence::Never);
    assert!(!kills(&wait(&mut b, 600_000)) && !b.member.is_suspended());
    b.step(Input::State(Arc::new(state())));
    let (_, enforced) = armed_deadline(&renew(&mut b, false)).expect("the dead-man's switch is armed");
    assert_eq!(b.member.fence_action(), Fence::Suspend);
    for (deadline, is_enforced) in [(exempt, false), (enforced, true)] {
        b.step(Input::Armed { epoch, deadline, ok: true });
        assert_eq!(b.member.may_add_voter(), is_enforced);
    }
}
