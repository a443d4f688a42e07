//! Builds the member and cluster status for the API, `regentctl` and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use regent_core::compat::SILENT;
use regent_core::member::Record;
use regent_core::message::{Report, Role, ServerStatus};
use regent_core::serving::WriteObstacle;
use regent_core::settings::DEFAULT_BACKLOG_MS;
use regent_core::state::Phase;
use regent_core::view::{ClusterView, MemberView, SyncView};
use regent_core::{Clocks, ClusterState, EngineKind, MemberId, Position, Reason, pace, versions};
use regent_node::clock;

use super::{Event, Runtime};

const WRITE_PROBE: &str = "write";
/// How old a picture may be.
const PICTURE: Duration = Duration::from_millis(100);
/// A follower asks the leader for its picture this often, while somebody looks.
pub(crate) const FETCH: Duration = Duration::from_millis(200);
/// Clocks that differ by more are told of, ms; less may be a message's way.
const CLOCKS_DIFFER_MS: u64 = 5000;
/// A certificate that ends within so many days is told of.
const ENDS_SOON: u64 = 30;
/// Somebody looks, if the last request is no older than this, ms.
const LOOKING_MS: u64 = 5000;
/// What a failover takes without any backlog, roughly, ms.
const PROMOTION_MS: u64 = 100;
/// A replica that needs longer to apply its backlog gets a warning, ms.
const HIGH_BACKLOG_MS: u64 = 2000;

// === impl Runtime ===

impl Runtime {
    /// Adds what the tasks around the loop know: the leader is told the same as whoever asks this member.
    pub(crate) fn complete(&self, report: &mut Report) {
        report.trouble = self.shared.conditions.beside(std::mem::take(&mut report.trouble));
        // A full connection table does not stop the sessions that exist.
        let failed =
            self.probes.get(WRITE_PROBE).is_some_and(|probe| !probe.ok && !Reason::TooManyConnections.is_in(&probe.error));
        if failed && self.member.is_serving() {
            report.write_obstacle.get_or_insert(WriteObstacle::WriteProbe);
        }
        report.builds = Some(Box::new(self.shared.builds.borrow().clone()));
        if let Some(problem) = self.shared.unreachable.borrow().as_ref() {
            report.trouble = if report.trouble.is_empty() { problem.clone() } else { format!("{problem}; {}", report.trouble) };
        }
        if let Some(problem) = self.shared.unmounted.borrow().as_ref() {
            report.trouble.clone_from(problem);
        }
        report.verify = self.shared.verify.view(report.role);
        report.certificate = self.shared.certificate();
        report.capture = self.shared.changes.view();
        report.service_pending =
            self.member.is_serving() && self.outside.as_ref().is_some_and(|kube| !kube.has_published(report.epoch));
        report.warnings.extend(self.shared.conditions.warnings());
        report.warnings.extend(self.shared.changing.words());
        report.warnings.extend(self.shared.wire.warnings());
        report.warnings.extend(self.shared.outgrown.borrow().clone());
        report.warnings.extend(self.shared.changes.warnings());
        report.warnings.extend(regent_node::pod::ownership::warning(&self.shared.home));
        report.warnings.extend(self.shared.clients.warning(self.member.state(), self.member.is_serving()));
        report.warnings.extend(self.shared.outside.as_ref().and_then(regent_node::external::ExternalPrimary::warnings));
        report.warnings.extend(self.shared.moving_in.warning());
    }

