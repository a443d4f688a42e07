//! Leads the proxies through planned maintenance ([`regent_proxyapi::maintenance`]).

use std::time::Duration;

use regent_api::ProxySessions;
use regent_core::MemberId;
use regent_node::random;
use regent_proxyapi::Drain;
use regent_proxyapi::maintenance::{IDLE_SESSIONS_TIMEOUT, PARK_TIMEOUT, Step, TALLY_TIMEOUT};
use tokio::time::Instant;

use super::{OnDrop, Proxies, Proxy};

/// Time allowed for a request to reach a proxy and for its report to come back.
const ROUND_TRIP: Duration = Duration::from_millis(500);
/// How long stalled transactions get with single statements, before other transactions may begin too.
const STATEMENTS_ONLY: Duration = Duration::from_millis(300);
/// How long an early drain holds the sessions for a demotion that has not begun.
const DEMOTION_WAIT: Duration = Duration::from_secs(4);

/// A drain that precedes the request for a switchover.
#[derive(Clone, Copy)]
pub(super) enum EarlyDrain {
    Running,
    Complete { expires: Instant },
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Proxies {
    /// Asks which sessions a switchover with this drain time would close.
    pub(crate) async fn survey_sessions(&self, budget: Duration) -> Vec<ProxySessions> {
        let (_turn, id) = (self.survey_turn.lock().await, random::number());
        self.publish(|view| (view.survey, view.survey_budget_ms) = (Some(id), Some(millis(budget))));
        let _end = OnDrop(|| self.publish(|view| view.survey = None));
        self.with_silent(self.collect_reports(|_| Some(id), budget + IDLE_SESSIONS_TIMEOUT + ROUND_TRIP).await)
    }

    /// Asks which sessions were closed since the last switchover began.
    pub(crate) async fn tally(&self) -> Vec<ProxySessions> {
        // Concurrent requests share one tally.
        let mut id = random::number();
        self.publish(|view| id = *view.tally.get_or_insert(id));
        let _end = OnDrop(|| self.publish(|view| view.tally = view.tally.filter(|running| *running != id)));
        self.with_silent(self.collect_reports(|proxy| proxy.knows_steps.then_some(id), TALLY_TIMEOUT + ROUND_TRIP).await)
    }

    /// Idle sessions stay parked until the result is dropped.
    pub(crate) async fn park(&self, successor: Option<MemberId>) -> impl Drop {
        self.run_step(Step::Park { successor }, PARK_TIMEOUT + ROUND_TRIP).await
    }

    /// Read-only sessions avoid this replica until the result is dropped.
    pub(crate) async fn evacuate(&self, budget: Duration, limit: Duration) -> impl Drop {
        self.run_step(Step::Evacuate { budget_ms: millis(budget.min(limit)) }, limit).await
    }

    async fn run_step(&self, step: Step, limit: Duration) -> impl Drop {
        let id = random::number();
        let end = OnDrop(move || self.publish(|view| view.step = view.step.filter(|(running, _)| *running != id)));
        if !self.is_draining() {
            self.publish(|view| view.step = Some((id, step)));
            self.collect_reports(|proxy| proxy.knows_steps.then_some(id), limit).await;
        }
        end
    }

    /// Whether the sessions must stay held although no demotion runs.
    pub(crate) fn awaits_demotion(&self) -> bool {
        self.early_drain
            .borrow()
            .is_some_and(|early| !matches!(early, EarlyDrain::Complete { expires } if expires < Instant::now()))
    }

    /// Hands an early drain over to the demotion. Returns whether it holds all sessions.
    pub(crate) fn take_early_drain(&self) -> bool {
        matches!(self.early_drain.send_replace(None), Some(EarlyDrain::Complete { .. })) && self.is_draining()
    }

    /// Drains the proxies, and releases them again if `judge` returns a reason.
    pub(crate) async fn drain_early(
        &self,
        budget: Duration,
        judge: impl Fn(&[ProxySessions]) -> Option<String>,
    ) -> Option<String> {
        if self.is_draining() {
            return Some("another switchover is draining the proxies".to_owned());
        }
        self.early_drain.send_replace(Some(EarlyDrain::Running));
        let finish = |next| {
            self.early_drain.send_modify(|early| *early = if let Some(EarlyDrain::Running) = early { next } else { *early })
        };
        let _unless_complete = OnDrop(|| finish(None));
        let refusal = judge(&self.with_silent(self.drain(budget).await));
        finish(refusal.is_none().then(|| EarlyDrain::Complete { expires: Instant::now() + DEMOTION_WAIT }));
        refusal
    }

    /// Asks proxies to hold their sessions, and waits until they do. The event loop ends the drain.
    pub(crate) async fn drain(&self, budget: Duration) -> Vec<ProxySessions> {
        let (drain, started, mut transactions) =
            (Drain { id: random::number(), budget_ms: millis(budget) }, Instant::now(), false);
        let left = |of: Duration| of.saturating_sub(started.elapsed());
        let mut is_first = true;
        let proxies = loop {
            // Whatever a release lets begin has the second half of the drain to finish.
            let stalled_id = (!left(budget / 2).is_zero()).then(random::number);
            let Some(id) = self.begin_step(drain, Step::Hold { stalled_id }, std::mem::take(&mut is_first)) else {
                return Vec::new();
            };
            let expected = |proxy: &Proxy| Some(if proxy.knows_steps { id } else { drain.id });
            tokio::select! {
                biased;
                proxies = self.collect_reports(expected, left(budget)) => break proxies,
                () = self.until_reported(stalled_id) => {}
            }
            transactions = transactions || !self.release(drain, false, left(budget / 2).min(STATEMENTS_ONLY)).await;
            if transactions {
                self.release(drain, true, left(budget / 2)).await;
            }
        };
        let unanswered: Vec<_> = proxies.iter().filter(|proxy| !proxy.answered).map(|proxy| &proxy.name).collect();
        if !unanswered.is_empty() {
            tracing::warn!(proxies = ?unanswered, "Proxies did not report the drain in time; the switchover may close their sessions");
        }
        if !proxies.is_empty() {
            tracing::info!(proxies = proxies.len(), took = ?started.elapsed(), "Drained the proxies");
        }
        proxies
    }

    /// Returns whether the stalled transactions ended within `limit`.
    async fn release(&self, drain: Drain, transactions: bool, limit: Duration) -> bool {
        let id = if limit.is_zero() { None } else { self.begin_step(drain, Step::Release { transactions }, false) };
        self.collect_reports(|proxy| id.filter(|_| proxy.knows_steps), limit).await.iter().all(|proxy| proxy.answered)
    }

    /// Returns the step's ID. `None` if a failover or another drain has ended this one.
    fn begin_step(&self, drain: Drain, step: Step, is_first: bool) -> Option<u64> {
        let mut id = None;
        self.publish(|view| {
            let is_primary = view.primary.as_ref().is_some_and(|primary| primary.member == view.member);
            if is_primary && (is_first || view.drain == Some(drain)) {
                (view.drain, view.step) = (Some(drain), Some((*id.insert(random::number()), step)));
            }
        });
        id
    }

    async fn until_reported(&self, id: Option<u64>) {
        let has_report = |proxy: &Proxy| id.is_some_and(|id| proxy.reports.contains_key(&id));
        drop(self.registry.subscribe().wait_for(|registry| registry.values().any(has_report)).await);
    }
}
