//! Watches every agent and publishes the route, which tells sessions where the primary is.
//!
//! It also handles two requests from the agents. A drain pauses the sessions for a switchover. A survey lists the sessions that
//! could not move to a new primary.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use regent_access::address_rules::remote_clients;
use regent_proxyapi::{DRAIN_BUDGET, LISTED_MAX, REPORT, Report, View, WATCH, WATCH_TIMEOUT, Watch};
use serde::de::IgnoredAny;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::agents::REQUEST_TIMEOUT;
use crate::args::host_name;
use crate::shared::{Shared, Survey, lock};
use crate::topology::{Drain, Task, Topology};

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a survey waits for the sessions. A session answers once its transaction has ended, or once that transaction has run
/// longer than a drain may take.
const SURVEY_TIMEOUT: Duration = DRAIN_BUDGET.saturating_add(Duration::from_millis(200));

struct AgentWatcher {
    shared: Arc<Shared>,
    id: u64,
    topology: Mutex<Topology>,
}

pub(crate) fn start(shared: &Arc<Shared>) {
    let topology = Mutex::new(Topology::new(&shared.args.agent));
    let watcher = Arc::new(AgentWatcher { shared: Arc::clone(shared), id: rand::random(), topology });
    for seed in &shared.args.agent {
        watcher.spawn(seed, Task::Watch(seed.clone()));
    }
}

impl AgentWatcher {
    fn spawn(self: &Arc<Self>, agent: &str, task: Task) {
        let (this, agent) = (Arc::clone(self), agent.to_owned());
        match task {
            Task::Watch(address) => tokio::spawn(this.watch(address)),
            Task::Drain(drain) => tokio::spawn(this.drain(agent, drain)),
            Task::Survey(id) => tokio::spawn(this.survey(agent, id)),
        };
    }

    async fn watch(self: Arc<Self>, agent: String) {
        let args = &self.shared.args;
        let (name, clients) = (args.name.clone().unwrap_or_else(host_name), remote_clients(args.listen.ip(), args.allow.clone()));
        let mut request = Watch { proxy: self.id, name, seen: None, clients, address: None };
        let mut last_error = None;
        loop {
            match self.shared.agents.call::<View>(&agent, WATCH, &request, WATCH_TIMEOUT + REQUEST_TIMEOUT).await {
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
            if let Some(target) = route.target.as_ref().filter(|_| route.target != published.target) {
                tracing::info!(address = target.address, epoch = target.token.1.0, "Sessions go to the primary");
            }
            std::mem::replace(published, route) != *published
        });
        result
    }

    async fn drain(self: Arc<Self>, agent: String, drain: Drain) {
        if timeout(drain.budget, self.shared.wait_until_drained()).await.is_ok() {
            tracing::info!(ms = drain.started.elapsed().as_millis(), "All sessions are held for a switchover");
            self.report(&agent, Report { id: drain.id, ..Report::default() }).await;
        } else {
            let (sessions, held) = (self.shared.metrics.sessions.get(), self.shared.metrics.held_sessions.get());
            tracing::warn!(
                sessions,
                held,
                "The drain has expired. The other sessions are in a transaction, or their state is not read yet"
            );
        }
        sleep_until(drain.expires()).await;
        self.update(|_| ());
    }

    async fn survey(self: Arc<Self>, agent: String, id: u64) {
        let (findings, mut receiver) = mpsc::channel(LISTED_MAX);
        // The channel closes when every session has dropped its copy.
        drop(self.shared.surveys.send(Survey { id, findings }));
        let (mut report, deadline) = (Report { id, ..Report::default() }, Instant::now() + SURVEY_TIMEOUT);
        loop {
            match timeout_at(deadline, receiver.recv()).await {
                Ok(Some(session)) => {
                    report.unmovable += 1;
                    report.listed.push(session);
                    report.listed.truncate(LISTED_MAX);
                }
                Ok(None) => break,
                Err(_) => {
                    // Count sessions that did not answer as unmovable: they would be too slow for a drain too.
                    report.unmovable += receiver.sender_strong_count() as u64;
                    break;
                }
            }
        }
        self.report(&agent, report).await;
    }

    async fn report(&self, agent: &str, report: Report) {
        let report = Report { proxy: self.id, sessions: self.shared.metrics.sessions.get().unsigned_abs(), ..report };
        if let Err(error) = self.shared.agents.call::<IgnoredAny>(agent, REPORT, &report, REQUEST_TIMEOUT).await {
            tracing::warn!(agent, error = format!("{error:#}"), "Cannot report to the agent");
        }
    }
}
