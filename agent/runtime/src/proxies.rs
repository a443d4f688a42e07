//! Tracks the proxies that long-poll ("watch") this agent's view of the cluster. The view can ask them to drain (hold their
//! sessions) or for a survey (list the sessions that cannot move to a new primary). They answer with a report.

pub(crate) mod backend;
pub(crate) mod lossless;
mod steps;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use regent_access::Network;
use regent_access::address_rules::Forwarder;
use regent_api::{ActError, ProxySessions};
use regent_core::{EngineKind, Epoch, MemberId};
use regent_node::random;
use regent_proxyapi::maintenance::{FullView, Step};
use regent_proxyapi::{LISTED_MAX, Report, Version, View, WATCH_TIMEOUT, Watch};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout, timeout_at};

const PROXIES_MAX: usize = 1000;
const NAME_MAX: usize = 253;
/// A proxy stays registered for this long between two watches.
const REGISTRATION_GRACE: Duration = Duration::from_secs(1);
/// How long a silent proxy is reported. It outlasts the retries of a rolling restart.
const SILENCE_MAX: Duration = Duration::from_secs(300);

pub(crate) struct Proxies {
    view: watch::Sender<FullView>,
    early_drain: watch::Sender<Option<steps::EarlyDrain>>,
    survey_turn: Mutex<()>,
    registry: watch::Sender<BTreeMap<u64, Proxy>>,
}

#[derive(Default)]
struct Proxy {
    name: String,
    address: Option<IpAddr>,
    clients: Vec<Network>,
    open_watches: usize,
    /// It knows [`regent_proxyapi::maintenance`].
    knows_steps: bool,
    /// Set while no watch is open.
    expires: Option<Instant>,
    /// Its last watch was answered. A proxy that exits closes its connection first, but a frozen or cut-off one does not.
    was_answered: bool,
    /// Its answers to the running requests, by their IDs.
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
        let (early_drain, survey_turn, registry) = Default::default();
        Self { view: watch::Sender::new(view.into()), early_drain, survey_turn, registry }
    }

    /// Edits the view. If that changes it, all watches return.
    pub(crate) fn publish(&self, edit: impl FnOnce(&mut FullView)) {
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

    pub(crate) fn any(&self) -> bool {
        self.registry.borrow().values().any(|proxy| proxy.is_registered(Instant::now()) || proxy.is_silent(Instant::now()))
    }

    /// Adds the proxies that have stopped watching but may still have sessions. Nothing waits for them. A proxy that has restarted
    /// has the same name.
    fn with_silent(&self, mut proxies: Vec<ProxySessions>) -> Vec<ProxySessions> {
        for proxy in self.registry.borrow().values().filter(|proxy| proxy.is_silent(Instant::now())) {
            if proxies.iter().all(|listed| listed.name != proxy.name) {
                proxies.push(ProxySessions {
                    name: proxy.name.clone(),
                    answered: false,
                    sessions: 0,
                    unmovable: 0,
                    listed: Vec::new(),
                });
            }
        }
        proxies
    }

    /// Waits until every proxy has reported the ID that is `expected` of it or is gone, but at most for `limit`.
    async fn collect_reports(&self, expected: impl Fn(&Proxy) -> Option<u64>, limit: Duration) -> Vec<ProxySessions> {
        let (deadline, mut registry, mut pending) = (Instant::now() + limit, self.registry.subscribe(), BTreeMap::new());
        loop {
            let (now, mut wait_until) = (Instant::now(), None);
            for (key, proxy) in registry.borrow_and_update().iter().filter(|(_, proxy)| proxy.is_registered(now)) {
                let Some(id) = expected(proxy) else { continue };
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
        let mut proxies: Vec<_> = pending.into_values().map(result).collect();
        proxies.sort_by(|a, b| a.name.cmp(&b.name));
        proxies
    }

    async fn watch(&self, watch: Watch, knows_steps: bool) -> Result<FullView, ActError> {
        if !self.registry.send_if_modified(|registry| register(registry, &watch, knows_steps)) {
            return Err(ActError::Unavailable(format!("this agent serves at most {PROXIES_MAX} proxies: run fewer")));
        }
        let _end = OnDrop(|| {
            self.update(watch.proxy, |proxy| {
                proxy.open_watches -= 1;
                proxy.expires = (proxy.open_watches == 0).then(|| Instant::now() + REGISTRATION_GRACE);
            });
        });
        drop(timeout(WATCH_TIMEOUT, self.view.subscribe().wait_for(|view| Some(view.version) != watch.seen)).await);
        self.update(watch.proxy, |proxy| proxy.was_answered = true);
        Ok(self.view.borrow().clone())
    }

    fn record_report(&self, mut report: Report) {
        let running = {
            let view = self.view.borrow();
            let stalled_id = if let Some((_, Step::Hold { stalled_id })) = view.step { stalled_id } else { None };
            [view.drain.map(|drain| drain.id), view.survey, view.tally, view.step.map(|(id, _)| id), stalled_id]
        };
        report.listed.sort_by_key(|session| session.id);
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
fn register(registry: &mut BTreeMap<u64, Proxy>, watch: &Watch, knows_steps: bool) -> bool {
    if !registry.contains_key(&watch.proxy) {
        let now = Instant::now();
        registry.retain(|_, proxy| proxy.is_registered(now) || proxy.is_silent(now));
        if registry.len() >= PROXIES_MAX {
            return false;
        }
    }
    let proxy = registry.entry(watch.proxy).or_default();
    proxy.name = watch.name.chars().take(NAME_MAX).collect();
    (proxy.address, proxy.clients) = (watch.address, watch.clients.clone());
    proxy.knows_steps = knows_steps;
    proxy.open_watches += 1;
    (proxy.expires, proxy.was_answered) = (None, false);
    true
}

impl Proxy {
    fn is_silent(&self, now: Instant) -> bool {
        self.was_answered && self.expires.is_some_and(|expires| (expires..expires + SILENCE_MAX).contains(&now))
    }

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
        assert!(proxies.drain(budget).now_or_never().unwrap().is_empty());
        let earlier = proxies.view.borrow().clone();
        let mut watch = pin!(proxies.watch(
            Watch { proxy: 7, name: "web".to_owned(), seen: Some(earlier.version), clients: Vec::new(), address: None },
            false
        ));
        let mut drain = pin!(proxies.drain(budget));
        assert!(watch.as_mut().now_or_never().is_none() && drain.as_mut().now_or_never().is_none());
        let report = |view: &View| proxies.record_report(Report { proxy: 7, id: view.drain.unwrap().id, ..Report::default() });
        report(&earlier);
        assert!(drain.as_mut().now_or_never().is_none());
        report(&watch.await.unwrap());
        assert!(drain.now_or_never().unwrap()[0].answered);
        assert!(proxies.is_draining());
    }
}
