//! A site that returns without a primary must not accept writes beside the other site.

use std::collections::VecDeque;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, SiteCheck};
use regent_core::message::{Answer, Order, Report, Role};
use regent_core::settings::Settings;
use regent_core::standby::{OtherSite, Verdict};
use regent_core::state::{Applied, ClusterState, Command, HistoryEntry, Outcome, Phase, PromotionReason, SyncMode};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Epoch, MemberId, Reason};

use crate::standby::{declare_lost, first_proposal, orders, position_answer, renew_input, report, standby};
use crate::support::{A, B, C, clock_at, position, serving_cluster, set_sync_members};

const ALL: &[(MemberId, u64)] = &[(A, 9), (B, 7), (C, 8)];
/// The Unix time in ms of the other site's promotion, and that of this site's return.
const PROMOTED_MS: u64 = 1_000_000;
const RETURNED_MS: u64 = 2_000_000;

/// Each member has restarted with the given number of transactions. The primary, A, refuses its demotion, or does not answer if it
/// is not listed.
struct Site {
    state: ClusterState,
    members: &'static [(MemberId, u64)],
    coordinator: Coordinator,
    other: SiteCheck,
    /// A new coordinator is elected after each commit.
    elects: bool,
    now: u64,
}

/// How a run has ended.
#[derive(Debug, PartialEq)]
enum End {
    HandedOver(Box<Command>),
    OrderedToWrite,
    Waits,
}

impl Site {
    fn new(state: ClusterState, members: &'static [(MemberId, u64)]) -> Self {
        let coordinator = Coordinator::new(B, 1, Arc::new(state.clone()), clock_at(0));
        Self { state, members, coordinator, other: SiteCheck::Absent, elects: false, now: 0 }
    }

    /// Asks for a handover as the other site does, and again after each new epoch.
    fn fence(&mut self) -> Command {
        for _ in 0..2 {
            self.state.apply(Command::RequestHandOver { epoch: self.state.epoch, heir: "other".to_owned() });
            match self.run() {
                End::HandedOver(command) => return *command,
                End::OrderedToWrite => panic!("a member was promoted"),
                End::Waits => {}
            }
        }
        panic!("not fenced: {}", self.coordinator.status())
    }

    fn run(&mut self) -> End {
        for _ in 0..600 {
            self.now += 100;
            let restarted = |&(id, count): &(MemberId, u64)| {
                let vacated = if id == A { self.state.epoch } else { Epoch(0) };
                renew_input(id, Report { role: Role::Detached, vacated, receiver: None, ..report(id, count, false) })
            };
            let first = [Input::Tick { wall_ms: RETURNED_MS + self.now }, Input::State(Arc::new(self.state.clone()))];
            let mut inputs: VecDeque<Input> = first.into_iter().chain(self.members.iter().map(restarted)).collect();
            while let Some(input) = inputs.pop_front() {
                if let Some(end) = self.step(input, &mut inputs) {
                    return end;
                }
            }
        }
        End::Waits
    }

    fn step(&mut self, input: Input, inputs: &mut VecDeque<Input>) -> Option<End> {
        self.coordinator.observe_other_site(self.other.clone());
        let outputs = self.coordinator.step(clock_at(self.now), input);
        for (from, order) in orders(&outputs) {
            let held = self.members.iter().find(|(member, _)| *member == from).map(|(_, count)| *count);
            let answer = match order {
                Order::Promote { .. } => return Some(End::OrderedToWrite),
                Order::Freeze { ballot, epoch, .. } => held.and_then(|count| position_answer(ballot, epoch, count)),
                _ => held.map(|_| Answer::Refused { reason: "is not the primary of e1".to_owned() }),
            };
            inputs.push_back(Input::Answered { from, ballot: order.ballot(), answer });
        }
        let (_, command) = first_proposal(&outputs)?;
        assert_eq!(self.state.apply(command.clone()), Applied::Changed, "{command:?}");
        if self.elects {
            self.coordinator = Coordinator::new(C, 2, Arc::new(self.state.clone()), clock_at(self.now));
        }
        *inputs = [Input::State(Arc::new(self.state.clone()))].into();
        self.state.is_standby().then(|| End::HandedOver(Box::new(command)))
    }
}

fn active_site() -> ClusterState {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[B, C]);
    state
}

