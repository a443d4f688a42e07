//! One site: the real replicated state, and a counter in place of the data.

use regent_core::position::GtidSet;
use regent_core::state::{ClusterIdentity, Command, HandedOver, MemberInfo, Phase, PromotionDecision, PromotionReason};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{ClusterState, EngineKind, MemberId, Position, Settings, standby};

pub(super) const MEMBER: MemberId = MemberId(1);

pub(super) struct Site {
    pub(super) id: String,
    pub(super) state: ClusterState,
    /// The number of writes that the site has.
    pub(super) rows: u64,
    pub(super) clock_ms: u64,
}

pub(super) fn position(rows: u64) -> Position {
    let mut set = GtidSet::default();
    set.insert("00000001-0000-4000-8000-000000000000", 1, rows + 1);
    Position::Mysql(set)
}

impl Site {
    /// A writable site and its standby, whose clocks start at `clocks_ms`.
    pub(super) fn active_and_standby(clocks_ms: [u64; 2]) -> [Self; 2] {
        [0, 1].map(|index| {
            let id = format!("site{index}");
            let created = ClusterIdentity { name: id.clone(), cluster_id: id.clone(), generation: 1, engine: EngineKind::Mysql };
            let (settings, members) = (Settings::default(), [(MEMBER, MemberInfo::default())].into());
            let mut site = Self { id, state: ClusterState::default(), rows: 0, clock_ms: clocks_ms[index] };
            if index == 0 {
                site.state.apply(Command::Create { created, settings, members });
                site.promote(MEMBER, PromotionReason::Bootstrap, 0);
            } else {
                site.state.apply(Command::CreateStandby { created, settings, members });
            }
            site
        })
    }

    pub(super) fn is_writable(&self) -> bool {
        !self.state.is_standby() && self.state.phase_of(self.state.epoch) == Some(&Phase::Serving)
    }

    /// Promotes `member`, which claims to have `rows` writes. Returns `false` if the state machine rejects that.
    pub(super) fn promote(&mut self, member: MemberId, reason: PromotionReason, rows: u64) -> bool {
        let (origin, system_id, answered, why, phases_ms) = Default::default();
        let promotion = PromotionDecision {
            member,
            epoch: self.state.epoch,
            sync_version: self.state.sync.version,
            floor: position(rows),
            origin,
            system_id,
            answered,
            reason,
            why,
            in_vain: 0,
            at_ms: self.clock_ms,
            phases_ms,
            lost: 0,
            forced: reason == PromotionReason::Forced,
            life: None,
        };
        self.state.apply(Command::Appoint(promotion)).is_done()
            && self.state.apply(Command::Serving { member, epoch: self.state.epoch, phases_ms: Default::default() }).is_done()
    }

    /// The primary stops its writes, and the site becomes the standby of `successor`.
    pub(super) fn hand_over(&mut self, successor: String) {
        let (epoch, held) = (self.state.epoch, position(self.rows));
        self.state.apply(Command::Vacate { member: MEMBER, epoch, reason: String::new(), position: Some(held.clone()) });
        self.state.apply(Command::HandOver {
            epoch,
            to: HandedOver { heir: successor, held },
            at_ms: self.clock_ms,
            phases_ms: Default::default(),
        });
    }

    /// What `GET /cluster` would return for this site.
    pub(super) fn view(&self) -> ClusterView {
        let state = &self.state;
        let member =
            MemberView { id: MEMBER, database_address: self.id.clone(), writable: self.is_writable(), ..MemberView::default() };
        ClusterView {
            cluster_id: self.id.clone(),
            epoch: state.epoch,
            primary: state.primary.as_ref().map(|primary| primary.member),
            phase: state.phase_of(state.epoch).cloned(),
            members: vec![member],
            handed_over: standby::unconfirmed_hand_over(state).cloned(),
            history: state.history.iter().cloned().collect(),
            ..ClusterView::default()
        }
    }
}
