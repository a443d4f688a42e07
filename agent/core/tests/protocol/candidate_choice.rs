//! Tests which candidate the coordinator promotes, given the positions that the replicas report in a failover.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use regent_core::coordinator::{Candidate, Verdict, choose};
use regent_core::message::Ineligible;
use regent_core::position::{Lsn, WalPosition};
use regent_core::state::{ClusterState, Command, PromotionDecision, SyncMode, Tags};
use regent_core::{MemberId, Position};

use super::support::{A, B, C, created_cluster, member_info, position, promotion, serving_cluster};

fn candidate(count: u64) -> Candidate {
    Candidate { position: position(count), unfit: None, lag_s: 0, outruns: false, copies: 0, forgot: false, wrong: false }
}

fn chosen_member(state: &ClusterState, replies: &[(MemberId, Candidate)]) -> Option<MemberId> {
    let replies: BTreeMap<MemberId, Candidate> = replies.iter().cloned().collect();
    match choose(state, &replies, None, None) {
        Verdict::Appoint { member, .. } => Some(member),
        Verdict::Refuse(_) => None,
    }
}

#[test]
fn both_replicas_must_reply_when_commits_need_one_ack() {
    assert_eq!(chosen_member(&serving_cluster(), &[(B, candidate(9))]), None);
    assert_eq!(chosen_member(&serving_cluster(), &[(B, candidate(9)), (C, candidate(7))]), Some(B));
}

#[test]
fn reply_of_an_asynchronous_replica_does_not_count_toward_the_failover_quorum() {
    let mut state = serving_cluster();
    state.members.insert(MemberId(4), member_info(Tags::default()));
    assert_eq!(chosen_member(&state, &[(B, candidate(9)), (MemberId(4), candidate(9))]), None);
}

#[test]
fn reply_of_a_removed_member_makes_it_no_candidate() {
    let replies = [(B, candidate(9)), (C, candidate(9)), (MemberId(4), candidate(10))];
    assert_ne!(chosen_member(&serving_cluster(), &replies), Some(MemberId(4)));
}

#[test]
fn candidate_must_have_the_writes_of_a_nofailover_replica() {
    let mut state = serving_cluster();
    state.members.insert(B, member_info(Tags { nofailover: true, ..Tags::default() }));
    assert_eq!(chosen_member(&state, &[(B, candidate(9)), (C, candidate(8))]), None, "only B has the last write");
    assert_eq!(chosen_member(&state, &[(B, candidate(9)), (C, candidate(9))]), Some(C));
}

#[test]
fn an_errant_transaction_does_not_block_failover() {
    let errant: Position =
        Position::Mysql("00000001-0000-4000-8000-000000000000:1-9,0000000f-0000-4000-8000-000000000000:1".parse().unwrap());
    let with_errant =
        Candidate { position: errant, unfit: Some("holds an errant transaction".to_owned().into()), ..candidate(0) };
    assert_eq!(chosen_member(&serving_cluster(), &[(B, with_errant), (C, candidate(9))]), Some(C));
}

/// C served epoch 1 and wrote more than its successor A received. A fails in epoch 2, while C is still in the sync set.
#[test]
fn diverged_wal_of_a_former_primary_does_not_block_failover() {
    let wal = |timeline, lsn, ancestors: &[(u32, u64)]| {
        let ancestors = ancestors.iter().map(|(timeline, fork)| (*timeline, Lsn(*fork))).collect();
        Position::Postgres(WalPosition { timeline, lsn: Lsn(lsn), ancestors })
    };
    let mut state = created_cluster();
    let promote_at = |floor, base: PromotionDecision| Command::Appoint(PromotionDecision { floor, ..base });
    state.apply(promote_at(wal(1, 10, &[]), promotion(&state, C, 0, &[])));
    state.apply(promote_at(wal(2, 50, &[(1, 10)]), promotion(&state, A, 0, &[B, C])));
    assert_eq!((state.timeline(), &state.sync.members), (Some(3), &BTreeSet::from([B, C])));
    let at = |position| Candidate { position, ..candidate(0) };
    let tail = || at(wal(2, 90, &[(1, 10)]));
    let followed = || at(wal(3, 60, &[(1, 10), (2, 50)]));
    assert_eq!(chosen_member(&state, &[(B, followed()), (C, tail())]), Some(B), "C lacks what A acknowledged");
    assert_eq!(chosen_member(&state, &[(B, at(wal(2, 50, &[(1, 10)]))), (C, tail())]), Some(C), "A acknowledged nothing");
    assert_eq!(chosen_member(&state, &[(B, at(wal(2, 40, &[(1, 10)]))), (C, followed())]), Some(C));
    assert_eq!(chosen_member(&state, &[(C, tail())]), None, "B may have acknowledged");
}