/// The other site, whose writable primary has replaced `former`.
fn other_site(former: MemberId, reason: PromotionReason) -> OtherSite {
    let member = MemberId(101);
    let first = active_site().history[0].clone();
    let promotion = HistoryEntry { member, former: Some(former), reason, at_ms: PROMOTED_MS, outcome: Outcome::Served, ..first };
    let view = ClusterView {
        cluster_id: "other".to_owned(),
        primary: Some(member),
        phase: Some(Phase::Serving),
        members: vec![MemberView { id: member, writable: true, database_address: "b1:3306".to_owned(), ..MemberView::default() }],
        history: vec![promotion],
        ..ClusterView::default()
    };
    OtherSite { view, is_from_leader: true, clock_offset_ms: 0, replicated: None }
}

fn survivor() -> OtherSite {
    other_site(MemberId::SOURCE, PromotionReason::Forced)
}

fn answered(site: OtherSite) -> SiteCheck {
    SiteCheck::Answered(Arc::new(site), RETURNED_MS)
}

#[test]
fn site_without_a_primary_is_fenced_without_a_promotion() {
    let (all, replicas) = (ALL, &[(B, 7), (C, 8)][..]);
    let cases =
        [(SyncMode::Sync, all, 8), (SyncMode::Sync, replicas, 8), (SyncMode::Degraded, all, 9), (SyncMode::Async, all, 9)];
    for (mode, members, expected) in cases {
        for (paused, elects) in [(true, false), (true, true), (false, false)] {
            let mut state = active_site();
            (state.sync.mode, state.paused) = (mode, paused);
            let case = format!("{mode:?} {members:?}, paused: {paused}, election: {elects}");
            let command = Site { elects, ..Site::new(state, members) }.fence();
            let Command::HandOver { to, .. } = command else { panic!("{case}: {command:?}") };
            assert_eq!(to.held, position(expected), "{case}");
        }
    }
}

#[test]
fn site_whose_primary_is_unreachable_hands_over_only_after_the_lease() {
    let mut state = active_site();
    assert_eq!(state.apply(Command::SetSettings { settings: Settings::with_lease(20_000) }), Applied::Changed);
    let mut site = Site::new(state, &[(B, 7), (C, 8)]);
    let (command, at) = (site.fence(), site.now);
    assert!(matches!(command, Command::HandOver { .. }) && at >= 20_000, "{at} ms: {command:?}");
}

#[test]
fn replaced_site_promotes_no_member_and_is_fenced() {
    let stopped = |position| Some(Phase::Vacated { reason: Reason::ClusterStopped.tag("stopped"), position });
    for phase in [None, Some(Phase::Appointed), stopped(Some(position(9))), stopped(None)] {
        for mode in [SyncMode::Sync, SyncMode::Async, SyncMode::Degraded] {
            let mut state = active_site();
            state.sync.mode = mode;
            state.primary.as_mut().unwrap().phase = phase.clone().unwrap_or(Phase::Serving);
            let mut site = Site { other: answered(survivor()), ..Site::new(state, ALL) };
            assert_eq!((site.run(), site.state.epoch), (End::Waits, Epoch(1)), "{mode:?} {phase:?}");
            assert!(Reason::SiteSuperseded.is_in(site.coordinator.status()), "{}", site.coordinator.status());
            assert!(matches!(site.fence(), Command::HandOver { .. }), "{mode:?} {phase:?}");
        }
    }
}

#[test]
fn survivor_fences_a_site_that_waits_for_it() {
    let mut state = standby();
    declare_lost(&mut state);
    let verdict = |status: String| {
        let mut lost = other_site(A, PromotionReason::Crash);
        (lost.view.phase, lost.view.status) = (Some(Phase::Vacated { reason: String::new(), position: None }), status);
        lost.verdict(&state, 0, RETURNED_MS)
    };
    assert_eq!([verdict(Reason::SiteSuperseded.tag("waits")), verdict("stopped".to_owned())], [Verdict::Fence, Verdict::Idle]);
}

