//! Leader election with a `coordination.k8s.io` Lease, renewed by compare-and-swap.
//!
//! A foreign record counts as abandoned only after *this* process has seen it unchanged for its whole duration: wall clocks of
//! different machines are never compared. Two replicas that reconcile for a moment do no harm, since every write of theirs may
//! be repeated; so this keeps the peace, and no more.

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
use crate::health::Pulse;
use crate::names::FIELD_MANAGER;

/// How long a record holds.
const DURATION: Duration = Duration::from_secs(15);
/// Without a renewal for this long the leader stops.
const RENEW_LIMIT: Duration = Duration::from_secs(10);
/// Period of renewals and looks.
const PERIOD: Duration = Duration::from_secs(3);

/// What to do about the Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It is ours, or nobody's: write ourselves in.
    Write,
    /// Somebody else holds it.
    Wait,
}

/// What one process has seen of the Lease. Pure: time goes in.
#[derive(Debug)]
pub struct Watcher {
    identity: String,
    seen: Option<(String, Instant)>,
}

/// Takes part in the election.
pub struct Election {
    api: Api<Lease>,
    name: String,
    watcher: Watcher,
}

// === impl Watcher ===

impl Watcher {
    /// For the process of this name.
    #[must_use]
    pub fn new(identity: &str) -> Self {
        Self { identity: identity.to_owned(), seen: None }
    }

    /// Judges the Lease as it was just read.
    pub fn judge(&mut self, lease: Option<&Lease>, now: Instant) -> Step {
        let Some(spec) = lease.and_then(|lease| lease.spec.as_ref()) else { return Step::Write };
        let holder = spec.holder_identity.as_deref().unwrap_or_default();
        if holder.is_empty() || holder == self.identity {
            return Step::Write;
        }
        let version = lease.and_then(|lease| lease.metadata.resource_version.clone()).unwrap_or_default();
        let since = match &self.seen {
            Some((seen, since)) if *seen == version => *since,
            _ => {
                self.seen = Some((version, now));
                now
            }
        };
        let duration =
            spec.lease_duration_seconds.and_then(|seconds| u64::try_from(seconds).ok()).map_or(DURATION, Duration::from_secs);
        if now.duration_since(since) >= duration { Step::Write } else { Step::Wait }
    }
}

// === impl Election ===

impl Election {
    /// For the Lease `name` in `namespace`.
    #[must_use]
    pub fn new(client: Client, namespace: &str, name: &str, identity: &str) -> Self {
        Self { api: Api::namespaced(client, namespace), name: name.to_owned(), watcher: Watcher::new(identity) }
    }

    /// Takes part until `stop`, says in `leads` whether it leads, and gives the Lease back at the end.
    pub async fn run(mut self, leads: watch::Sender<bool>, pulse: Arc<Pulse>, stop: CancellationToken) {
        let mut renewed: Option<Instant> = None;
        loop {
            let began = Instant::now();
            match self.step().await {
                Ok(true) => renewed = Some(began),
                Ok(false) => renewed = None,
                Err(error) => tracing::warn!(%error, "Lease"),
            }
            pulse.beat();
            let led = leads.send_replace(renewed.is_some_and(|renewed| renewed.elapsed() < RENEW_LIMIT));
            if led != *leads.borrow() {
                tracing::info!(leads = !led, "election");
            }
            tokio::select! {
                () = stop.cancelled() => break,
                () = tokio::time::sleep(PERIOD) => {}
            }
        }
        if leads.send_replace(false)
            && let Err(error) = self.give_back().await
        {
            tracing::info!(%error, "cannot release the Lease: the next leader waits until it expires");
        }
    }

    /// One look and, where it is due, one write. Returns whether we lead.
    async fn step(&mut self) -> Result<bool, ApiError> {
        let found = call(format!("read Lease {}", self.name), self.api.get_opt(&self.name)).await?;
        if self.watcher.judge(found.as_ref(), Instant::now()) == Step::Wait {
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
            lease_duration_seconds: i32::try_from(DURATION.as_secs()).ok(),
            renew_time: Some(now.clone()),
            acquire_time: if changed { Some(now) } else { before.acquire_time },
            lease_transitions: Some(before.lease_transitions.unwrap_or(0) + i32::from(changed)),
            holder_identity: holder,
            ..LeaseSpec::default()
        };
        let what = format!("write Lease {}", self.name);
        match found {
            Some(mut lease) => {
                lease.spec = Some(spec);
                call(what, self.api.replace(&self.name, &params, &lease)).await?;
            }
            None => {
                let metadata = ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() };
                call(what, self.api.create(&params, &Lease { metadata, spec: Some(spec) })).await?;
            }
        }
        Ok(())
    }

    async fn give_back(&self) -> Result<(), ApiError> {
        let found = call(format!("read Lease {}", self.name), self.api.get_opt(&self.name)).await?;
        let ours =
            |lease: &Lease| lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref()) == Some(&self.watcher.identity);
        match found.filter(ours) {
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
    fn a_foreign_lease_is_taken_only_after_it_stood_still_for_its_whole_duration_before_our_eyes() {
        let (mut watcher, start) = (Watcher::new("b"), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(watcher.judge(Some(&lease("a", "1")), at(0)), Step::Wait);
        assert_eq!(watcher.judge(Some(&lease("a", "1")), at(14)), Step::Wait);
        assert_eq!(watcher.judge(Some(&lease("a", "2")), at(15)), Step::Wait);
        assert_eq!(watcher.judge(Some(&lease("a", "2")), at(29)), Step::Wait);
        assert_eq!(watcher.judge(Some(&lease("a", "2")), at(30)), Step::Write);
    }

    #[test]
    fn a_lease_that_is_ours_or_nobodys_or_missing_is_written() {
        let mut watcher = Watcher::new("b");
        for found in [None, Some(lease("b", "1")), Some(lease("", "1"))] {
            assert_eq!(watcher.judge(found.as_ref(), Instant::now()), Step::Write);
        }
    }
}
