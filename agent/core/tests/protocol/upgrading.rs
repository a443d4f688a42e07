//! Mixed server versions in one cluster, and clock skew.

use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::member::{self, ServerFacts};
use regent_core::message::{Answer, FrozenAnswer, Order, Receiver, Renew, RenewReply, Report, Role, ServerStatus};
use regent_core::state::{Command, PromotionDecision};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Ballot, EngineKind, Epoch, MemberId};

use super::support::{A, B, C, Harness, NONCE, clock_at, follow, frozen_answer, op, position, server_facts, serving_cluster};

const OLD_VERSION: &str = "8.4.5";
const NEW_VERSION: &str = "9.7.0";

/// A's server crashes and returns after `down_ms`. B and C have `counts` transactions. Returns the promotion and its time.
fn promotion_after_crash(versions: [&str; 3], counts: [u64; 2], down_ms: u64) -> (u64, PromotionDecision) {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    for ms in (0..20_000).step_by(50) {
        let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
        for (member, version) in [A, B, C].into_iter().zip(versions) {
            let replica = member != A;
            let receiver = replica.then_some(Receiver { connected: true, silent_ms: 0, receives: false });
            let report = Report {
                server: if replica || ms >= down_ms { ServerStatus::Running } else { ServerStatus::Starting },
                role: if replica { Role::Replica } else { Role::Detached },
                epoch: Epoch(1),
                vacated: Epoch(u64::from(!replica)),
                position: (replica || ms >= down_ms).then(|| position(9)),
                version: version.to_owned(),
                receiver,
                ..Report::default()
            };
            let renew = Box::new(Renew { from: member, incarnation: 1, request: 1, nonce: Some(NONCE), lease_for: None, report });
            outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
        }
        let freezes: Vec<(MemberId, Ballot)> = outputs
            .iter()
            .filter_map(|output| match output {
                Output::Send { to, order: Order::Freeze { ballot, .. } } => Some((*to, *ballot)),
                _ => None,
            })
            .collect();
        for (to, ballot) in freezes {
            let answer = FrozenAnswer { position: position(counts[usize::from(to == C)]), ..frozen_answer(ballot) };
            let answer = Some(Answer::Frozen(Box::new(answer)));
            outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
        }
        for output in outputs {
            if let Output::Propose { proposal, .. } = output
                && let Command::Appoint(decision) = *proposal
            {
                return (ms, decision);
            }
        }
    }
    panic!("no member was promoted: {}", coordinator.status());
}

#[test]
fn failover_avoids_a_version_that_another_replica_cannot_follow() {
    let (ms, decision) = promotion_after_crash([OLD_VERSION, NEW_VERSION, OLD_VERSION], [9, 9], 1_000);
    assert_eq!((decision.member, ms < 500), (C, true), "the replica on the older version is promoted at once");
    let (_, decision) = promotion_after_crash([OLD_VERSION, NEW_VERSION, OLD_VERSION], [9, 8], 1_000);
    assert_eq!(decision.member, A, "only the newer replica has all writes, so the former primary is preferred");
    let (ms, decision) = promotion_after_crash([OLD_VERSION, NEW_VERSION, OLD_VERSION], [9, 8], 60_000);
    assert_eq!((decision.member, ms > 9_000), (B, true), "no other member has all writes");
    assert!(decision.why.contains("m3 (8.4.5) cannot replicate from m2 (9.7.0): upgrade m3 next"), "{}", decision.why);
}

#[test]
fn failover_is_immediate_if_replica_versions_are_equal_or_unknown() {
    for versions in
        [[OLD_VERSION, NEW_VERSION, NEW_VERSION], [NEW_VERSION, NEW_VERSION, NEW_VERSION], ["", NEW_VERSION, ""], ["", "", ""]]
    {
        let (ms, decision) = promotion_after_crash(versions, [9, 8], 1_000);
        assert_eq!((decision.member, ms < 500), (B, true), "{versions:?}");
        assert!(!decision.why.contains("cannot replicate from"), "{}", decision.why);
    }
}

#[test]
fn switchover_to_a_version_that_a_replica_cannot_follow_is_refused_with_upgrade_advice() {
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
    let obstacle = view([OLD_VERSION, NEW_VERSION, OLD_VERSION]).version_conflict(Some(B)).expect("m3 could not follow");
    assert!(obstacle.contains("m3 runs 8.4.5") && obstacle.contains("upgrade m3 first"), "{obstacle}");
    assert_eq!(view([OLD_VERSION, NEW_VERSION, OLD_VERSION]).version_conflict(Some(C)), None);
    assert_eq!(view([OLD_VERSION, NEW_VERSION, OLD_VERSION]).version_conflict(None), None, "m3 is chosen as the target");
    assert_eq!(view([OLD_VERSION, NEW_VERSION, NEW_VERSION]).version_conflict(Some(B)), None, "the primary is upgraded last");
    assert_eq!(view([OLD_VERSION, NEW_VERSION, ""]).version_conflict(Some(B)), None, "an older agent reports no version");
}

/// The replica's clock is five minutes ahead, so every unapplied transaction looks five minutes old.
#[test]
fn clock_skew_does_not_inflate_the_lag_of_a_recently_caught_up_replica() {
    let mut b = Harness::start(member::Record::default(), &serving_cluster());
    let mut outputs = b.order(follow(Ballot { term: 5, attempt: 1 }, Epoch(1), A));
    outputs.extend(b.step(member::Input::Tick));
    let (id, _) = op(&outputs).expect("replication starts");
    b.step(member::Input::OpDone { id, outcome: member::OpOutcome::Done });
    let mut lag_after = |ms: u64, lag_ms: u64, count: u64, connected: bool| {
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
        let facts = ServerFacts { writable: false, receiver, lag_ms, ..server_facts(count) };
        b.step(member::Input::Status(Box::new(facts)));
        b.member.report(clock_at(b.now)).lag_ms.expect("a lag")
    };
    assert_eq!(lag_after(0, 300_000, 9, true), 300_000, "the reported lag is used until the replica first catches up");
    assert_eq!(lag_after(200, 0, 9, true), 0);
    assert!((200..300).contains(&lag_after(200, 300_200, 9, true)));
    assert!((5_200..5_300).contains(&lag_after(5_000, 305_200, 9, true)), "real lag is still reported");
    assert_eq!(lag_after(200, 0, 9, true), 0);
    assert_eq!(lag_after(200, 300_000, 9, false), 300_000, "writes missed while disconnected may really be old");
    assert_eq!(lag_after(200, 0, 5, true), 0);
    assert_eq!(lag_after(200, 300_000, 5, true), 300_000, "the replica had not caught up yet");
}