    pub(crate) fn member_view(&self, now: Clocks) -> MemberView {
        let state = self.member.state();
        let mut report = self.member.report(now);
        self.complete(&mut report);
        let mut view = view_of(self.shared.me, &report, state, self.primary_position(now));
        view.name.clone_from(&self.config.member.name);
        view.lease_ms = self.member.lease_left_ms(now);
        // What the database itself said last, and only while a lease allows it.
        let writable = self.member.may_write(now) && self.member.facts().is_none_or(|facts| facts.writable);
        // A load balancer closes all sessions when `/primary` fails, and a demotion may still be refused.
        view.writable = writable || self.member.is_demoting();
        view.commit_delay_us = self.member.commit_delay().and_then(|delay| u64::try_from(delay.as_micros()).ok());
        view.says_writable = self.member.says_writable();
        view.held = report.position;
        view.held_ms = self.held_ms.filter(|_| view.held.is_some());
        view.leaving = self.member.expects_leave();
        view.server_tls = self.shared.wire.view();
        view.client_rules = self.shared.clients.own();
        view.line = self.shared.outside.as_ref().and_then(regent_node::external::ExternalPrimary::line).map(Box::new);
        view.leader = self.coordinator.is_some();
        view.age_ms = self.member.answered_age_ms(now);
        view.reclone_progress = self.reclone_progress.filter(|_| report.server == ServerStatus::Recloning);
        view.rejoin = self.shared.rejoin();
        view.election_max_ms = self.shared.consensus().timings().election_max_ms;
        view.probes = self.probes.clone();
        // An older supervisor does not tell the size.
        view.volume = self.shared.volume.borrow().filter(|volume| volume.size_bytes > 0);
        view
    }

    /// The coordinator hears first what another member's server holds.
    fn primary_position(&self, now: Clocks) -> Option<&Position> {
        let primary = self.member.state().primary.as_ref()?.member;
        let coordinator = self.coordinator.as_ref().filter(|_| primary != self.shared.me);
        // A new leader has heard nothing yet, but its member had.
        let heard = coordinator.and_then(|(_, coordinator)| coordinator.primary_position());
        heard.or_else(|| self.member.primary_position(now))
    }

    /// The members by what the leader has heard of them, and the leader's own words.
    fn reported(&self, now: Clocks, leader: Option<MemberId>, cut_off: bool) -> (BTreeMap<MemberId, MemberView>, String) {
        let state = self.member.state();
        let base = self.primary_position(now);
        let mut members: BTreeMap<MemberId, MemberView> = BTreeMap::new();
        for (id, info) in &state.members {
            let mut view = view_of(*id, &Report::default(), state, None);
            view.server = if info.witness { ServerStatus::Witness } else { ServerStatus::Unknown };
            members.insert(*id, view);
        }
        let mut status = match leader {
            None if state.created.is_none() && self.config.is_first() => {
                let names: Vec<&str> = self.config.members.iter().map(|member| member.name.as_str()).collect();
                format!("no Raft leader: a bootstrap waits for all of `members` ({})", names.join(", "))
            }
            None => "no Raft leader: no majority of the agents is connected".to_owned(),
            Some(leader) => format!("no status from the Raft leader {leader} yet"),
        };
        if let Some((_, coordinator)) = &self.coordinator {
            coordinator.status().clone_into(&mut status);
            for (id, age, report) in coordinator.reports(now) {
                let mut view = view_of(id, report, state, base);
                if let Some(outside) = self.shared.outside.as_ref().filter(|_| id.is_outside()) {
                    view.name = outside.address();
                }
                view.role = role_of(id, report, state);
                view.writable = view.role == Role::Primary && state.names(id, state.epoch) && report.vacated < state.epoch;
                view.writable &= !matches!(report.write_obstacle, Some(WriteObstacle::NoLease | WriteObstacle::ReadOnly));
                let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                view.age_ms = Some(age_ms);
                let granted = coordinator.granted_left(now).filter(|_| state.names(id, state.epoch));
                view.lease_ms = granted.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
                if age > state.settings.silence() * 2 {
                    let silent = Reason::MemberUnreachable.tag(format!("{SILENT} for {age_ms} ms"));
                    view.why_not = if view.why_not.is_empty() { silent } else { format!("{silent}; {}", view.why_not) };
                    view.writable = false;
                    view.estimated_failover_ms = None;
                }
                members.insert(id, view);
            }
            let unheard = |view: &&mut MemberView| view.age_ms.is_none() && coordinator.last_role(now, view.id).is_some();
            for view in members.values_mut().filter(unheard) {
                view.why_not = Reason::MemberUnreachable.tag(format!("{SILENT} since {} leads", self.shared.me));
            }
        } else if let Some(view) = self.leader_view.as_ref().filter(|_| !cut_off) {
            status.clone_from(&view.status);
            members.extend(view.members.iter().map(|member| (member.id, member.clone())));
        }
        (members, status)
    }

