//! Tests the single-writer oracle with fabricated acknowledgements.

use super::*;
use crate::record::Server;

fn promotions(members: &[u64]) -> Promotions {
    let mut promotions = Promotions::default();
    for (epoch, member) in (1..).zip(members) {
        assert!(promotions.add(epoch, *member));
    }
    promotions
}

fn ack(member: u64, sent_ns: u64, ended_ns: u64) -> Attempt {
    Attempt { id: ended_ns, writer: 0, sent_ns, ended_ns, outcome: Outcome::Acked, server: Some(Server { member, timeline: 0 }) }
}

fn ack_on_timeline(member: u64, timeline: u64, sent_ns: u64, ended_ns: u64) -> Attempt {
    Attempt { server: Some(Server { member, timeline }), ..ack(member, sent_ns, ended_ns) }
}

fn count_violations(members: &[u64], acks: &[Attempt]) -> u64 {
    Oracle::check(&promotions(members), acks.iter().copied()).double_writers()
}

#[test]
fn consecutive_primaries_are_valid() {
    assert_eq!(count_violations(&[1, 2], &[ack(1, 1, 2), ack(1, 3, 4), ack(2, 5, 6), ack(2, 7, 8)]), 0);
}

#[test]
fn replies_in_flight_during_failover_are_valid() {
    // m1's last ack was read after m2's first, but the servers may have sent them in the right order.
    assert_eq!(count_violations(&[1, 2], &[ack(1, 1, 2), ack(1, 3, 9), ack(2, 5, 6), ack(2, 7, 8)]), 0);
}

#[test]
fn former_primary_needs_a_new_promotion_to_write() {
    let acks = [ack(1, 1, 2), ack(2, 3, 4), ack(1, 5, 6)];
    assert_eq!(count_violations(&[1, 2, 1], &acks), 0);
    assert_eq!(count_violations(&[1, 2], &acks), 1, "m1 kept writing after m2 was promoted");
}

#[test]
fn concurrent_writers_are_caught() {
    let mut acks = Vec::new();
    for step in 0..50 {
        acks.push(ack(1, step * 10, step * 10 + 3));
        acks.push(ack(2, step * 10 + 4, step * 10 + 7));
    }
    assert!(count_violations(&[1, 2], &acks) >= 49);
}

#[test]
fn one_stale_ack_among_thousands_is_caught() {
    let mut acks: Vec<Attempt> = (0..2000).map(|step| ack(1, step * 10, step * 10 + 5)).collect();
    acks.extend((2000..4000).map(|step| ack(2, step * 10, step * 10 + 5)));
    assert_eq!(count_violations(&[1, 2], &acks), 0);
    acks.push(ack(1, 20_006, 20_009));
    assert_eq!(count_violations(&[1, 2], &acks), 1, "the write was sent after the successor's first ack");
}

#[test]
fn ack_from_a_never_promoted_member_is_caught() {
    assert_eq!(count_violations(&[1, 2], &[ack(1, 1, 2), ack(3, 3, 4)]), 1);
}

#[test]
fn promoted_member_without_acknowledged_writes_causes_no_violation() {
    assert_eq!(count_violations(&[1, 3, 2], &[ack(1, 1, 2), ack(2, 3, 4)]), 0);
    assert_eq!(count_violations(&[1, 3, 2], &[ack(1, 1, 2), ack(3, 0, 9), ack(2, 3, 4)]), 0, "m3 may have acked in between");
}

#[test]
fn repeated_promotion_of_the_same_member_causes_no_conflict() {
    assert_eq!(count_violations(&[1, 1, 1], &[ack(1, 1, 2), ack(1, 5, 6)]), 0);
}

#[test]
fn ack_on_an_older_timeline_is_caught_even_if_promotions_allow_it() {
    let acks = [ack_on_timeline(1, 1, 1, 2), ack_on_timeline(2, 2, 3, 4), ack_on_timeline(1, 1, 5, 6)];
    // The promotions alone would allow m1 again, but its timeline does not.
    assert_eq!(count_violations(&[1, 2, 1], &acks), 1);
    let late = [ack_on_timeline(1, 1, 1, 2), ack_on_timeline(2, 2, 3, 4), ack_on_timeline(1, 1, 3, 6)];
    assert_eq!(count_violations(&[1, 2, 1], &late), 0, "the write was sent before the newer timeline's first ack");
}

#[test]
fn one_timeline_on_two_servers_is_caught() {
    assert!(count_violations(&[1, 2, 3], &[ack_on_timeline(2, 2, 3, 4), ack_on_timeline(3, 2, 5, 6)]) >= 1);
}

#[test]
fn failed_and_unknown_writes_are_ignored() {
    let unknown = Attempt { outcome: Outcome::Unknown, ..ack(1, 5, 6) };
    assert_eq!(count_violations(&[1, 2], &[ack(1, 1, 2), ack(2, 3, 4), unknown]), 0);
}

#[test]
fn an_epoch_with_two_primaries_is_refused() {
    let mut promotions = promotions(&[1, 2]);
    assert!(!promotions.add(2, 3));
}
