//! How long the coordinator waits for a promotion.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::ClusterState;
use regent_core::coordinator::{Coordinator, Input};
use regent_core::message::Role;
use regent_core::state::{Applied, Command};

use super::support::{A, B, C, clock_at, promotion, renew, sent_freeze_ballot, serving_cluster};

fn promote_a(state: &mut ClusterState) {
    let command = Command::Appoint(promotion(state, A, 9, &[B, C]));
    assert_eq!(state.apply(command), Applied::Changed);
}

fn after_failed_promotions(count: u32) -> ClusterState {
    let mut state = serving_cluster();
    (0..=count).for_each(|_| promote_a(&mut state));
    state
}

/// Without a `role`, the member does not report.
fn seconds_until_replaced(state: ClusterState, role: Option<Role>) -> u64 {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(state), clock_at(0));
    let replaced = (0..100_000).step_by(100).find(|ms| {
        let report = role.map(|role| {
            let mut renew = renew(A, false);
            renew.report.role = role;
            Input::Renew { token: 1, renew }
        });
        let inputs = report.into_iter().chain([Input::Tick { wall_ms: 0 }]);
        inputs.flat_map(|input| coordinator.step(clock_at(*ms), input)).any(|output| sent_freeze_ballot(&output).is_some())
    });
    replaced.expect("a replacement") / 1000
}

#[test]
fn each_failed_promotion_doubles_the_timeout_up_to_a_limit() {
    let seconds = [0, 1, 2, 9].map(|failures| seconds_until_replaced(after_failed_promotions(failures), Some(Role::Detached)));
    assert_eq!(seconds, [5, 10, 20, 80]);
}

#[test]
fn promotion_timeout_is_not_extended_for_an_unreachable_member() {
    assert_eq!(seconds_until_replaced(after_failed_promotions(3), None), 5);
}

#[test]
fn server_that_works_on_its_promotion_gets_four_times_as_long() {
    let seconds = [Role::Promoting, Role::Primary].map(|role| seconds_until_replaced(after_failed_promotions(0), Some(role)));
    assert_eq!(seconds, [20, 20]);
}

#[test]
fn a_successful_promotion_resets_the_timeout() {
    let mut state = after_failed_promotions(3);
    state.apply(Command::Serving { member: A, epoch: state.epoch, phases_ms: BTreeMap::new() });
    promote_a(&mut state);
    assert_eq!(seconds_until_replaced(state, Some(Role::Detached)), 5);
}