    pub(crate) fn cluster_view(&self, now: Clocks) -> ClusterView {
        ClusterView { history: self.member.state().history.iter().cloned().collect(), ..self.present_view(now) }
    }

    /// Without the history, which is most of it.
    pub(crate) fn present_view(&self, now: Clocks) -> ClusterView {
        let state = self.member.state();
        // Raft goes on to name the leader whom it knew last.
        let cut_off = self.routing.is_cut_off(now, state.settings.quorum_timeout());
        let leader = self.leadership.borrow().leader.filter(|_| !cut_off);
        let (mut members, mut status) = self.reported(now, leader, cut_off);
        members.insert(self.shared.me, MemberView { server_tls: None, ..self.member_view(now) });
        let raft = self.shared.consensus().metrics();
        for (id, view) in &mut members {
            view.leader = leader == Some(*id);
            view.standing = match id {
                id if id.is_outside()
                    && self.shared.outside.as_ref().is_some_and(regent_node::external::ExternalPrimary::is_site) =>
                {
                    "site"
                }
                id if id.is_outside() => "outside",
                id if state.retiring.contains(id) => "leaving",
                id if raft.voters.contains(id) => "",
                id if raft.learners.contains(id) => "learner",
                _ => "joining",
            }
            .to_owned();
        }
        let membership = self.shared.membership.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
        if self.coordinator.is_some() && !membership.is_empty() {
            status = format!("{status}; {membership}");
        }
        let created = state.created.as_ref();
        ClusterView {
            name: created.map_or_else(|| self.config.cluster.clone(), |created| created.name.clone()),
            engine: Some(created.map_or(self.config.engine, |created| created.engine)),
            next_id: MemberId(state.highest_id().0 + 1),
            cluster_id: created.map(|created| created.cluster_id.clone()).unwrap_or_default(),
            generation: created.map_or(0, |created| created.generation),
            life: state.life,
            kept_by: state.before.map(|before| before.member),
            epoch: state.epoch,
            primary: state.primary.as_ref().map(|primary| primary.member),
            phase: state.primary.as_ref().map(|primary| primary.phase.clone()),
            leader,
            paused: state.paused,
            stopped: state.stopped,
            sync: SyncView {
                version: state.sync.version,
                mode: state.sync.mode,
                required_acks: state.sync.required_acks,
                members: state.sync.members.iter().copied().collect(),
                attached: self.member.sync_attached(),
                floor: state.sync.floor.as_ref().map(ToString::to_string),
            },
            members: members.into_values().collect(),
            status,
            switchover: state.switchover.as_ref().map(|request| match request.to {
                Some(to) => format!("to {to}: {}", request.reason),
                None => request.reason.clone(),
            }),
            handed_over: state.primary.as_ref().and_then(|primary| primary.handed_over.clone()),
            history: Vec::new(),
        }
    }

    /// Renews the picture that API requests are answered from.
    pub(crate) fn picture(&mut self, now: Clocks) {
        if !self.member.is_serving() {
            // Its result would say nothing about this member's next epoch as the primary.
            self.probes.remove(WRITE_PROBE);
        }
        let changed = self.member.role() != self.shared.snapshot.read().map_or(Role::Detached, |shot| shot.0.role);
        if !changed && self.wanted.is_some_and(|at| now.at_most_since(at) < PICTURE) {
            return;
        }
        self.wanted = Some(now);
        // Certificates are for other agents.
        let member = MemberView { server_tls: None, ..self.member_view(now) };
        let cluster = self.present_view(now);
        let raft = self.shared.consensus().metrics();
        self.metrics.raft(&raft, cluster.leader);
        let mut slot = self.shared.snapshot.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        *slot = Arc::new((member, cluster));
    }

