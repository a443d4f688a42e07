//! Carries out the agents' requests for planned maintenance. Each function returns the report for the agent.

use std::future::pending;
use std::time::Duration;

use regent_core::{EngineKind, MemberId};
use regent_proxyapi::maintenance::{IDLE_SESSIONS_TIMEOUT, PARK_TIMEOUT, Step, TALLY_TIMEOUT};
use regent_proxyapi::{DRAIN_BUDGET, LISTED_MAX, Report};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use crate::casualties::Casualties;
use crate::mysql::{prefetch_for_drain, prefetch_programs};
use crate::route::Drain;
use crate::shared::{Purpose, Shared, Survey, lock};

/// Up to this many sessions hardly lengthen the pause, so they keep their connections in case the switchover is refused.
const UNPARKED_MAX: usize = 32;
/// An agent before 0.8 waits only a little longer than a drain for a survey.
const BRIEF_SURVEY_TIMEOUT: Duration = DRAIN_BUDGET.saturating_add(Duration::from_millis(200));

fn done(id: u64) -> Report {
    Report { id, ..Report::default() }
}

pub(crate) async fn drain(shared: &Shared, member: MemberId, drain: Drain) -> Option<Report> {
    timeout(drain.budget, shared.wait_until_drained(member)).await.ok().map(|()| done(drain.id))
}

pub(crate) async fn step(shared: &Shared, member: MemberId, id: u64, step: Step) -> Option<Report> {
    let work = async {
        match step {
            Step::Park { .. } => park(shared, member, id).await,
            Step::Hold { stalled_id } => return hold(shared, member, id, stalled_id).await,
            Step::Release { .. } => shared.stalled.until(|count| count == 0).await,
            Step::Evacuate { .. } => shared.wait_until_drained(member).await,
            _ => {}
        }
        done(id)
    };
    let ended = shared.wait_for_route(|route| {
        let is_running = route.step == Some((id, step)) || route.evacuations.get(&member).is_some_and(|drain| drain.id == id);
        (!is_running).then_some(())
    });
    tokio::select! {
        biased;
        report = work => Some(report),
        () = ended => None,
    }
}

async fn park(shared: &Shared, member: MemberId, id: u64) {
    *lock(&shared.closed) = Casualties::default();
    if shared.load.borrow().get(&member).is_some_and(|count| *count > UNPARKED_MAX) {
        ask_sessions(shared, id, Purpose::Park, PARK_TIMEOUT).await;
    }
    if has_stored_programs(shared) {
        prefetch_for_drain(shared).await;
    }
}

/// Whether sessions will ask an agent for the stored programs.
fn has_stored_programs(shared: &Shared) -> bool {
    shared.route().engine != Some(EngineKind::Postgres) && shared.metrics.sessions.get() > 0
}

async fn hold(shared: &Shared, member: MemberId, id: u64, stalled_id: Option<u64>) -> Report {
    let stalled = async {
        let Some(stalled_id) = stalled_id else { return pending().await };
        shared.stalled.until(|count| count > 0).await;
        done(stalled_id)
    };
    tokio::select! {
        biased;
        () = shared.wait_until_drained(member) => lock(&shared.unmovable).report(id),
        report = stalled => report,
    }
}

/// `budget` is the drain time to assume, which older agents do not send.
pub(crate) async fn survey(shared: &Shared, id: u64, budget: Option<Duration>) -> Report {
    let limit = budget.map_or(BRIEF_SURVEY_TIMEOUT, |budget| budget + IDLE_SESSIONS_TIMEOUT);
    ask_sessions(shared, id, Purpose::Check { budget: budget.unwrap_or(DRAIN_BUDGET) }, limit).await
}

async fn ask_sessions(shared: &Shared, id: u64, purpose: Purpose, limit: Duration) -> Report {
    let (mut unmovable, deadline) = (Casualties::default(), Instant::now() + limit);
    if has_stored_programs(shared) {
        prefetch_programs(shared, id).await;
    }
    let (findings, mut receiver) = mpsc::channel(LISTED_MAX);
    // The channel closes when every session has dropped its copy.
    drop(shared.surveys.send(Survey { id, purpose, findings }));
    while let Ok(Some(session)) = timeout_at(deadline, receiver.recv()).await {
        unmovable.add(session);
    }
    let mut report = unmovable.report(id);
    // Sessions that did not answer would be too slow for a drain too.
    report.unmovable += receiver.sender_strong_count() as u64;
    report
}

pub(crate) async fn tally(shared: &Shared, id: u64) -> Report {
    let _counts_anyway = timeout(TALLY_TIMEOUT, shared.moving.until(|count| count == 0)).await;
    lock(&shared.closed).report(id)
}
