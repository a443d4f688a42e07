//! Raft leadership moves away from the primary's member, and only to a live member.

use std::sync::Arc;

use regent_core::MemberId;
use regent_core::coordinator::{Coordinator, Input, Output};

use super::support::{A, B, C, clock_at, renew, serving_cluster};

/// The member to which A, primary and Raft leader, transfers leadership. B reports until `b_until_ms`.
fn transfer_target(b_until_ms: u64, leaving: bool) -> Option<MemberId> {
    let mut coordinator = Coordinator::new(A, 5, Arc::new(serving_cluster()), clock_at(0));
    (0..3_000).step_by(100).find_map(|ms| {
        let mut outputs = Vec::new();
        for (member, leaving) in [(A, false), (B, leaving), (C, false)] {
            if member != B || ms <= b_until_ms {
                outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew: renew(member, leaving) }));
            }
        }
        outputs.extend(coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 }));
        outputs.into_iter().find_map(|output| if let Output::Transfer { to } = output { Some(to) } else { None })
    })
}

#[test]
fn leadership_goes_to_the_member_that_reported_last() {
    assert_eq!(transfer_target(u64::MAX, false), Some(B), "a tie goes to the first member");
    assert_eq!(transfer_target(700, false), Some(C), "B may have died a moment ago");
}

#[test]
fn leadership_does_not_go_to_a_member_that_is_shutting_down() {
    assert_eq!(transfer_target(u64::MAX, true), Some(C));
}
