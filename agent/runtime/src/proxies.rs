//! Tracks the proxies that long-poll ("watch") this agent's view of the cluster. The view can ask them to drain (hold their
//! sessions) or for a survey (list the sessions that cannot move to a new primary). They answer with a report.

pub(crate) mod backend;
pub(crate) mod lossless;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use regent_access::Network;
use regent_access::address_rules::Forwarder;
use regent_api::{ActError, ProxySessions};
use regent_core::{EngineKind, Epoch, MemberId};
use regent_node::random;
use regent_proxyapi::{Drain, LISTED_MAX, Report, SURVEY_TIMEOUT, Version, View, WATCH_TIMEOUT, Watch};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

const PROXIES_MAX: usize = 1000;
const NAME_MAX: usize = 253;
/// A proxy stays registered for this long between two watches.
const REGISTRATION_GRACE: Duration = Duration::from_secs(1);
/// Time allowed for a survey request to reach a proxy and for its report to come back.
const ROUND_TRIP: Duration = Duration::from_millis(500);

pub(crate) struct Proxies {
    view: watch::Sender<View>,
    registry: watch::Sender<BTreeMap<u64, Proxy>>,
}

#[derive(Default)]
struct Proxy {
    name: String,
    address: Option<IpAddr>,
    clients: Vec<Network>,
    open_watches: usize,
    /// Set while no watch is open.
    expires: Option<Instant>,
    /// Its answers to the latest drain and survey, by their IDs.
    reports: BTreeMap<u64, Report>,
}

/// Runs a closure when dropped, so that cleanup happens even if the request is cancelled.
struct OnDrop<F: FnMut()>(F);

impl Proxies {
    pub(crate) fn new(member: MemberId, engine: EngineKind) -> Self {
        let view = View {
            version: Version { run: random::number(), sequence: 0 },
            member,
            engine,
            agents: Vec::new(),
            generation: 0,
            epoch: Epoch(0),
            primary: None,
            cut_off: false,
            lossless_since: None,
            drain: None,
            survey: None,
        };
        Self { view: watch::Sender::new(view), registry: watch::Sender::default() }
    }

    /// Edits the view. If that changes it, all watches return.
    pub(crate) fn publish(&self, edit: impl FnOnce(&mut View)) {
        self.view.send_if_modified(|view| {
            let before = view.clone();
            edit(view);
            let changed = *view != before;
            view.version.sequence += u64::from(changed);
            changed
        });
    }

    pub(crate) fn forwarders(&self) -> Vec<Forwarder> {
        let describe = |proxy: &Proxy| {
            Forwarder::new(format!("the proxy {}", proxy.name), Vec::from_iter(proxy.address), proxy.clients.clone())
        };
        self.registry.borrow().values().filter(|proxy| proxy.is_registered(Instant::now())).map(describe).collect()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.view.borrow().drain.is_some()
    }

    /// Asks proxies to hold their sessions, and waits until they do. Returns whether any proxy is registered. The event loop ends
    /// the drain.
    pub(crate) async fn drain(&self, budget: Duration) -> bool {
        let (id, started) = (random::number(), Instant::now());
        let drain = Drain { id, budget_ms: u64::try_from(budget.as_millis()).unwrap_or(u64::MAX) };
        // Drain only if this member is still the primary: a failover may have happened since the switchover began.
        self.publish(|view| {
            view.drain = view.primary.as_ref().is_some_and(|primary| primary.member == view.member).then_some(drain)
        });
        let proxies = if self.is_draining() { self.collect_reports(id, budget).await } else { Vec::new() };
        if proxies.is_empty() {
            return false;
        }
        let unanswered: Vec<_> = proxies.iter().filter(|proxy| !proxy.answered).map(|proxy| &proxy.name).collect();
        if !unanswered.is_empty() {
            tracing::warn!(proxies = ?unanswered, "Proxies did not report the drain in time; the switchover may close their sessions");
        }
        tracing::info!(proxies = proxies.len(), took = ?started.elapsed(), "Drained the proxies");
        true
    }

    async fn survey_sessions(&self) -> Vec<ProxySessions> {
        // Concurrent dry runs share one survey.
        let mut id = random::number();
        self.publish(|view| id = *view.survey.get_or_insert(id));
        let _end = OnDrop(|| self.publish(|view| view.survey = view.survey.filter(|running| *running != id)));
        let mut proxies = self.collect_reports(id, SURVEY_TIMEOUT + ROUND_TRIP).await;
        proxies.sort_by(|a, b| a.name.cmp(&b.name));
        proxies
    }