#[test]
fn site_promotes_unless_the_other_site_is_known_to_have_replaced_it() {
    let mut standby = survivor();
    standby.view.primary = Some(MemberId::SOURCE);
    let mut stopped = survivor();
    stopped.view.stopped = true;
    let migrated = other_site(MemberId::SOURCE, PromotionReason::Switchover);
    for other in [SiteCheck::Absent, answered(standby), answered(stopped), answered(migrated)] {
        let mut site = Site { other: SiteCheck::Pending, ..Site::new(active_site(), ALL) };
        assert_eq!(site.run(), End::Waits);
        site.other = other;
        assert_eq!(site.run(), End::OrderedToWrite, "{:?}", site.other);
    }
}

/// A site that was promoted with `cutover --lost`.
fn promoted_site() -> ClusterState {
    let mut state = standby();
    declare_lost(&mut state);
    state.apply(Command::Serving { member: A, epoch: state.epoch, phases_ms: Default::default() });
    set_sync_members(&mut state, &[B, C]);
    state
}

const CAUGHT_UP: &[(MemberId, u64)] = &[(A, 9), (B, 9), (C, 9)];

#[test]
fn site_that_returns_last_hands_over_without_accepting_writes() {
    for mode in [SyncMode::Sync, SyncMode::Async] {
        let mut state = promoted_site();
        state.sync.mode = mode;
        let other = answered(other_site(MemberId(101), PromotionReason::Restart));
        let end = Site { other, ..Site::new(state, CAUGHT_UP) }.run();
        assert!(matches!(end, End::HandedOver(_)), "{mode:?}: {end:?}");
    }
}

#[test]
fn replaced_site_waits_for_a_survivor_that_is_starting_too() {
    let mut starting = OtherSite { is_from_leader: false, ..survivor() };
    starting.view.members[0].writable = false;
    assert_eq!(Site { other: answered(starting), ..Site::new(active_site(), ALL) }.run(), End::Waits);
}

#[test]
fn survivor_is_promoted_only_after_it_has_fenced_a_lost_site_that_started_with_it() {
    let mut lost = other_site(MemberId(101), PromotionReason::Restart);
    lost.view.history[0].at_ms = RETURNED_MS - 500;
    let started_ms = RETURNED_MS - 1000;
    let mut site =
        Site { other: SiteCheck::Answered(Arc::new(lost.clone()), started_ms), ..Site::new(promoted_site(), CAUGHT_UP) };
    let selected = site.state.epoch.next();
    assert_eq!((site.run(), site.state.epoch), (End::Waits, selected));
    assert_eq!(lost.verdict(&site.state, started_ms, RETURNED_MS + 20_000), Verdict::Fence);
    lost.view.primary = Some(MemberId::SOURCE);
    site.other = answered(lost);
    assert_eq!((site.run(), site.state.epoch), (End::OrderedToWrite, selected));
}

#[test]
fn member_that_dies_during_the_fence_is_replaced_meanwhile() {
    let mut lost = other_site(MemberId(101), PromotionReason::Restart);
    lost.view.history[0].at_ms = RETURNED_MS - 500;
    let mut site =
        Site { other: SiteCheck::Answered(Arc::new(lost), RETURNED_MS - 1000), ..Site::new(promoted_site(), CAUGHT_UP) };
    let selected = |site: &mut Site| (site.run(), site.state.primary.as_ref().unwrap().member);
    let (_, first) = selected(&mut site);
    site.members = CAUGHT_UP.iter().copied().filter(|(id, _)| *id != first).collect::<Vec<_>>().leak();
    let (end, second) = selected(&mut site);
    assert!(end == End::Waits && second != first, "{end:?}, {second}: {}", site.coordinator.status());
}

#[test]
fn primary_warns_of_a_site_for_which_its_failover_would_wait() {
    let mut alone = OtherSite { is_from_leader: false, ..survivor() };
    alone.view.phase = Some(Phase::Appointed);
    assert_eq!(alone.verdict(&active_site(), 0, RETURNED_MS), Verdict::Superseded);
}

#[test]
fn failover_does_not_renew_a_split_brain() {
    let lost = Arc::new(other_site(MemberId(101), PromotionReason::Restart));
    let mut site = Site { other: SiteCheck::Answered(lost, 0), ..Site::new(promoted_site(), CAUGHT_UP) };
    assert_eq!(site.run(), End::Waits);
    assert!(Reason::SiteSplitBrain.is_in(site.coordinator.status()), "{}", site.coordinator.status());
}