    /// Whether somebody has asked for the picture of the cluster lately.
    pub(crate) fn is_looked_at(&self) -> bool {
        is_recent(&self.shared.cluster_wanted)
    }

    /// Only the leader knows the other members' reports: a follower asks for its picture while somebody looks, and no more often than it
    /// wakes anyway while only probes come.
    pub(crate) fn fetch_leader_view(&mut self) {
        if self.coordinator.is_some() || !(self.is_looked_at() || is_recent(&self.shared.cluster_glanced)) {
            self.leader_view = None;
            return;
        }
        let now = clock::now();
        let period = if self.is_looked_at() { FETCH } else { pace::REST };
        if self.fetched.is_some_and(|at| now.at_most_since(at) < period * 3 / 4) {
            return;
        }
        self.fetched = Some(now);
        let Some(leader) = self.leadership.borrow().leader.filter(|leader| *leader != self.shared.me) else { return };
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            if let Some(view) = shared.picture_of(leader, FETCH * 3, Some).await {
                shared.send(Event::LeaderView(Box::new(view))).await;
            }
        });
    }
}

/// Whether `at`, Unix time in ms, was a moment ago.
fn is_recent(at: &AtomicU64) -> bool {
    clock::wall_ms().saturating_sub(at.load(Ordering::Relaxed)) < LOOKING_MS
}

/// What its last report says of its role, with what was agreed on since: right after a change reports are older than that.
fn role_of(id: MemberId, report: &Report, state: &ClusterState) -> Role {
    let serves = state.names(id, state.epoch) && state.phase_of(state.epoch) == Some(&Phase::Serving);
    match report.role {
        Role::Primary if report.epoch < state.epoch => Role::Detached,
        Role::Promoting | Role::Frozen | Role::Replica if serves && report.vacated < state.epoch => Role::Primary,
        role => role,
    }
}

/// How long a failover to this member would wait for its applier; `None` if it is no candidate.
fn apply_ms(id: MemberId, report: &Report, state: &ClusterState) -> Option<u64> {
    report.apply_ms.filter(|_| state.is_candidate(id) && matches!(report.role, Role::Replica | Role::Frozen))
}

fn backlog_warning(apply_ms: u64, state: &ClusterState) -> Option<String> {
    let is_off = state.settings.max_backlog_ms == 0 && state.engine() != Some(EngineKind::Postgres);
    (is_off && apply_ms > HIGH_BACKLOG_MS).then(|| {
        format!(
            "a failover would wait about {} s for its backlog, and flow control is off: \
             `regentctl config set max_backlog_ms={DEFAULT_BACKLOG_MS}` turns it on",
            apply_ms / 1000
        )
    })
}

/// What a person should mend though the member works.
fn warnings(id: MemberId, report: &Report, state: &ClusterState) -> Vec<String> {
    let mut words = report.warnings.clone();
    words.extend(apply_ms(id, report, state).and_then(|ms| backlog_warning(ms, state)));
    // The server outside is no member, and may be older than any.
    if let Some(engine) = state.engine().filter(|_| !id.is_outside()) {
        words.extend(Some(versions::judge(engine, &report.version).message).filter(|message| !message.is_empty()));
    }
    if report.clock_ahead_ms.unsigned_abs() > CLOCKS_DIFFER_MS {
        let seconds = report.clock_ahead_ms / 1000;
        let word = if seconds < 0 { "behind" } else { "ahead of" };
        words.push(format!(
            "the clock of {id} is {} s {word} the leader's: synchronise the clocks of both hosts",
            seconds.unsigned_abs()
        ));
    }
    let left = report.certificate.as_ref().map(|certificate| certificate.ends.saturating_sub(clock::wall_ms() / 1000) / 86_400);
    if let Some(days) = left.filter(|days| *days < ENDS_SOON) {
        words.push(format!("the certificate of {id}, or its CA, expires in {days} days: renew it with `regentctl certs rotate`"));
    }
    words
}

