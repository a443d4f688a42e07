//! Builds the member and cluster status for the API, `regentctl` and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use regent_core::compat::UNREACHABLE;
use regent_core::coordinator::SiteCheck;
use regent_core::lineage::may_hold_own_writes;
use regent_core::member::Record;
use regent_core::message::{Report, Role, ServerStatus};
use regent_core::power_fencing::{FencingState, FencingStatus};
use regent_core::serving::WriteBlocker;
use regent_core::settings::DEFAULT_BACKLOG_MS;
use regent_core::state::Phase;
use regent_core::view::{ClusterView, MemberView, SyncView};
use regent_core::{Clocks, ClusterState, EngineKind, MemberId, Position, Reason, Reasons, health, pace, serving, versions};
use regent_node::clock;

use super::{Event, Runtime};
use crate::server::ops::site::UNREPLICATED_WRITES;

const WRITE_PROBE: &str = "write";
const CACHED_STATUS_MAX_AGE: Duration = Duration::from_millis(100);
/// How often a follower fetches the leader's view while a client is watching.
pub(crate) const FETCH_INTERVAL: Duration = Duration::from_millis(200);
/// A larger clock skew causes a warning. A smaller one may be network latency.
const MAX_SKEW_MS: u64 = 5000;
const CERT_WARNING_DAYS: u64 = 30;
/// A client counts as watching for this long after its last request.
const WATCH_WINDOW_MS: u64 = 5000;
/// The approximate duration of a failover without backlog.
const BASE_FAILOVER_MS: u64 = 100;
/// A replica that needs longer to apply its backlog gets a warning, ms.
const HIGH_BACKLOG_MS: u64 = 2000;

impl Runtime {
    /// Adds the problems, warnings and other state of the background tasks to `report`. Both the report to the Raft leader and
    /// this member's API status are completed here, so that they agree.
    pub(crate) fn complete_report(&self, report: &mut Report) {
        report.trouble = self.shared.conditions.append_to(std::mem::take(&mut report.trouble));
        // Ignore a probe that only hit the connection limit, because existing sessions can still write.
        let failed =
            self.probes.get(WRITE_PROBE).is_some_and(|probe| !probe.ok && !probe.problems().has(Reason::TooManyConnections));
        if failed && self.member.is_serving() {
            report.write_obstacle.get_or_insert(WriteBlocker::WriteProbe);
        }
        report.builds = Some(Box::new(self.shared.builds.borrow().clone()));
        if let Some(problem) = self.shared.unreachable_reason.borrow().as_ref() {
            report.trouble = if report.trouble.is_empty() { problem.clone() } else { format!("{problem}; {}", report.trouble) };
        }
        if let Some(problem) = self.shared.mount_error.borrow().as_ref() {
            report.trouble.clone_from(problem);
        }
        let crashed_in = self.shared.verify.crashed_in(self.shared.incidents.last_crash());
        self.shared.incidents.add_to(report, clock::now(), crashed_in.as_deref());
        report.verify = self.shared.verify.view(report.role);
        report.certificate = self.shared.certificate();
        report.capture = self.shared.cdc.view();
        report.service_pending =
            self.member.is_serving() && self.kube.as_ref().is_some_and(|kube| !kube.has_published(report.epoch));
        report.warnings.extend(self.shared.conditions.warnings());
        report.warnings.extend(self.shared.password_rotation.warning());
        report.warnings.extend(self.shared.db_tls.warnings());
        report.warnings.extend(self.shared.downgrade_warning.borrow().clone());
        report.warnings.extend(self.shared.purge_warning.borrow().clone());
        report.warnings.extend(self.shared.exchange_warning.borrow().clone());
        report.warnings.extend(self.shared.schema_hazards.borrow().iter().filter(|_| self.member.is_serving()).cloned());
        let unapplied = crate::server::unapplied::warnings(&self.shared, report, self.member.record());
        report.warnings.extend(unapplied);
        report.warnings.extend(self.shared.cdc.warnings());
        report.warnings.extend(regent_node::pod::ownership::warning(&self.shared.agent_dir));
        report.warnings.extend(self.shared.client_rules.warning(self.member.state(), self.member.is_serving()));
        report.warnings.extend(self.shared.external.as_ref().and_then(regent_node::external::ExternalPrimary::warnings));
        let never_followed = self.never_followed_warning(report);
        report.warnings.extend(never_followed);
        report.warnings.extend(self.shared.migration.warning());
        report.warnings.extend(self.shared.operations.warnings());
        report.warnings.extend(self.shared.fencing.borrow().status.warnings());
    }