    /// Waits until every proxy has reported `id` or is gone, but at most for `limit`.
    async fn collect_reports(&self, id: u64, limit: Duration) -> Vec<ProxySessions> {
        let (deadline, mut registry, mut pending) = (Instant::now() + limit, self.registry.subscribe(), BTreeMap::new());
        loop {
            let (now, mut wait_until) = (Instant::now(), None);
            for (key, proxy) in registry.borrow_and_update().iter().filter(|(_, proxy)| proxy.is_registered(now)) {
                let (_, report) = pending.entry(*key).or_insert_with(|| (proxy.name.clone(), None));
                *report = report.take().or_else(|| proxy.reports.get(&id).cloned());
                if report.is_none() {
                    wait_until = wait_until.max(proxy.expires.or(Some(deadline)));
                }
            }
            let Some(until) = wait_until.filter(|_| now < deadline) else { break };
            let _elapsed = timeout_at(until.min(deadline), registry.changed()).await;
        }
        let result = |(name, report): (String, Option<Report>)| {
            let (answered, Report { sessions, unmovable, listed, .. }) = (report.is_some(), report.unwrap_or_default());
            ProxySessions { name, answered, sessions, unmovable, listed }
        };
        pending.into_values().map(result).collect()
    }

    async fn watch(&self, watch: Watch) -> Result<View, ActError> {
        if !self.registry.send_if_modified(|registry| register(registry, &watch)) {
            return Err(ActError::Unavailable(format!("this agent serves at most {PROXIES_MAX} proxies: run fewer")));
        }
        let _end = OnDrop(|| {
            self.update(watch.proxy, |proxy| {
                proxy.open_watches -= 1;
                proxy.expires = (proxy.open_watches == 0).then(|| Instant::now() + REGISTRATION_GRACE);
            });
        });
        drop(timeout(WATCH_TIMEOUT, self.view.subscribe().wait_for(|view| Some(view.version) != watch.seen)).await);
        Ok(self.view.borrow().clone())
    }

    fn record_report(&self, mut report: Report) {
        let running = {
            let view = self.view.borrow();
            [view.drain.map(|drain| drain.id), view.survey]
        };
        report.listed.truncate(LISTED_MAX);
        self.update(report.proxy, |proxy| {
            proxy.reports.insert(report.id, report);
            proxy.reports.retain(|id, _| running.contains(&Some(*id)));
        });
    }

    fn update(&self, key: u64, edit: impl FnOnce(&mut Proxy)) {
        self.registry.send_if_modified(|registry| registry.get_mut(&key).map(edit).is_some());
    }
}

/// Returns false if the registry is full.
fn register(registry: &mut BTreeMap<u64, Proxy>, watch: &Watch) -> bool {
    if !registry.contains_key(&watch.proxy) {
        let now = Instant::now();
        registry.retain(|_, proxy| proxy.is_registered(now));
        if registry.len() >= PROXIES_MAX {
            return false;
        }
    }
    let proxy = registry.entry(watch.proxy).or_default();
    proxy.name = watch.name.chars().take(NAME_MAX).collect();
    (proxy.address, proxy.clients) = (watch.address, watch.clients.clone());
    proxy.open_watches += 1;
    proxy.expires = None;
    true
}

impl Proxy {
    fn is_registered(&self, now: Instant) -> bool {
        self.expires.is_none_or(|expires| now < expires)
    }
}

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use regent_proxyapi::Primary;

    use super::*;

    #[tokio::test]
    async fn a_drain_waits_only_for_registered_proxies_and_ignores_stale_reports() {
        let (proxies, budget) = (Proxies::new(MemberId(1), EngineKind::Mysql), Duration::from_secs(3600));
        proxies.publish(|view| {
            view.primary = Some(Primary { member: view.member, address: String::new(), writable: true, trust: None })
        });
        assert_eq!(proxies.drain(budget).now_or_never(), Some(false));
        let earlier = proxies.view.borrow().clone();
        let mut watch = pin!(proxies.watch(Watch {
            proxy: 7,
            name: "web".to_owned(),
            seen: Some(earlier.version),
            clients: Vec::new(),
            address: None
        }));
        let mut drain = pin!(proxies.drain(budget));
        assert!(watch.as_mut().now_or_never().is_none() && drain.as_mut().now_or_never().is_none());
        let report = |view: &View| proxies.record_report(Report { proxy: 7, id: view.drain.unwrap().id, ..Report::default() });
        report(&earlier);
        assert_eq!(drain.as_mut().now_or_never(), None);
        report(&watch.await.unwrap());
        assert_eq!(drain.now_or_never(), Some(true));
        assert!(proxies.is_draining());
    }
}
