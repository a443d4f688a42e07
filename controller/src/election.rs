//! Leader election with a `coordination.k8s.io` Lease, renewed by compare-and-swap.
//!
//! Another holder's Lease expires only after *this* process has seen it unchanged for its whole duration, so wall clocks of
//! different machines are never compared. A brief overlap of two leaders is harmless, because every write is idempotent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::Client;
use kube::api::{Api, ObjectMeta, PostParams};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::client::{ApiError, call};
use crate::health::Heartbeat;
use crate::names::FIELD_MANAGER;

const LEASE_DURATION: Duration = Duration::from_secs(15);
/// The leader steps down after this long without a renewal.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// The interval of renewals and polls.
const RENEW_INTERVAL: Duration = Duration::from_secs(3);

/// What to do about the Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The Lease is ours, free or expired: renew or acquire it.
    Write,
    /// Another replica holds it.
    Wait,
}

/// Tracks how long the Lease has been unchanged. It does no I/O and reads no clock.
#[derive(Debug)]
pub struct Watcher {
    identity: String,
    last_change: Option<(String, Instant)>,
}

pub struct Election {
    api: Api<Lease>,
    name: String,
    watcher: Watcher,
}

impl Watcher {
    #[must_use]
    pub fn new(identity: &str) -> Self {
        Self { identity: identity.to_owned(), last_change: None }
    }

    /// Decides what to do about the Lease that was just read.
    pub fn evaluate(&mut self, lease: Option<&Lease>, now: Instant) -> Step {
        let Some(spec) = lease.and_then(|lease| lease.spec.as_ref()) else { return Step::Write };
        let holder = spec.holder_identity.as_deref().unwrap_or_default();
        if holder.is_empty() || holder == self.identity {
            return Step::Write;
        }
        let version = lease.and_then(|lease| lease.metadata.resource_version.clone()).unwrap_or_default();
        let since = match &self.last_change {
            Some((last, since)) if *last == version => *since,
            _ => {
                self.last_change = Some((version, now));
                now
            }
        };
        let duration = spec
            .lease_duration_seconds
            .and_then(|seconds| u64::try_from(seconds).ok())
            .map_or(LEASE_DURATION, Duration::from_secs);
        if now.duration_since(since) >= duration { Step::Write } else { Step::Wait }
    }
}

impl Election {
    #[must_use]
    pub fn new(client: Client, namespace: &str, name: &str, identity: &str) -> Self {
        Self { api: Api::namespaced(client, namespace), name: name.to_owned(), watcher: Watcher::new(identity) }
    }

    /// Runs the election until `stop`, publishes the result in `is_leader`, and finally releases the Lease.
    pub async fn run(mut self, is_leader: watch::Sender<bool>, heartbeat: Arc<Heartbeat>, stop: CancellationToken) {
        let mut renewed: Option<Instant> = None;
        loop {
            let started = Instant::now();
            match self.acquire_or_renew().await {
                Ok(true) => renewed = Some(started),
                Ok(false) => renewed = None,
                Err(error) => tracing::warn!(%error, "cannot acquire or renew the Lease"),
            }
            heartbeat.beat();
            let was_leader = is_leader.send_replace(renewed.is_some_and(|renewed| renewed.elapsed() < RENEW_DEADLINE));
            if was_leader != *is_leader.borrow() {
                tracing::info!(leads = !was_leader, "leadership changed");
            }
            tokio::select! {
                () = stop.cancelled() => break,
                () = tokio::time::sleep(RENEW_INTERVAL) => {}
            }
        }
        if is_leader.send_replace(false)
            && let Err(error) = self.release().await
        {
            tracing::info!(%error, "cannot release the Lease: the next leader waits until it expires");
        }
    }

    /// Reads the Lease, and renews or acquires it if possible. Returns whether this process leads.
    async fn acquire_or_renew(&mut self) -> Result<bool, ApiError> {
        let found = call(format!("read Lease {}", self.name), self.api.get_opt(&self.name)).await?;
        if self.watcher.evaluate(found.as_ref(), Instant::now()) == Step::Wait {
            return Ok(false);
        }
        match self.write(found, Some(self.watcher.identity.clone())).await {
            Ok(()) => Ok(true),
            Err(error) if error.is_conflict() => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn write(&self, found: Option<Lease>, holder: Option<String>) -> Result<(), ApiError> {
        let params = PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
        let now = MicroTime(Timestamp::now());
        let before = found.as_ref().and_then(|lease| lease.spec.clone()).unwrap_or_default();
        let changed = before.holder_identity != holder;
        let spec = LeaseSpec {
            lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
            renew_time: Some(now.clone()),
            acquire_time: if changed { Some(now) } else { before.acquire_time },
            lease_transitions: Some(before.lease_transitions.unwrap_or(0) + i32::from(changed)),
            holder_identity: holder,
            ..LeaseSpec::default()
        };
        let action = format!("write Lease {}", self.name);
        match found {
            Some(mut lease) => {
                lease.spec = Some(spec);
                call(action, self.api.replace(&self.name, &params, &lease)).await?;
            }
            None => {
                let metadata = ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() };
                call(action, self.api.create(&params, &Lease { metadata, spec: Some(spec) })).await?;
            }
        }
        Ok(())
    }

    async fn release(&self) -> Result<(), ApiError> {
        let found = call(format!("read Lease {}", self.name), self.api.get_opt(&self.name)).await?;
        let is_ours =
            |lease: &Lease| lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref()) == Some(&self.watcher.identity);
        match found.filter(is_ours) {
            Some(lease) => self.write(Some(lease), None).await,
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(holder: &str, version: &str) -> Lease {
        let spec = serde_json::json!({ "holderIdentity": holder, "leaseDurationSeconds": 15 });
        serde_json::from_value(serde_json::json!({ "metadata": { "resourceVersion": version }, "spec": spec })).unwrap()
    }

    #[test]
    fn foreign_lease_is_acquired_only_after_a_full_duration_without_change() {
        let (mut watcher, start) = (Watcher::new("b"), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(watcher.evaluate(Some(&lease("a", "1")), at(0)), Step::Wait);
        assert_eq!(watcher.evaluate(Some(&lease("a", "1")), at(14)), Step::Wait);
        assert_eq!(watcher.evaluate(Some(&lease("a", "2")), at(15)), Step::Wait);
        assert_eq!(watcher.evaluate(Some(&lease("a", "2")), at(29)), Step::Wait);
        assert_eq!(watcher.evaluate(Some(&lease("a", "2")), at(30)), Step::Write);
    }

    #[test]
    fn lease_is_acquired_or_renewed_if_missing_free_or_ours() {
        let mut watcher = Watcher::new("b");
        for found in [None, Some(lease("b", "1")), Some(lease("", "1"))] {
            assert_eq!(watcher.evaluate(found.as_ref(), Instant::now()), Step::Write);
        }
    }
}