    /// The other site repeats this warning, and `cutover --lost` avoids the member. It is left out while the member is only about to
    /// follow, as in each planned cutover.
    fn never_followed_warning(&self, report: &Report) -> Option<String> {
        let (state, external) = (self.member.state(), self.shared.external.as_ref().filter(|external| external.is_site())?);
        let is_stuck = matches!(*self.other_site.borrow(), SiteCheck::Absent) || report.trouble.contains(UNREPLICATED_WRITES);
        let lineage = external.lineage().filter(|lineage| !lineage.given_up);
        (is_stuck && state.is_standby() && report.position.is_some() && may_hold_own_writes(state, lineage.as_ref())).then(|| {
            Reason::NeverFollowedSite
                .tag("it lacks all writes since the other site took over, and may hold writes that only it has")
        })
    }

    pub(crate) fn member_view(&self, now: Clocks) -> MemberView {
        let state = self.member.state();
        let mut report = self.member.report(now);
        self.complete_report(&mut report);
        let mut view = view_from_report(self.shared.me, &report, state, self.primary_position(now));
        view.name.clone_from(&self.config.member.name);
        view.lease_ms = self.member.lease_left_ms(now);
        // Writable means that the member holds the lease, and that the server did not last report itself read-only.
        let writable = self.member.may_write(now) && self.member.facts().is_none_or(|facts| facts.writable);
        // Stay writable during a demotion, which may still be refused: a load balancer closes all sessions when `/primary` fails.
        view.writable = writable || self.member.is_demoting();
        view.commit_delay_us = self.member.commit_delay().and_then(|delay| u64::try_from(delay.as_micros()).ok());
        view.says_writable = self.member.reports_writable();
        view.held = report.position;
        view.held_ms = self.position_polled_ms.filter(|_| view.held.is_some());
        view.leaving = self.member.expects_shutdown();
        view.server_tls = self.shared.db_tls.view();
        view.client_rules = self.shared.client_rules.own_fingerprint();
        view.line = self.shared.external.as_ref().and_then(regent_node::external::ExternalPrimary::lineage).map(Box::new);
        view.leader = self.coordinator.is_some();
        view.age_ms = self.member.reply_age_ms(now);
        view.reclone_progress = self.reclone_progress.filter(|_| report.server == ServerStatus::Recloning);
        view.rejoin = self.shared.rejoin_method();
        view.election_max_ms = self.shared.consensus().timings().election_max_ms;
        view.probes.extend(self.probes.clone());
        // Omit the volume if its size is unknown, as with an older supervisor.
        view.volume = self.shared.volume.borrow().filter(|volume| volume.size_bytes > 0);
        view
    }

    /// The primary's position. Prefers the coordinator's value, because a remote primary's reports reach the coordinator first.
    fn primary_position(&self, now: Clocks) -> Option<&Position> {
        let primary = self.member.state().primary.as_ref()?.member;
        let coordinator = self.coordinator.as_ref().filter(|_| primary != self.shared.me);
        // A new leader has no reports yet, so fall back to the position that the member state machine knows.
        let reported = coordinator.and_then(|(_, coordinator)| coordinator.primary_position());
        reported.or_else(|| self.member.primary_position(now))
    }

    /// The member views according to the leader's reports, and the leader's status message.
    fn reported_views(&self, now: Clocks, leader: Option<MemberId>, isolated: bool) -> (BTreeMap<MemberId, MemberView>, String) {
        let state = self.member.state();
        let primary_pos = self.primary_position(now);
        let mut members: BTreeMap<MemberId, MemberView> = BTreeMap::new();
        for (id, info) in &state.members {
            let mut view = view_from_report(*id, &Report::default(), state, None);
            view.server = if info.witness { ServerStatus::Witness } else { ServerStatus::Unknown };
            members.insert(*id, view);
        }
        let mut status = match leader {
            None if state.created.is_none() && self.config.is_bootstrap_member() => {
                let names: Vec<&str> = self.config.members.iter().map(|member| member.name.as_str()).collect();
                format!("no Raft leader: a bootstrap waits for all of `members` ({})", names.join(", "))
            }
            None => "no Raft leader: no majority of the agents is connected".to_owned(),
            Some(leader) => format!("no status from the Raft leader {leader} yet"),
        };
        if let Some((_, coordinator)) = &self.coordinator {
            coordinator.status().clone_into(&mut status);
            for (id, age, report) in coordinator.reports(now) {
                let mut view = view_from_report(id, report, state, primary_pos);
                if let Some(source) = self.shared.external.as_ref().filter(|_| id.is_source()) {
                    view.name = source.address();
                }
                view.role = effective_role(id, report, state);
                view.writable = is_writable(id, view.role, report, state);
                let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                view.age_ms = Some(age_ms);
                let granted = coordinator.lease_left(now).filter(|_| state.is_primary_in(id, state.epoch));
                view.lease_ms = granted.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
                if age > state.settings.suspicion_timeout() * 2 {
                    let reason = Reason::MemberUnreachable.tag(format!("{UNREACHABLE} for {age_ms} ms"));
                    view.why_not = if view.why_not.is_empty() { reason } else { format!("{reason}; {}", view.why_not) };
                    view.writable = false;
                    view.estimated_failover_ms = None;
                    view.probes.extend(health::replicated_probe(coordinator.last_write_age(now).filter(|_| granted.is_some())));
                }
                members.insert(id, view);
            }
            let unreported = |view: &&mut MemberView| view.age_ms.is_none() && coordinator.last_role(now, view.id).is_some();
            for view in members.values_mut().filter(unreported) {
                view.why_not =
                    Reason::MemberUnreachable.tag(format!("{UNREACHABLE} since {} became Raft leader", self.shared.me));
            }
        } else if let Some(view) = self.leader_view.as_ref().filter(|_| !isolated) {
            status.clone_from(&view.status);
            members.extend(view.members.iter().map(|member| (member.id, member.clone())));
        }
        (members, status)
    }