fn view_of(id: MemberId, report: &Report, state: &ClusterState, base: Option<&Position>) -> MemberView {
    let info = state.members.get(&id);
    let primary = state.primary.as_ref().is_some_and(|primary| primary.member == id);
    MemberView {
        id,
        name: info.map(|info| info.name.clone()).unwrap_or_default(),
        role: report.role,
        server: report.server,
        epoch: report.epoch,
        position: report.position.as_ref().map(ToString::to_string),
        position_amount: report.position.as_ref().map(Position::amount),
        held: None,
        held_ms: None,
        server_tls: None,
        client_rules: String::new(),
        life: report.life,
        lag: match (&report.position, base) {
            (Some(position), Some(base)) if !primary => position.missing_from(base),
            _ => None,
        },
        lag_ms: report.lag_ms.filter(|_| !primary),
        estimated_failover_ms: apply_ms(id, report, state).map(|ms| ms.saturating_add(PROMOTION_MS)),
        lease_ms: None,
        writable: report.role == Role::Primary && primary && report.epoch == state.epoch && report.vacated < state.epoch,
        says_writable: false,
        write_obstacle: report.write_obstacle,
        draining: report.draining,
        leaving: report.leaving,
        supports_stop: report.supports_stop,
        in_sync_set: state.sync.members.contains(&id),
        leader: false,
        age_ms: None,
        why_not: why_not(report),
        warnings: warnings(id, report, state),
        version: report.version.clone(),
        builds: report.builds.clone(),
        reclone_progress: None,
        rejoin: report.rejoin.clone(),
        election_max_ms: report.election_max_ms,
        standing: String::new(),
        database_address: info.map(|info| info.database_address.clone()).unwrap_or_default(),
        peer_address: info.map(|info| info.peer_address.clone()).unwrap_or_default(),
        api_address: info.map(|info| info.api_address.clone()).unwrap_or_default(),
        probes: BTreeMap::new(),
        volume: None,
        verify: report.verify.clone(),
        certificate: report.certificate.clone(),
        capture: report.capture.clone(),
        memory: report.memory,
        hands_over: report.hands_over,
        line: None,
        upgrades: report.upgrades,
        brakes: report.brakes,
        knows_stall_tolerance: report.knows_stall_tolerance,
        commit_delay_us: None,
    }
}

fn why_not(report: &Report) -> String {
    let differs = report.verify.as_ref().map(|verify| verify.trouble()).unwrap_or_default();
    match report.trouble.as_str() {
        "" if differs.is_empty() && report.draining => "draining: clients of the former primary are disconnected".to_owned(),
        "" => differs,
        // It says so itself: the member is to be copied.
        trouble if differs.is_empty() || Reason::DataMismatch.is_in(trouble) => trouble.to_owned(),
        trouble => format!("{trouble}; {differs}"),
    }
}

/// A record in one line, for logs.
pub(crate) fn words(record: &Record) -> String {
    format!("ballot {} newest {} vacated {} frozen {:?}", record.ballot, record.newest, record.vacated, record.frozen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_high_backlog_is_a_warning_only_without_flow_control() {
        let mut state = ClusterState::default();
        assert_eq!(backlog_warning(500, &state), None);
        assert!(backlog_warning(7300, &state).is_some_and(|warning| warning.contains("about 7 s")));
        state.settings.max_backlog_ms = DEFAULT_BACKLOG_MS;
        assert_eq!(backlog_warning(7300, &state), None);
    }

    #[test]
    fn a_clock_that_is_minutes_apart_is_told_and_one_that_is_near_is_not() {
        let said =
            |clock_ahead_ms| warnings(MemberId(2), &Report { clock_ahead_ms, ..Report::default() }, &ClusterState::default());
        assert_eq!(said(100), [""; 0]);
        assert!(said(-300_000).iter().any(|words| words.contains("m2 is 300 s behind")));
    }
}
