//! A fake agent behind the API. It is the only mock in these tests.

use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use regent_api::{ActError, Action, Backend, ServerFacts};
use regent_core::backup::{BackupStatus, RestoreStatus};
use regent_core::message::{Role, ServerStatus};
use regent_core::state::{HistoryEntry, Outcome, Phase, PromotionReason};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Epoch, MemberId, Settings};
use serde_json::{Value, json};

#[derive(Clone, Debug)]
pub(crate) struct FakeState {
    pub(crate) me: MemberId,
    pub(crate) cluster: ClusterView,
    /// If set, the next status request gets this instead of `cluster`.
    pub(crate) next_status: Option<ClusterView>,
    /// The status of the primary's archiver; `None` if there is no archiver.
    pub(crate) backups: Option<BackupStatus>,
    pub(crate) settings: Settings,
    /// Whether the agent's loops make progress.
    pub(crate) alive: bool,
    /// The actions received so far.
    pub(crate) actions: Vec<Action>,
    /// If set, actions fail with this error.
    pub(crate) error: Option<ActError>,
    /// The next switchover promotes the old primary again.
    pub(crate) roll_back: bool,
    /// The target of a switchover crashes: the outcome of its promotion, and the member that is promoted next.
    pub(crate) target_crash: Option<(Outcome, MemberId)>,
    /// The next switchover promotes this member, regardless of the request.
    pub(crate) forced_target: Option<MemberId>,
    /// The next switchover is aborted before any member is promoted.
    pub(crate) abort: bool,
    pub(crate) log_filter: String,
}

/// An agent whose state the test sets. All fake agents of one cluster share that state, and differ only in `me`.
#[derive(Clone, Debug)]
pub(crate) struct FakeAgent {
    me: MemberId,
    state: Arc<Mutex<FakeState>>,
}

/// A member's status. It is built from JSON, so that new optional fields need no change here.
pub(crate) fn member(id: u64, role: Role, epoch: u64) -> MemberView {
    let primary = role == Role::Primary;
    let view = json!({
        "id": id, "name": format!("db-{id}"), "role": role, "server": ServerStatus::Running, "epoch": epoch,
        "position": "3:0/5000060", "position_amount": 0x0500_0060_u64,
        "lag": if primary { Value::Null } else { json!(1000) },
        "lag_ms": if primary { Value::Null } else { json!(40) },
        "lease_ms": if primary { json!(2500) } else { Value::Null },
        "writable": primary, "says_writable": primary, "in_sync_set": !primary, "leader": id == 3, "age_ms": 20, "why_not": "",
        "reclone_progress": null, "rejoin": "",
        "database_address": format!("127.0.0.1:{}", 5430 + id), "api_address": format!("127.0.0.1:{}", 8000 + id), "probes": {},
        "volume": { "size_bytes": 100, "free_bytes": 60 },
    });
    serde_json::from_value(view).expect("a member view")
}

/// Three PostgreSQL members in epoch 7, db-1 primary.
pub(crate) fn cluster() -> ClusterView {
    let view = json!({
        "name": "shop", "engine": "postgres", "cluster_id": "c0ffee", "generation": 1, "epoch": 7, "primary": 1, "phase": "serving",
        "leader": 3, "paused": false,
        "sync": { "version": 4, "mode": "sync", "required_acks": 1, "members": [2, 3], "attached": 2, "floor": "3:0/5000000" },
        "members": [member(1, Role::Primary, 7), member(2, Role::Replica, 7), member(3, Role::Replica, 7)],
        "status": "watching", "switchover": null, "history": [],
    });
    serde_json::from_value(view).expect("a cluster view")
}

impl FakeAgent {
    pub(crate) fn new() -> Self {
        let state = FakeState {
            me: MemberId(1),
            cluster: cluster(),
            next_status: None,
            backups: None,
            settings: Settings::default(),
            alive: true,
            actions: Vec::new(),
            error: None,
            roll_back: false,
            target_crash: None,
            forced_target: None,
            abort: false,
            log_filter: String::new(),
        };
        Self { me: state.me, state: Arc::new(Mutex::new(state)) }
    }

    /// Another member's agent in the same cluster.
    pub(crate) fn for_member(&self, me: u64) -> Self {
        Self { me: MemberId(me), state: Arc::clone(&self.state) }
    }