    pub(crate) fn cluster_view(&self, now: Clocks) -> ClusterView {
        ClusterView { history: self.member.state().history.iter().cloned().collect(), ..self.brief_view(now) }
    }

    /// The cluster view without the history, which is its largest part.
    pub(crate) fn brief_view(&self, now: Clocks) -> ClusterView {
        let state = self.member.state();
        // Show no leader without a quorum, because Raft keeps reporting the last known leader.
        let isolated = self.routing.has_lost_quorum(now, state.settings.quorum_timeout());
        let leader = self.leadership.borrow().leader.filter(|_| !isolated);
        let (mut members, mut status) = self.reported_views(now, leader, isolated);
        members.insert(self.shared.me, MemberView { server_tls: None, ..self.member_view(now) });
        let raft = self.shared.consensus().metrics();
        for (id, view) in &mut members {
            view.leader = leader == Some(*id);
            view.standing = match id {
                id if id.is_source()
                    && self.shared.external.as_ref().is_some_and(regent_node::external::ExternalPrimary::is_site) =>
                {
                    "site"
                }
                id if id.is_source() => "outside",
                id if state.retiring.contains(id) => "leaving",
                id if raft.voters.contains(id) => "",
                id if raft.learners.contains(id) => "learner",
                _ => "joining",
            }
            .to_owned();
        }
        let membership = self.shared.membership_status.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
        if self.coordinator.is_some() && !membership.is_empty() {
            status = format!("{status}; {membership}");
        }
        if let FencingStatus { state: FencingState::Fencing | FencingState::Blocked, message, .. } =
            &self.shared.fencing.borrow().status
        {
            status.clone_from(message);
        }
        let created = state.created.as_ref();
        let mut view = ClusterView {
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
        };
        serving::correct_status(&mut view);
        view
    }

    /// Refreshes the cached status from which API requests are answered.
    pub(crate) fn refresh_cached_status(&mut self, now: Clocks) {
        if !self.member.is_serving() {
            // Drop the write probe's result, which would be stale when this member next becomes primary.
            self.probes.remove(WRITE_PROBE);
        }
        let changed = self.member.role() != self.shared.status().0.role;
        if !changed && self.status_published_at.is_some_and(|at| now.at_most_since(at) < CACHED_STATUS_MAX_AGE) {
            return;
        }
        self.status_published_at = Some(now);
        // Omit the server's certificates, which only other agents need.
        let member = MemberView { server_tls: None, ..self.member_view(now) };
        self.shared.watch_incidents(&member);
        let cluster = self.brief_view(now);
        self.routing.observe_health(now, &cluster);
        let raft = self.shared.consensus().metrics();
        self.metrics.observe_raft(&raft, cluster.leader);
        let mut slot = self.shared.cached_status.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        *slot = Arc::new((member, cluster));
    }

    /// Whether a client has recently requested the cluster status.
    pub(crate) fn is_status_watched(&self) -> bool {
        is_recent(&self.shared.status_requested_ms)
    }

