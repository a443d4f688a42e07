//! Watches every agent and publishes the route, which tells sessions where the primary is.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use regent_access::address_rules::remote_clients;
use regent_proxyapi::maintenance::{CAPABILITY, FullView};
use regent_proxyapi::{REPORT, Report, WATCH, WATCH_TIMEOUT, Watch};
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep, sleep_until};

use crate::agents::REQUEST_TIMEOUT;
use crate::args::host_name;
use crate::maintenance;
use crate::shared::{Shared, lock};
use crate::topology::{Task, Topology};

const RETRY_DELAY: Duration = Duration::from_millis(250);

struct AgentWatcher {
    shared: Arc<Shared>,
    id: u64,
    topology: Mutex<Topology>,
}

pub(crate) fn start(shared: &Arc<Shared>) {
    let topology = Mutex::new(Topology::new(&shared.args.agent, shared.args.read_only_listen.map(|_| shared.args.max_lag)));
    let watcher = Arc::new(AgentWatcher { shared: Arc::clone(shared), id: rand::random(), topology });
    for seed in &shared.args.agent {
        watcher.spawn(seed, Task::Watch(seed.clone()));
    }
}

impl AgentWatcher {
    fn spawn(self: &Arc<Self>, agent: &str, task: Task) {
        tokio::spawn(Arc::clone(self).run(agent.to_owned(), task));
    }

    async fn run(self: Arc<Self>, agent: String, task: Task) {
        let shared = &self.shared;
        match task {
            Task::Watch(address) => self.watch(address).await,
            Task::Step(member, id, step) => self.report(&agent, maintenance::step(shared, member, id, step).await).await,
            Task::Survey(id, budget) => self.report(&agent, Some(maintenance::survey(shared, id, budget).await)).await,
            Task::Tally(id) => self.report(&agent, Some(maintenance::tally(shared, id).await)).await,
            Task::Drain(member, drain) => {
                // An agent before 0.8 announces no steps, and waits for this report instead.
                if shared.route().step.is_none() {
                    self.report(&agent, maintenance::drain(shared, member, drain).await).await;
                }
                sleep_until(drain.expires()).await;
                self.update(|_| ());
            }
        }
    }

    async fn watch(self: Arc<Self>, agent: String) {
        let args = &self.shared.args;
        let widest = args.client_addresses().find(|ip| !ip.is_loopback()).unwrap_or_else(|| args.listen.ip());
        let (name, clients) = (args.name.clone().unwrap_or_else(host_name), remote_clients(widest, args.allow.clone()));
        let mut request = Watch { proxy: self.id, name, seen: None, clients, address: None };
        let mut last_error = None;
        loop {
            let mut body = serde_json::json!(request);
            body[CAPABILITY] = true.into();
            match self.shared.agents.call::<FullView>(&agent, WATCH, &body, WATCH_TIMEOUT + REQUEST_TIMEOUT).await {
                Ok(view) => {
                    if last_error.take().is_some() {
                        tracing::info!(agent, "The agent answers again");
                    }
                    request.seen = Some(view.version);
                    for task in self.update(|topology| topology.observe(Instant::now(), &agent, view)) {
                        self.spawn(&agent, task);
                    }
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    if last_error.as_ref() != Some(&error) {
                        tracing::warn!(agent, error, "Cannot follow the agent");
                    }
                    (request.seen, last_error) = (None, Some(error));
                    self.update(|topology| topology.mark_unreachable(&agent));
                    if !self.shared.args.agent.contains(&agent) && lock(&self.topology).forget_if_removed(&agent) {
                        return;
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Changes the topology and publishes the new route under the lock, so routes appear in order.
    fn update<T>(&self, change: impl FnOnce(&mut Topology) -> T) -> T {
        let mut topology = lock(&self.topology);
        let result = change(&mut topology);
        let route = topology.route(Instant::now());
        self.shared.metrics.record_route(&route);
        self.shared.route.send_if_modified(|published| {
            if let Some(target) = route.target.as_ref().filter(|_| route.target != published.target && route.drain.is_none()) {
                tracing::info!(address = target.address, epoch = route.token.1.0, "Sessions go to the primary");
            }
            if route.replicas != published.replicas {
                let replicas: Vec<_> = route.replicas.iter().map(|replica| &replica.address).collect();
                tracing::info!(?replicas, "The replicas for read-only sessions have changed");
            }
            std::mem::replace(published, route) != *published
        });
        result
    }

    async fn report(&self, agent: &str, report: Option<Report>) {
        let Some(report) = report else { return };
        let report = Report { proxy: self.id, sessions: self.shared.metrics.sessions.get().unsigned_abs(), ..report };
        if let Err(error) = self.shared.agents.call::<IgnoredAny>(agent, REPORT, &report, REQUEST_TIMEOUT).await {
            tracing::warn!(agent, error = format!("{error:#}"), "Cannot report to the agent");
        }
    }
}