    /// Reads or changes the shared state.
    pub(crate) fn with_state<T>(&self, change: impl FnOnce(&mut FakeState) -> T) -> T {
        change(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Changes this member's status.
    #[allow(dead_code, reason = "not every test binary changes members")]
    pub(crate) fn with_own_view(&self, change: impl FnOnce(&mut MemberView)) {
        let me = self.me;
        self.with_state(|state| change(state.cluster.members.iter_mut().find(|member| member.id == me).expect("a member")));
    }

    /// Makes `to` the primary of the next epoch.
    pub(crate) fn promote(&self, to: MemberId, reason: PromotionReason) {
        self.with_state(|state| {
            let cluster = &mut state.cluster;
            let (former, epoch) = (cluster.primary, cluster.epoch.next());
            cluster.epoch = epoch;
            cluster.primary = Some(to);
            cluster.phase = Some(Phase::Serving);
            for view in &mut cluster.members {
                let role = if view.id == to { Role::Primary } else { Role::Replica };
                let fresh = member(view.id.0, role, epoch.0);
                *view = fresh;
            }
            let phases = [("fence", 12.5), ("freeze", 3.25), ("choose", 1.0), ("promote", 21.0), ("publish", 4.0)];
            cluster.history.push(HistoryEntry {
                epoch,
                member: to,
                former,
                reason,
                at_ms: 1_700_000_000_000 + epoch.0,
                outcome: Outcome::Served,
                phases_ms: phases.iter().map(|(name, ms)| ((*name).to_owned(), *ms)).collect(),
                in_vain: 0,
                lost: 0,
                why: if former == Some(to) { "m2: did not reach the end".to_owned() } else { String::new() },
            });
        });
    }

    fn abort_switchover(&self) {
        self.promote(MemberId(1), PromotionReason::Switchover);
        self.with_state(|state| {
            let cluster = &mut state.cluster;
            cluster.epoch = Epoch(7);
            let entry = cluster.history.last_mut().expect("just pushed");
            (entry.epoch, entry.outcome, entry.why) = (Epoch(7), Outcome::GivenUp, "m1 refused: a long transaction".to_owned());
        });
    }

    fn switch_over(&self, to: Option<MemberId>) {
        let (old, roll_back) = self.with_state(|state| (state.cluster.primary.expect("a primary"), state.roll_back));
        if self.with_state(|state| state.abort) {
            return self.abort_switchover();
        }
        let to = self
            .with_state(|state| state.forced_target)
            .or(to)
            .unwrap_or_else(|| MemberId(if old == MemberId(2) { 1 } else { 2 }));
        if roll_back {
            self.promote(old, PromotionReason::Restart);
        } else {
            self.promote(to, PromotionReason::Switchover);
        }
        if let Some((outcome, next)) = self.with_state(|state| state.target_crash) {
            self.with_state(|state| state.cluster.history.last_mut().expect("just pushed").outcome = outcome);
            self.promote(next, PromotionReason::Crash);
        }
    }
}

#[async_trait]
impl Backend for FakeAgent {
    fn member(&self) -> MemberView {
        self.with_state(|state| state.cluster.members.iter().find(|member| member.id == self.me).expect("a member").clone())
    }

    fn cluster(&self) -> ClusterView {
        self.with_state(|state| state.cluster.clone())
    }

    async fn told_cluster(&self) -> ClusterView {
        self.with_state(|state| state.next_status.take()).unwrap_or_else(|| self.cluster())
    }

    fn settings(&self) -> Settings {
        self.with_state(|state| state.settings.clone())
    }

    fn server(&self) -> ServerFacts {
        ServerFacts { version: Some(170_002), system_id: Some("7012345678901234567".to_owned()) }
    }

    fn alive(&self) -> bool {
        self.with_state(|state| state.alive)
    }

    async fn backups(&self) -> Option<BackupStatus> {
        self.with_state(|state| state.backups.clone().filter(|_| state.cluster.primary == Some(self.me)))
    }

    async fn restore(&self) -> Result<Option<RestoreStatus>, ActError> {
        self.with_state(|state| state.error.clone()).map_or(Ok(None), Err)
    }

    async fn run_action(&self, action: Action) -> Result<Value, ActError> {
        let refusal = self.with_state(|state| {
            state.actions.push(action.clone());
            state.error.clone()
        });
        if let Some(error) = refusal {
            return Err(error);
        }
        match action {
            Action::Switchover { dry_run: true, .. } | Action::Failover { dry_run: true, .. } => {
                return Ok(json!({ "message": "would appoint db-2: it holds everything" }));
            }
            Action::Switchover { to, .. } => self.switch_over(to),
            Action::Failover { to, .. } => self.promote(to.unwrap_or(MemberId(2)), PromotionReason::Forced),
            Action::Pause(paused) => self.with_state(|state| state.cluster.paused = paused),
            Action::SetSettings(settings) => self.with_state(|state| state.settings = settings),
            Action::Recover { .. } => self.with_state(|state| state.cluster.generation += 1),
            Action::Reinit { .. } | Action::Restore { .. } | Action::Verify { .. } => {}
            Action::HandOver { .. } | Action::TakeBack { .. } | Action::Cut(_) => {}
            Action::Remove { dry_run: true, member, .. } => {
                return Ok(json!({ "message": format!("{member} would be removed") }));
            }
            Action::Backup | Action::SetStopped { .. } => {}
            Action::Renew(request) => {
                return Ok(
                    json!({ "user": request.account, "old_until": (request.keep_s > 0).then_some(1_800_000_000 + request.keep_s) }),
                );
            }
            Action::Remove { member, .. } => self.with_state(|state| state.cluster.members.retain(|view| view.id != member)),
        }
        Ok(json!({ "epoch": self.with_state(|state| state.cluster.epoch) }))
    }

    fn set_log_level(&self, filter: &str) -> Result<(), String> {
        if filter.contains('!') {
            return Err(format!("'{filter}' is no filter: write for example info,regent=debug"));
        }
        self.with_state(|state| state.log_filter = filter.to_owned());
        Ok(())
    }
}

#[allow(dead_code, reason = "not every test binary compares epochs")]
pub(crate) fn epoch(number: u64) -> Epoch {
    Epoch(number)
}