    /// On a follower, fetches the Raft leader's cluster status, because only the leader has the other members' reports. It is
    /// fetched every [`FETCH_INTERVAL`] while a client is watching, and at the idle tick rate if there are only health checks,
    /// metrics scrapes and clients of the read-only port, who must avoid stale replicas.
    pub(crate) fn fetch_leader_view(&mut self) {
        if self.router.has_readers(&mut self.routing.readers_seen) {
            self.shared.scraped_ms.store(clock::wall_ms(), Ordering::Relaxed);
        }
        if self.coordinator.is_some() || !(self.is_status_watched() || is_recent(&self.shared.scraped_ms)) {
            self.leader_view = None;
            return;
        }
        let now = clock::now();
        let period = if self.is_status_watched() { FETCH_INTERVAL } else { pace::IDLE_TICK };
        if self.leader_view_fetched_at.is_some_and(|at| now.at_most_since(at) < period * 3 / 4) {
            return;
        }
        self.leader_view_fetched_at = Some(now);
        let Some(leader) = self.leadership.borrow().leader.filter(|leader| *leader != self.shared.me) else { return };
        let shared = Arc::clone(&self.shared);
        crate::task::spawn(async move {
            if let Some(view) = shared.leader_view(leader, FETCH_INTERVAL * 3, Some).await {
                shared.send(Event::LeaderView(Box::new(view))).await;
            }
        });
    }
}

/// Whether `at`, Unix time in ms, is within the last `WATCH_WINDOW_MS`.
pub(crate) fn is_recent(at: &AtomicU64) -> bool {
    clock::wall_ms().saturating_sub(at.load(Ordering::Relaxed)) < WATCH_WINDOW_MS
}

/// The reported role, corrected by the replicated state. Right after a change of primary, reports are stale.
fn effective_role(id: MemberId, report: &Report, state: &ClusterState) -> Role {
    let is_serving = state.is_primary_in(id, state.epoch) && state.phase_of(state.epoch) == Some(&Phase::Serving);
    match report.role {
        Role::Primary if report.epoch < state.epoch => Role::Detached,
        Role::Promoting | Role::Frozen | Role::Replica if is_serving && report.vacated < state.epoch => Role::Primary,
        role => role,
    }
}

/// Whether a member with this `report` takes writes. The member's own agent knows better, from its lease.
fn is_writable(id: MemberId, role: Role, report: &Report, state: &ClusterState) -> bool {
    let is_blocked = matches!(report.write_obstacle, Some(WriteBlocker::NoLease | WriteBlocker::ReadOnly));
    role == Role::Primary && state.is_primary_in(id, state.epoch) && report.vacated < state.epoch && !is_blocked
}

/// How long a failover to this member would wait for it to apply its backlog. `None` if it is not a candidate for promotion.
fn candidate_apply_ms(id: MemberId, report: &Report, problems: Reasons, state: &ClusterState) -> Option<u64> {
    let can_apply = !problems.has_any(&[Reason::ApplierStopped, Reason::RecloneNeeded]);
    report.apply_ms.filter(|_| can_apply && state.is_candidate(id) && matches!(report.role, Role::Replica | Role::Frozen))
}

fn backlog_warning(apply_ms: u64, state: &ClusterState) -> Option<String> {
    let lacks_flow_control = state.settings.max_backlog_ms == 0 && state.engine() != Some(EngineKind::Postgres);
    (lacks_flow_control && apply_ms > HIGH_BACKLOG_MS).then(|| {
        format!(
            "a failover would wait about {} s for its backlog, and flow control is off: \
             `regentctl config set max_backlog_ms={DEFAULT_BACKLOG_MS}` turns it on",
            apply_ms / 1000
        )
    })
}

/// Problems that an operator should fix although the member works.
fn warnings(id: MemberId, report: &Report, problems: Reasons, state: &ClusterState) -> Vec<String> {
    let mut messages = report.warnings.clone();
    messages.extend(candidate_apply_ms(id, report, problems, state).and_then(|ms| backlog_warning(ms, state)));
    // Skip the version check for a migration's source server, which is no member and may run an unsupported older version.
    if let Some(engine) = state.engine().filter(|_| !id.is_source()) {
        messages.extend(Some(versions::check_version(engine, &report.version).message).filter(|message| !message.is_empty()));
    }
    if report.clock_ahead_ms.unsigned_abs() > MAX_SKEW_MS {
        let seconds = report.clock_ahead_ms / 1000;
        let direction = if seconds < 0 { "behind" } else { "ahead of" };
        messages.push(format!(
            "the clock of {id} is {} s {direction} the leader's: synchronise the clocks of both hosts",
            seconds.unsigned_abs()
        ));
    }
    let days_left =
        report.certificate.as_ref().map(|certificate| certificate.ends.saturating_sub(clock::wall_ms() / 1000) / 86_400);
    if let Some(days) = days_left.filter(|days| *days < CERT_WARNING_DAYS) {
        let message =
            format!("the certificate of {id}, or its CA, expires in {days} days: renew it with `regentctl certs rotate`");
        messages.push(Reason::CertificateExpiring.tag(message));
    }
    messages
}

