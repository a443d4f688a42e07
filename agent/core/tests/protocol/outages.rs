//! An outage is measured from the last moment at which the cluster is known to have accepted writes.

use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::member::{self, AttachedReplica, Record};
use regent_core::message::{LastWritable, Notice, NoticeKind};
use regent_core::{Epoch, MemberId};

use super::reporting::answer_freezes;
use super::support::{A, B, C, Harness, clock_at, promoted_primary, renew, serving_cluster};

/// A report that writes were last accepted `ago_ms` ago. Only the report of the primary, A, is first-hand.
fn report(from: MemberId, ago_ms: u64) -> Input {
    let mut renew = renew(from, false);
    renew.report.last_writable = Some(LastWritable { ago_ms, observed_in: (from == A).then_some(Epoch(1)) });
    Input::Renew { token: from.0, renew }
}

/// Returns the recorded outage when a new Raft leader gets `reports`, learns of the primary's exit 100 ms later, and needs 20 ms
/// to replace the primary.
fn recorded_outage_ms(reports: &[(MemberId, u64)]) -> f64 {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    for (from, ago_ms) in reports {
        coordinator.step(clock_at(0), report(*from, *ago_ms));
    }
    let what = NoticeKind::Vacated { reason: "ended".to_owned(), position: None };
    let freezes = coordinator.step(clock_at(100), Input::Notice(Notice { from: A, epoch: Epoch(1), what }));
    answer_freezes(&mut coordinator, &freezes, 120).phases_ms.values().sum::<f64>().round()
}

#[test]
fn time_without_a_quorum_counts_as_outage() {
    assert_eq!(recorded_outage_ms(&[(A, 42_000), (B, 5)]), 42_120.0, "the primary's report takes precedence");
    assert_eq!(recorded_outage_ms(&[(B, 42_000), (C, 900_000)]), 42_120.0, "C was down before the outage");
}

#[test]
fn time_between_a_healthy_report_and_a_crash_does_not_count_as_outage() {
    assert_eq!(recorded_outage_ms(&[(A, 0), (B, 300)]), 20.0);
    assert_eq!(recorded_outage_ms(&[]), 20.0, "older agents report nothing");
}

#[test]
fn replica_keeps_the_last_writable_time_for_the_next_leader() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    coordinator.step(clock_at(0), report(A, 0));
    let mut b = Harness::start(Record::default(), &serving_cluster());
    for output in coordinator.step(clock_at(50), report(B, 900_000)) {
        if let Output::Reply { reply, .. } = output {
            b.step(member::Input::Renewed(reply));
        }
    }
    let last = b.member.report(clock_at(b.now + 42_000)).last_writable.expect("the replica received the last writable time");
    assert!((42_050..42_100).contains(&last.ago_ms), "{last:?}");
}

#[test]
fn a_primary_whose_commits_wait_for_a_replica_is_not_writable() {
    let replica = AttachedReplica { member: C, acknowledges: true, streaming: true, seeks: false };
    let mut b = promoted_primary();
    b.step(member::Input::Attached(vec![replica]));
    b.step(member::Input::Attached(Vec::new()));
    b.now += 200;
    b.step(member::Input::Attached(vec![replica]));
    assert!(b.member.last_writable(clock_at(b.now)).is_some_and(|last| last.ago_ms >= 200));
    b.step(member::Input::Tick);
    assert_eq!(b.member.last_writable(clock_at(b.now)).map(|last| last.ago_ms), Some(0));
    assert!((200..220).contains(&b.member.stalled().as_millis()), "{:?}", b.member.stalled());
}
