//! Spares a server whose clients have used up a shared resource, and names the resource and its holders.

use std::time::Duration;

use regent_core::Reason;
use regent_engine::{EngineError, Resource};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::probes::Prober;
use crate::event_loop::Event;

/// Longer than the period of any probe, so that each has its say.
const PERIOD: Duration = Duration::from_millis(1500);

/// The shortage has ended when no probe has met it for this long.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// MySQL and MariaDB sleep for a minute before they repeat a write that found no space.
const SPACE_RETRY: Duration = Duration::from_secs(65);

/// With this much free space on the data volume, the space that a statement lacks is that of its temporary files.
const VOLUME_NOT_FULL: u64 = 64 << 20;

/// Memory and handles also run out through a leak or a neighbour, which a failover cures. So their lack spares a server only this
/// long.
const UNATTRIBUTED_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Exhaustion {
    lacking: watch::Sender<Option<Resource>>,
}

impl Exhaustion {
    /// Notes the error of a probe.
    pub(crate) fn record(&self, error: Option<&EngineError>) {
        error.and_then(Resource::lacking_in).into_iter().for_each(|resource| self.record_lack(resource));
    }

    /// Has the server's counters compared with its limits.
    pub(super) fn inspect_soon(&self) {
        self.lacking.send_modify(|_| {});
    }

    /// Sessions pile up behind any other shortage, so a lack of connections never hides one.
    pub(super) fn record_lack(&self, resource: Resource) {
        self.lacking.send_modify(|lacking| *lacking = lacking.filter(|_| resource == Resource::Connections).or(Some(resource)));
    }

    fn take(&self) -> Option<Resource> {
        let mut taken = None;
        self.lacking.send_if_modified(|lacking| {
            taken = lacking.take();
            false
        });
        taken
    }
}

impl Prober {
    pub(super) async fn watch_exhaustion(self) {
        let mut lacking = self.shared.exhaustion.lacking.subscribe();
        let (mut holders, mut spared_until, mut since) = (None, Instant::now(), Instant::now());
        loop {
            let next = async { drop(lacking.changed().await) };
            if holders.is_some() || Instant::now() < spared_until {
                drop(timeout(QUIET_TIME, next).await);
            } else {
                next.await;
            }
            let resource = self.lacking_resource().await;
            let known = holders.take().filter(|(before, _)| Some(*before) == resource).map(|(_, names)| names);
            if known.is_none() {
                since = Instant::now();
            }
            if let Some(resource) = resource {
                holders = self.find_holders(resource, known).await.map(|names| (resource, names));
            }
            self.shared.conditions.set_exhaustion(holders.as_ref().map(|(resource, names)| describe(*resource, names)));
            let lacks = holders.as_ref().map(|(resource, _)| *resource);
            if lacks == Some(Resource::TemporarySpace) && self.engine.binlog_replication().is_some() {
                spared_until = Instant::now() + SPACE_RETRY;
            }
            if lacks.is_some_and(|resource| spares_server(resource, since.elapsed())) || Instant::now() < spared_until {
                self.shared.send(Event::ResourceExhausted).await;
            }
            sleep(PERIOD).await;
        }
    }

    /// A server without a free file descriptor accepts no connection, and so returns no error that could name the cause.
    async fn lacking_resource(&self) -> Option<Resource> {
        let reported = self.shared.exhaustion.take();
        if !self.shared.may_poll_server() {
            return None;
        }
        if !matches!(reported, None | Some(Resource::Connections | Resource::Handles)) {
            return reported;
        }
        let counted = self.engine.exhausted_resource(self.deadline()).await.unwrap_or_default();
        if counted != Some(Resource::Files) {
            return reported.or(counted);
        }
        // The next probe may take a whole health budget to fail.
        self.shared.exhaustion.inspect_soon();
        counted
    }

    /// `None` if the clients' sessions are not the cause. A server that cannot answer keeps the holders that are `known`.
    async fn find_holders(&self, resource: Resource, known: Option<Vec<String>>) -> Option<Vec<String>> {
        let found = self.engine.resource_holders(resource, self.deadline()).await;
        let found = found.inspect_err(|error| tracing::debug!(%error, "Cannot find the holders of a resource"));
        let has_no_holder = found.as_ref().is_ok_and(Vec::is_empty);
        let names = found.ok().or(known).unwrap_or_default();
        let has_room = self.shared.volume.borrow().is_some_and(|volume| volume.free_bytes >= VOLUME_NOT_FULL);
        let is_caused_by_clients = match resource {
            Resource::TemporarySpace => has_room || !names.is_empty(),
            Resource::Memory | Resource::Handles => !has_no_holder,
            _ => true,
        };
        is_caused_by_clients.then_some(names)
    }
}

fn spares_server(resource: Resource, lacking_for: Duration) -> bool {
    match resource {
        // The probes need neither, so one that fails has another cause.
        Resource::Connections | Resource::PreparedStatements => false,
        Resource::Memory | Resource::Handles => lacking_for < UNATTRIBUTED_MAX,
        _ => true,
    }
}

fn describe(resource: Resource, holders: &[String]) -> String {
    let holders = if holders.is_empty() { String::new() } else { format!(", above all {}", holders.join(", ")) };
    let message = format!("clients have used up the server's {}{holders}", resource.as_str());
    Reason::ResourceExhausted.tag(Reason::escape(&message).replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortage_that_sessions_alone_can_cause_spares_a_server_for_good() {
        let resources = [Resource::Connections, Resource::Memory, Resource::Handles, Resource::Locks, Resource::TemporarySpace];
        let spared = |time| resources.into_iter().filter(|resource| spares_server(*resource, time)).collect::<Vec<_>>();
        assert_eq!(spared(UNATTRIBUTED_MAX / 2), resources[1..]);
        assert_eq!(spared(UNATTRIBUTED_MAX), [Resource::Locks, Resource::TemporarySpace]);
    }
}
