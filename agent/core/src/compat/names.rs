//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use std::time::Duration;

use crate::backup::Requests;
use crate::coordinator::Coordinator;
use crate::lease::Grantor;
use crate::lineage::{Lineage, LineageRelation};
use crate::logical::{MigrationRecord, Stage};
use crate::member::{Health, Input, Member, ProbeKind, StartupAction};
use crate::membership::{InactiveVoters, Roster};
use crate::message::AckedWrites;
use crate::position::WalPosition;
use crate::settings::InitialSettings;
use crate::standby::OtherSite;
use crate::state::{BranchPoints, HistoryEntry, MemberInfo};
use crate::verify::{Budget, Pass, PassCursor, StepResult, VerifyView};
use crate::versions::Version;
use crate::view::ClusterView;
use crate::{Clocks, ClusterState, EngineKind, Epoch, MemberId, Position, Settings};

pub(crate) mod backup {
    pub use crate::backup::{RestoreAction as RestoreWish, backup_member as maker};
}

pub(crate) mod capture {
    pub use crate::capture::{
        RolloutState as Standing, ServerCdc as Capture, awaited_replicas as waited_for, disable_refusal_reason as last_readers,
    };
}

pub(crate) mod compat {
    pub use crate::compat::UNREACHABLE as SILENT;
}

pub(crate) mod coordinator {
    pub use crate::coordinator::LastReport as Seen;
}

pub(crate) mod counts {
    pub use crate::counts::ServerCounters as Counts;
}

pub(crate) mod root {
    pub use crate::lineage as line;
}

pub(crate) mod lineage {
    pub use crate::lineage::{Lineage as Line, LineageRelation as Kin};
}

pub(crate) mod logical {
    pub use crate::logical::{
        MigrationRecord as Note, NOT_A_STANDBY as NOTHING_TO_TAKE, PrimaryStamp as Voucher, SourceDatabase as Seen,
        describe_lag as distance, pending_tables as unready,
    };
}

pub(crate) mod member {
    pub use crate::member::{DataSwap as Exchange, FrozenFacts as HeldFacts, ServerMode as What, StartupAction as Aid};
}

pub(crate) mod membership {
    pub use crate::membership::InactiveVoters as Missing;
}

pub(crate) mod message {
    pub use crate::message::{AckedWrites as Memory, Ineligible as Unfit};
}

pub(crate) mod pace {
    pub use crate::pace::{IDLE_TICK as REST, STATUS_POLL as LOOK, next_tick as of};
}

pub(crate) mod preflight {
    pub use crate::preflight::CHECK_TIMEOUT as LIMIT;
}

pub(crate) mod quorum_loss {
    pub use crate::quorum_loss::lost_members as given_up;
}

pub(crate) mod restore {
    pub use crate::restore::UPGRADE_MIN_TIMEOUT_S as UPGRADE_LEAST_S;
}

pub(crate) mod server_settings {
    pub use crate::server_settings::{
        canonical_name as plain_name, check_init_sql as check_run, is_applied as counts, is_ignored as is_without_effect,
        managed_mysql_family as family_owned, managed_postgres as owned_by_postgres, only_sets_session as only_sets,
    };
}

pub(crate) mod settings {
    pub use crate::settings::{InitialSettings as FirstSettings, THROTTLE_UNSUPPORTED as NO_BRAKE};
}

pub(crate) mod standby {
    pub use crate::standby::{hand_over_epoch as stopped_for, serving_primary as serving, undo_hand_over as take_back};
}

pub(crate) mod state {
    pub use crate::state::{
        BranchPoints as Beginnings, ClusterIdentity as Created, PreRestoreData as Before, PromotionDecision as Appointment,
        PromotionReason as AppointReason, QUORUM_LOSS_GAP as LEFT_OUT, last_cutover as taken_over,
    };
}