fn view_from_report(id: MemberId, report: &Report, state: &ClusterState, primary_pos: Option<&Position>) -> MemberView {
    let info = state.members.get(&id);
    let primary = state.primary.as_ref().is_some_and(|primary| primary.member == id);
    let lag = report.position.as_ref().zip(primary_pos).filter(|_| !primary).and_then(|(own, primary)| own.missing_from(primary));
    // Such a server has applied all that it has received, so it reports no lag.
    let is_left_behind = report.role == Role::Detached && lag != Some(0);
    let problems = report.problems();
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
        lag,
        lag_ms: report.lag_ms.filter(|_| !primary && !is_left_behind).map(|ms| ms.max(unheard_ms(report, problems, lag))),
        estimated_failover_ms: candidate_apply_ms(id, report, problems, state).map(|ms| ms.saturating_add(BASE_FAILOVER_MS)),
        lease_ms: None,
        writable: is_writable(id, report.role, report, state),
        says_writable: false,
        write_obstacle: report.write_obstacle,
        draining: report.draining,
        leaving: report.leaving,
        supports_stop: report.supports_stop,
        in_sync_set: state.sync.members.contains(&id),
        leader: false,
        age_ms: None,
        why_not: unhealthy_reason(report, problems),
        warnings: warnings(id, report, problems, state),
        version: report.version.clone(),
        builds: report.builds.clone(),
        reclone_progress: None,
        rejoin: report.rejoin.clone(),
        election_max_ms: report.election_max_ms,
        standing: String::new(),
        database_address: info.map(|info| info.database_address.clone()).unwrap_or_default(),
        peer_address: info.map(|info| info.peer_address.clone()).unwrap_or_default(),
        api_address: info.map(|info| info.api_address.clone()).unwrap_or_default(),
        probes: (report.role == Role::Replica).then(|| health::receiver_probe(report.receiver)).into_iter().collect(),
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

/// A replica whose connection hangs has applied all that it has, but misses the writes since its primary's last message.
fn unheard_ms(report: &Report, problems: Reasons, lag: Option<u64>) -> u64 {
    let hanging = report.receiver.filter(|receiver| receiver.connected && problems.has(Reason::ReplicaDisconnected));
    hanging.filter(|_| lag > Some(0)).map_or(0, |receiver| receiver.silent_ms)
}

fn unhealthy_reason(report: &Report, problems: Reasons) -> String {
    let mismatch = report.verify.as_ref().map(|verify| verify.warning()).unwrap_or_default();
    match report.trouble.as_str() {
        "" if mismatch.is_empty() && report.draining => "draining: clients of the former primary are disconnected".to_owned(),
        "" => mismatch,
        // The report already mentions the mismatch if the member is to be recloned.
        problem if mismatch.is_empty() || problems.has(Reason::DataMismatch) => problem.to_owned(),
        problem => format!("{problem}; {mismatch}"),
    }
}

/// The member's durable failover state in one line, for logs.
pub(crate) fn summarize_record(record: &Record) -> String {
    format!("ballot {} newest {} vacated {} frozen {:?}", record.ballot, record.newest, record.vacated, record.frozen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_replication_backlog_causes_a_warning_only_if_flow_control_is_off() {
        let mut state = ClusterState::default();
        assert_eq!(backlog_warning(500, &state), None);
        assert!(backlog_warning(7300, &state).is_some_and(|warning| warning.contains("about 7 s")));
        state.settings.max_backlog_ms = DEFAULT_BACKLOG_MS;
        assert_eq!(backlog_warning(7300, &state), None);
    }

    #[test]
    fn only_a_large_clock_skew_causes_a_warning() {
        let warnings_at = |clock_ahead_ms| {
            warnings(MemberId(2), &Report { clock_ahead_ms, ..Report::default() }, Reasons::default(), &ClusterState::default())
        };
        assert_eq!(warnings_at(100), [""; 0]);
        assert!(warnings_at(-300_000).iter().any(|text| text.contains("m2 is 300 s behind")));
    }

    #[test]
    fn only_a_member_without_a_problem_counts_as_merely_draining() {
        let only_drains = |trouble: &str| {
            let report = Report { role: Role::Detached, draining: true, trouble: trouble.to_owned(), ..Report::default() };
            view_from_report(MemberId(2), &report, &ClusterState::default(), None).only_drains()
        };
        assert_eq!(["", "follow: it may hold acknowledged writes"].map(only_drains), [true, false]);
    }
}
