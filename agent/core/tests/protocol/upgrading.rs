//! Servers of different versions in one cluster, and clocks that differ.

use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::member::{self, ServerFacts};
use regent_core::message::{Answer, FrozenAnswer, Order, Receiver, Renew, RenewReply, Report, Role, ServerStatus};
use regent_core::state::{Appointment, Command};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Ballot, EngineKind, Epoch, MemberId};

use super::support::{A, B, C, Machine, NONCE, at, facts, follow, frozen, op, position, serving};

const OLD: &str = "8.4.5";
const NEW: &str = "9.7.0";

/// A's server ends while B and C hold `held`; A's comes back after `back` ms. Who is appointed, and when.
fn after_a_crash(versions: [&str; 3], held: [u64; 2], back: u64) -> (u64, Appointment) {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving()), at(0));
    for ms in (0..20_000).step_by(50) {
        let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
        for (member, version) in [A, B, C].into_iter().zip(versions) {
            let replica = member != A;
            let receiver = replica.then_some(Receiver { connected: true, silent_ms: 0, receives: false });
            let report = Report {
                server: if replica || ms >= back { ServerStatus::Running } else { ServerStatus::Starting },
                role: if replica { Role::Replica } else { Role::Detached },
                epoch: Epoch(1),
                vacated: Epoch(u64::from(!replica)),
                position: (replica || ms >= back).then(|| position(9)),
                version: version.to_owned(),
                receiver,
                ..Report::default()
            };
            let renew = Box::new(Renew { from: member, incarnation: 1, request: 1, nonce: Some(NONCE), lease_for: None, report });
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
        }
        let freezes: Vec<(MemberId, Ballot)> = outputs
            .iter()
            .filter_map(|output| match output {
                Output::Send { to, order: Order::Freeze { ballot, .. } } => Some((*to, *ballot)),
                _ => None,
            })
            .collect();
        for (to, ballot) in freezes {
            let answer = FrozenAnswer { position: position(held[usize::from(to == C)]), ..frozen(ballot) };
            let answer = Some(Answer::Frozen(Box::new(answer)));
            outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
        }
        for output in outputs {
            if let Output::Propose { proposal, .. } = output
                && let Command::Appoint(appointment) = *proposal
            {
                return (ms, appointment);
            }
        }
    }
    panic!("nobody was appointed: {}", coordinator.status());
}

#[test]
fn a_failover_puts_no_newer_server_over_a_replica_that_could_not_follow_it() {
    let (ms, appointment) = after_a_crash([OLD, NEW, OLD], [9, 9], 1_000);
    assert_eq!((appointment.member, ms < 500), (C, true), "the older one, at once");
    let (_, appointment) = after_a_crash([OLD, NEW, OLD], [9, 8], 1_000);
    assert_eq!(appointment.member, A, "only the newer one holds everything: the former primary is back in a moment");
    let (ms, appointment) = after_a_crash([OLD, NEW, OLD], [9, 8], 60_000);
    assert_eq!((appointment.member, ms > 9_000), (B, true), "nobody else holds everything");
    assert!(appointment.why.contains("m3 (8.4.5) cannot replicate from m2 (9.7.0): upgrade m3 next"), "{}", appointment.why);
}

#[test]
fn the_last_step_of_an_upgrade_and_members_of_unknown_version_wait_for_nothing() {
    for versions in [[OLD, NEW, NEW], [NEW, NEW, NEW], ["", NEW, ""], ["", "", ""]] {
        let (ms, appointment) = after_a_crash(versions, [9, 8], 1_000);
        assert_eq!((appointment.member, ms < 500), (B, true), "{versions:?}");
        assert!(!appointment.why.contains("cannot replicate from"), "{}", appointment.why);
    }
}

#[test]
fn a_switchover_that_would_leave_a_replica_behind_is_refused_with_the_order_of_the_upgrade() {
    let view = |versions: [&str; 3]| {
        let member = |(id, version): (u64, &str)| MemberView {
            id: MemberId(id),
            role: if id == 1 { Role::Primary } else { Role::Replica },
            in_sync_set: id > 1,
            version: version.to_owned(),
            ..MemberView::default()
        };
        let members = (1..).zip(versions).map(member).collect();
        ClusterView { engine: Some(EngineKind::Mysql), primary: Some(A), members, ..ClusterView::default() }
    };
    let behind = view([OLD, NEW, OLD]).left_behind(Some(B)).expect("m3 could not follow");
    assert!(behind.contains("m3 runs 8.4.5") && behind.contains("upgrade m3 first"), "{behind}");
    assert_eq!(view([OLD, NEW, OLD]).left_behind(Some(C)), None);
    assert_eq!(view([OLD, NEW, OLD]).left_behind(None), None, "m3 is taken");
    assert_eq!(view([OLD, NEW, NEW]).left_behind(Some(B)), None, "the primary is upgraded last");
    assert_eq!(view([OLD, NEW, ""]).left_behind(Some(B)), None, "an older agent does not tell");
}

/// Its clock is five minutes ahead: whatever it has yet to apply looks as old.
#[test]
fn a_replica_that_had_applied_everything_a_moment_ago_is_not_minutes_behind_whatever_the_clocks_say() {
    let mut b = Machine::start(member::Record::default(), &serving());
    let mut outputs = b.order(follow(Ballot { term: 5, attempt: 1 }, Epoch(1), A));
    outputs.extend(b.step(member::Input::Tick));
    let (id, _) = op(&outputs).expect("it follows");
    b.step(member::Input::OpDone { id, outcome: member::OpOutcome::Done });
    let mut lag_after = |ms: u64, lag_ms: u64, held: u64, connected: bool| {
        b.now += ms;
        let primary_holds = Some(position(9));
        b.step(member::Input::Renewed(RenewReply::Noted {
            request: 1,
            quorum_age_ms: None,
            primary_holds,
            service_pending: false,
            successor_soon: false,
            writable_ago_ms: None,
        }));
        let receiver = Some(Receiver { connected, silent_ms: 0, receives: false });
        let facts = ServerFacts { writable: false, receiver, lag_ms, ..facts(held) };
        b.step(member::Input::Status(Box::new(facts)));
        b.member.report(at(b.now)).lag_ms.expect("a lag")
    };
    assert_eq!(lag_after(0, 300_000, 9, true), 300_000, "nothing else is known yet");
    assert_eq!(lag_after(200, 0, 9, true), 0);
    assert!((200..300).contains(&lag_after(200, 300_200, 9, true)));
    assert!((5_200..5_300).contains(&lag_after(5_000, 305_200, 9, true)), "it does fall behind");
    assert_eq!(lag_after(200, 0, 9, true), 0);
    assert_eq!(lag_after(200, 300_000, 9, false), 300_000, "what was written while it was away may be old");
    assert_eq!(lag_after(200, 0, 5, true), 0);
    assert_eq!(lag_after(200, 300_000, 5, true), 300_000, "it had only just begun to receive that");
}