pub(crate) mod verify {
    pub use crate::verify::{
        ChunkDigest as Seen, ChunkEnd as Until, ChunkRead as Look, PassCursor as Place, PassStep as Ask, StepResult as Told,
        TableChunk as Piece, UnverifiedTable as Unproven, VerifyRequest as Question, arbitrate as judge,
        can_reclone as may_leave,
    };
}

pub(crate) mod versions {
    pub use crate::versions::{
        DATA_TOO_NEW as DATA_OF_NEWER, SupportLevel as Standing, check_log as judge_log, check_version as judge,
        intermediate_lts as by_way_of, outdated_replica as left_behind,
    };
}

#[doc(hidden)]
impl Requests {
    pub fn and(self, other: Self) -> Self {
        self.plus(other)
    }
}

#[doc(hidden)]
impl Coordinator {
    pub fn begins(&self) -> Option<Epoch> {
        self.pending_epoch()
    }
    pub fn granted_left(&self, now: Clocks) -> Option<Duration> {
        self.lease_left(now)
    }
}

#[doc(hidden)]
impl MemberId {
    pub const OUTSIDE: Self = Self::SOURCE;
    pub fn is_outside(self) -> bool {
        self.is_source()
    }
}

#[doc(hidden)]
impl Grantor {
    pub fn all_over(&self, epoch: Epoch, longest_lease: Duration, now: Clocks) -> bool {
        self.all_expired(epoch, longest_lease, now)
    }
}

#[doc(hidden)]
impl Lineage {
    pub fn given_up() -> Self {
        Self::discarded()
    }
    pub fn at(self, own: &ClusterState) -> Self {
        self.in_cluster(own)
    }
    pub fn succeeds(&self, other: &Self) -> bool {
        self.supersedes(other)
    }
    pub fn kin(&self, current: &Self) -> LineageRelation {
        self.relation_to(current)
    }
}

#[doc(hidden)]
impl MigrationRecord {
    pub fn at(&self, stage: Stage) -> Self {
        self.with_stage(stage)
    }
    pub fn taken_up(&self, state: &ClusterState) -> Self {
        self.resumed(state)
    }
}

#[doc(hidden)]
impl Health {
    pub fn crowded(&mut self, now: Clocks, budget: Duration) {
        self.mark_overloaded(now, budget)
    }
    pub fn crowd_patience(&self, now: Clocks) -> Option<Duration> {
        self.overload_timeout(now)
    }
    pub fn note(&mut self, kind: ProbeKind, now: Clocks, took: Duration, error: Option<String>) {
        self.record(kind, now, took, error)
    }
    pub fn hangs(&self) -> bool {
        self.is_hung()
    }
    pub fn words(&self) -> String {
        self.describe()
    }
}

#[doc(hidden)]
impl Member {
    pub fn is_end(&self, input: &Input) -> bool {
        self.is_server_exit(input)
    }
    pub fn answered_age_ms(&self, now: Clocks) -> Option<u64> {
        self.reply_age_ms(now)
    }
    pub fn says_writable(&self) -> bool {
        self.reports_writable()
    }
    pub fn begins(&self) -> Option<Epoch> {
        self.pending_epoch()
    }
    pub fn live_epoch(&self) -> Option<Epoch> {
        self.writable_epoch()
    }
    pub fn aid(&self) -> StartupAction {
        self.startup_action()
    }
    pub fn shut_out(&self, now: Clocks) -> usize {
        self.unattached_replicas(now)
    }
    pub fn status_pace(&self, now: Clocks) -> Duration {
        self.poll_interval(now)
    }
}

#[doc(hidden)]
impl InactiveVoters {
    pub fn look(&mut self, now: Clocks, state: &ClusterState, roster: &Roster) -> Option<String> {
        self.check(now, state, roster)
    }
}

#[doc(hidden)]
impl AckedWrites {
    pub fn is_whole(self) -> bool {
        self.is_intact()
    }
}

#[doc(hidden)]
impl WalPosition {
    pub fn has_parted_from(&self, other: &Self) -> bool {
        self.has_diverged_from(other)
    }
}