#[test]
fn tie_is_broken_by_the_smaller_apply_backlog() {
    let lagging = |lag_s: u64, count: u64| Candidate { lag_s, ..candidate(count) };
    assert_eq!(chosen_member(&serving_cluster(), &[(B, lagging(7, 9)), (C, candidate(9))]), Some(C));
    assert_eq!(
        chosen_member(&serving_cluster(), &[(B, lagging(700, 9)), (C, candidate(8))]),
        Some(B),
        "only B has the last write"
    );
}

#[test]
fn replica_with_wrong_rows_is_chosen_only_if_no_other_has_all_writes() {
    let wrong = |count: u64| Candidate { wrong: true, ..candidate(count) };
    assert_eq!(chosen_member(&serving_cluster(), &[(B, wrong(9)), (C, candidate(9))]), Some(C));
    assert_eq!(chosen_member(&serving_cluster(), &[(B, wrong(9)), (C, candidate(8))]), Some(B), "only B has the last write");
    let mut narrow = serving_cluster();
    narrow.sync.members.remove(&B);
    assert_eq!(chosen_member(&narrow, &[(B, wrong(9)), (C, candidate(8))]), Some(C), "the last write was never acknowledged");
}

#[test]
fn tie_is_broken_in_favour_of_the_replica_ready_for_cdc() {
    let cdc_ready = |count: u64| Candidate { copies: 1, ..candidate(count) };
    assert_eq!(chosen_member(&serving_cluster(), &[(B, candidate(9)), (C, cdc_ready(9))]), Some(C));
    assert_eq!(chosen_member(&serving_cluster(), &[(B, candidate(9)), (C, cdc_ready(8))]), Some(B), "only B has the last write");
}

#[test]
fn failover_skips_a_badly_lagging_replica_whose_extra_writes_are_unacknowledged() {
    let mut state = serving_cluster();
    state.sync.members.remove(&B);
    let lagging = |lag_s: u64| Candidate { lag_s, ..candidate(9) };
    assert_eq!(chosen_member(&state, &[(B, lagging(7)), (C, candidate(8))]), Some(B));
    assert_eq!(chosen_member(&state, &[(B, lagging(700)), (C, candidate(8))]), Some(C));
}

#[test]
fn async_failover_waits_for_a_more_advanced_replica_that_is_applying() {
    let mut state = serving_cluster();
    state.sync.mode = SyncMode::Async;
    let chosen = |unfit: Ineligible| {
        let replies = BTreeMap::from([(B, candidate(9)), (C, Candidate { unfit: Some(unfit), ..candidate(12) })]);
        match choose(&state, &replies, None, Some(&position(12))) {
            Verdict::Appoint { member, .. } => Some(member),
            Verdict::Refuse(_) => None,
        }
    };
    assert_eq!(chosen(Ineligible::Applies), None);
    assert_eq!(chosen(Ineligible::For("its disk is full".to_owned())), Some(B));
}

#[test]
fn no_candidate_is_chosen_without_replies() {
    assert_eq!(chosen_member(&serving_cluster(), &[]), None);
}

proptest! {
    /// B and C each have an arbitrary prefix of the history, and A's commits waited for one of the two.
    #[test]
    fn chosen_candidate_has_the_writes_of_both_replicas_and_the_minimum_promotion_position(b in 0_u64..20, c in 0_u64..20, floor in 0_u64..20, fits in any::<(bool, bool)>()) {
        let mut state = serving_cluster();
        state.sync.floor = Some(position(floor));
        let unfit = |fit: bool| (!fit).then(|| "unfit".to_owned().into());
        let replies = [
            (B, Candidate { unfit: unfit(fits.0), ..candidate(b) }),
            (C, Candidate { unfit: unfit(fits.1), ..candidate(c) }),
        ];
        let eligible = |count: u64, fit: bool| fit && count >= b.max(c) && count >= floor;
        match chosen_member(&state, &replies) {
            Some(member) => {
                prop_assert_ne!(member, A);
                let (count, fit) = if member == B { (b, fits.0) } else { (c, fits.1) };
                prop_assert!(eligible(count, fit));
            }
            None => prop_assert!(!eligible(b, fits.0) && !eligible(c, fits.1), "an eligible candidate was not chosen"),
        }
    }
}
