//! The only synchronous replica fails just after a switchover, before the former primary has joined the sync set.

use std::collections::BTreeSet;
use std::sync::Arc;

use regent_core::member::{AttachedReplica, Input, Output, ServerFacts, SyncOp};
use regent_core::message::RenewReply;
use regent_core::settings::Durability;
use regent_core::state::{Applied, Command, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId};

use super::support::{A, B, C, Harness, lease_request_id, peer, position, promoted_primary, promotion, server_facts};
use super::support::{serving_cluster, set_sync_members};

const ROUND_MS: u64 = 250;

/// B is the primary, and only C is in its sync set.
struct Primary {
    b: Harness,
    state: ClusterState,
    confirmation: Option<u64>,
}

impl Primary {
    /// Runs until the confirmation begins that would admit A. It never ends by itself.
    fn confirming(durability: Durability) -> Self {
        let mut state = serving_cluster();
        state.settings.durability = durability;
        assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 5, &[B, C]))), Applied::Changed);
        let served = Command::Serving { member: B, epoch: Epoch(2), phases_ms: std::collections::BTreeMap::new() };
        assert_eq!(state.apply(served), Applied::Changed);
        set_sync_members(&mut state, &[C]);
        let mut primary = Self { b: promoted_primary(), state, confirmation: None };
        primary.b.step(Input::State(Arc::new(primary.state.clone())));
        while primary.confirmation.is_none() {
            primary.round(&[A, C], false);
            assert!(primary.b.now < 60_000, "no confirmation begins");
        }
        primary
    }

    /// A dead replica still looks attached.
    fn round(&mut self, attached: &[MemberId], commits_wait: bool) {
        self.b.now += ROUND_MS;
        let mut outputs = self.b.step(Input::Tick);
        if let Some(request) = lease_request_id(&outputs) {
            let peers = attached.iter().map(|member| peer(*member, *member == C)).collect();
            let reply = RenewReply::Granted { request, epoch: Epoch(2), lease_ms: 1000, peers, sole_voter: false };
            outputs.extend(self.b.step(Input::Renewed(reply)));
        }
        let facts = ServerFacts { waits_at: commits_wait.then(|| "9".to_owned()), ..server_facts(9) };
        outputs.extend(self.b.step(Input::Status(Box::new(facts))));
        let replica =
            |member: &MemberId| AttachedReplica { member: *member, acknowledges: *member == C, streaming: true, seeks: false };
        outputs.extend(self.b.step(Input::Attached(attached.iter().map(replica).collect())));
        self.carry_out(outputs);
    }

    fn carry_out(&mut self, mut outputs: Vec<Output>) {
        while let Some(output) = outputs.pop() {
            match output {
                Output::SyncOp { id, op: SyncOp::Confirm } => self.confirmation = Some(id),
                Output::SyncOp { id, .. } => outputs.extend(self.b.step(Input::SyncOpDone { id, outcome: Ok(None) })),
                Output::Propose { id, proposal } => {
                    let applied = Some(self.state.apply(*proposal));
                    outputs.extend(self.b.step(Input::State(Arc::new(self.state.clone()))));
                    outputs.extend(self.b.step(Input::Proposed { id, applied }));
                }
                _ => {}
            }
        }
    }

    /// Returns the sync set after commits have waited for `ms` more.
    fn stall(&mut self, attached: &[MemberId], ms: u64) -> (SyncMode, BTreeSet<MemberId>) {
        (0..ms / ROUND_MS).for_each(|_| self.round(attached, true));
        (self.state.sync.mode, self.state.sync.members.clone())
    }

    fn end_confirmation(&mut self, outcome: Result<(), &str>) {
        let id = self.confirmation.take().expect("a confirmation runs");
        let outputs = self.b.step(Input::SyncOpDone { id, outcome: outcome.map(|()| Some(position(9))).map_err(str::to_owned) });
        self.carry_out(outputs);
    }
}

#[test]
fn former_primary_joins_without_waiting_for_the_confirmation() {
    for durability in [Durability::Sync, Durability::Strict] {
        let mut primary = Primary::confirming(durability);
        assert_eq!(primary.stall(&[A, C], 2500), (SyncMode::Sync, [A, C].into()), "{durability:?}");
        let version = primary.state.sync.version;
        primary.end_confirmation(Ok(()));
        assert_eq!(primary.state.sync.version, version, "the confirmation was for an older set");
    }
}

#[test]
fn joined_replica_gets_time_to_acknowledge_and_then_the_primary_degrades() {
    let mut primary = Primary::confirming(Durability::Sync);
    primary.stall(&[A, C], 2500);
    primary.end_confirmation(Err("timeout"));
    assert_eq!(primary.stall(&[A, C], 1000).0, SyncMode::Sync);
    assert_eq!(primary.stall(&[A, C], 1500).0, SyncMode::Degraded);
}

#[test]
fn failed_confirmation_does_not_postpone_degrading() {
    let mut primary = Primary::confirming(Durability::Sync);
    assert_eq!(primary.stall(&[C], 5000), (SyncMode::Sync, [C].into()));
    primary.end_confirmation(Err("timeout"));
    assert_eq!(primary.stall(&[C], ROUND_MS).0, SyncMode::Degraded);
}