#[doc(hidden)]
impl InitialSettings {
    pub fn of(&self, engine: EngineKind) -> Settings {
        self.for_engine(engine)
    }
}

#[doc(hidden)]
impl Settings {
    pub fn silence(&self) -> Duration {
        self.suspicion_timeout()
    }
    pub fn silence_of_deserted(&self) -> Duration {
        self.closed_stream_timeout()
    }
    pub fn are_plain(&self) -> bool {
        self.are_backward_compatible()
    }
}

#[doc(hidden)]
impl OtherSite {
    pub fn may_replace(&self, state: &ClusterState) -> bool {
        self.may_overwrite_local_data(state)
    }
}

#[doc(hidden)]
impl BranchPoints {
    pub fn began(&self) -> Option<&Position> {
        self.start_position()
    }
    pub fn kept(&self, received: Epoch, position: &Position) -> bool {
        self.survived_failovers(received, position)
    }
}

#[doc(hidden)]
impl ClusterState {
    pub fn newest_history(&self) -> Vec<HistoryEntry> {
        self.history_tail()
    }
    pub fn history_ending(&self, tail: Vec<HistoryEntry>) -> Option<Vec<HistoryEntry>> {
        self.history_with_tail(tail)
    }
    pub fn is_given_up(&self, id: MemberId) -> bool {
        self.is_declared_lost(id)
    }
    pub fn stands_by(&self) -> bool {
        self.is_standby()
    }
    pub fn ever_stood_by(&self) -> bool {
        self.was_standby()
    }
    pub fn gave_up_outside(&self) -> bool {
        self.is_source_lost()
    }
    pub fn knows_system(&self, member: MemberId, system_id: &str) -> bool {
        self.accepts_system_id(member, system_id)
    }
    pub fn staying_databases(&self) -> impl Iterator<Item = (MemberId, &MemberInfo)> {
        self.active_databases()
    }
    pub fn is_spent(&self, member: MemberId) -> bool {
        self.is_removed(member)
    }
    pub fn health_patience(&self, age: Duration) -> Duration {
        self.health_timeout(age)
    }
    pub fn in_vain(&self, age: Duration, unhealthy: bool) -> u32 {
        self.early_failures(age, unhealthy)
    }
    pub fn newest_appointment(&self) -> Option<&HistoryEntry> {
        self.last_promotion()
    }
    pub fn names(&self, member: MemberId, epoch: Epoch) -> bool {
        self.is_primary_in(member, epoch)
    }
}

#[doc(hidden)]
impl MemberInfo {
    pub fn is_same_place(&self, other: &Self) -> bool {
        self.is_same_node(other)
    }
}

#[doc(hidden)]
impl Budget {
    pub fn spent(&mut self, now: Duration, elapsed: Duration) {
        self.charge(now, elapsed)
    }
}

#[doc(hidden)]
impl Pass {
    pub fn place(&self) -> &PassCursor {
        self.cursor()
    }
    pub fn waits(&self) -> &str {
        self.wait_reason()
    }
    pub fn told(&mut self, now: Duration, result: StepResult) {
        self.on_result(now, result)
    }
}

#[doc(hidden)]
impl VerifyView {
    pub fn trouble(&self) -> String {
        self.warning()
    }
}

#[doc(hidden)]
impl Version {
    pub fn outruns(self, other: Self, engine: EngineKind) -> bool {
        self.is_newer_major(other, engine)
    }
    pub fn clones(self, source: Self) -> bool {
        self.can_clone(source)
    }
    pub fn shown(self, engine: EngineKind) -> String {
        self.display(engine)
    }
}

#[doc(hidden)]
impl ClusterView {
    pub fn remembers_more(&self, other: &Self) -> bool {
        self.has_later_history(other)
    }
    pub fn left_behind(&self, to: Option<MemberId>) -> Option<String> {
        self.version_conflict(to)
    }
}
