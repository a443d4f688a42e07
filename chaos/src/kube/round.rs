//! One round: inject a fault, wait for a primary, then wait until all members are healthy.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use regent_core::state::Phase;
use regent_core::view::ClusterView;
use regent_core::{Epoch, MemberId};
use tokio_util::sync::CancellationToken;

use super::Options;
use super::endpoint_slice::SliceWatch;
use super::fault::{ExpectedEffect, Fault};
use super::injection::Injection;
use super::service_probe::ServiceProbe;
use super::testbed::{Pod, Testbed, has_restarted};
use crate::checker::largest_gap;
use crate::ensure_in_time;
use crate::record::{Ack, WriteLog};
use crate::report::EventReport;

/// Time for a former primary to rejoin. It covers a node start, a reclone, and the kubelet's restart backoff of up to 5 min.
pub(super) const HEALTH_TIMEOUT: Duration = Duration::from_secs(600);
/// Time until writes must be acknowledged again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
/// The write gap (longest time without an acknowledged write) is measured from this long before the fault.
const GAP_LOOKBACK: Duration = Duration::from_millis(500);
/// Attempts to move the primary before a rolling update.
const MAX_SWITCHOVERS: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const INTERRUPTED: &str = "interrupted by a signal";

/// The state of one round. If the round fails, `event` keeps its partial results.
pub(super) struct Round<'a> {
    pub(super) testbed: &'a Testbed,
    pub(super) write_log: &'a WriteLog,
    pub(super) options: &'a Options,
    pub(super) slice_watch: &'a SliceWatch,
    pub(super) probe: &'a ServiceProbe,
    pub(super) stop: &'a CancellationToken,
    pub(super) fault: Fault,
    pub(super) event: EventReport,
    /// When the fault was injected, in ns since the write log began.
    pub(super) fault_ns: u64,
    /// Write gaps of at least 100 ms other than the longest: (ms since the fault, length in ms).
    pub(super) other_gaps: Vec<(f64, f64)>,
}

/// The cluster before the fault.
struct PreFaultState {
    pods: Vec<Pod>,
    view: ClusterView,
    primary: MemberId,
    primary_pod: Pod,
}

impl Round<'_> {
    pub(super) async fn run(&mut self) -> Result<()> {
        let stop = self.stop;
        let before = stop.run_until_cancelled(self.prepare()).await.context(INTERRUPTED)??;
        self.event.member = before.primary_pod.name.clone();
        let injection = Injection::prepare(self.fault, self.testbed, &before.pods, &before.primary_pod, self.options).await?;
        let result = stop.run_until_cancelled(self.inject_and_wait(&before, &injection)).await;
        // Revert the fault whatever state the cluster is in.
        injection.revert().await.context("revert the fault")?;
        result.context(INTERRUPTED)?
    }

    /// Waits for a healthy cluster. For a rolling update, it moves the primary to the pod that is updated last.
    async fn prepare(&self) -> Result<PreFaultState> {
        let (mut pods, mut view) = self.testbed.wait_healthy(HEALTH_TIMEOUT, |_| None).await?;
        let last = format!("{}-0", self.testbed.cluster);
        for attempt in 1..=MAX_SWITCHOVERS {
            if self.fault != Fault::RollingUpdate || primary_name(&view) == last {
                break;
            }
            let regentctl = ["/regentctl", "--token-file", "/etc/regent/secret/token", "switchover", "--to", &last, "-y"];
            let args = [&["exec", &last, "-c", "regent-agent", "--"], &regentctl[..]].concat();
            let result = self.testbed.kubectl.run_long(&args, WRITE_TIMEOUT).await;
            // A switchover may be rolled back because a member was slow, so only the last attempt must succeed.
            if attempt == MAX_SWITCHOVERS {
                result.context("switch over to the pod that a rollout replaces last")?;
            }
            (pods, view) = self.testbed.wait_healthy(HEALTH_TIMEOUT, |_| None).await?;
        }
        let primary = view.primary.context("find the primary")?;
        let name = primary_name(&view);
        let pod = pods.iter().find(|pod| pod.name == name).with_context(|| format!("find the pod of {primary}"))?.clone();
        Ok(PreFaultState { pods, view, primary, primary_pod: pod })
    }

    async fn inject_and_wait(&mut self, before: &PreFaultState, injection: &Injection<'_>) -> Result<()> {
        let (fault_ns, fault_at) = (self.write_log.now_ns(), Instant::now());
        self.fault_ns = fault_ns;
        injection.inject().await?;
        self.wait_for_effect(before).await?;
        if self.fault == Fault::ApiDownKill {
            // Restart the API server first, because the Service cannot move to the new primary without it.
            injection.revert().await?;
        }
        // Wait for a new ack, because the former primary may have acknowledged writes after the fault began.
        self.wait_for_ack(self.write_log.now_ns()).await?;
        injection.revert().await?;
        let (_, healthy) = self.testbed.wait_healthy(HEALTH_TIMEOUT, |pods| pending_effect(self.fault, before, pods)).await?;
        self.measure(fault_ns, fault_at, before, &healthy);
        if self.fault.expected_effect() == ExpectedEffect::SameEpoch && healthy.epoch != before.view.epoch {
            bail!("expected no demotion, but {} follows {}: {:?}", healthy.epoch, before.view.epoch, healthy.history.last());
        }
        Ok(())
    }

    /// Waits for the fault's expected effect on the primary.
    async fn wait_for_effect(&self, before: &PreFaultState) -> Result<()> {
        let old = before.view.epoch;
        match self.fault.expected_effect() {
            ExpectedEffect::NewEpoch => {
                // List the pods again if possible, because a drain or rollout recreates them with new addresses.
                let pods = if self.fault.stops_api_server() { None } else { self.testbed.pods().await.ok() };
                let problem = |view: &ClusterView| {
                    let is_done = view.epoch > old && view.phase == Some(Phase::Serving);
                    (!is_done).then(|| format!("{} {:?}", view.epoch, view.phase))
                };
                let what = ("a primary after the fault", WRITE_TIMEOUT);
                self.testbed.wait_view(pods.as_deref().unwrap_or(&before.pods), what, problem).await.map(drop)
            }
            // Sleep long enough for an unrenewed lease to expire.
            ExpectedEffect::Either => {
                tokio::time::sleep(self.testbed.settings.quorum_timeout()).await;
                Ok(())
            }
            ExpectedEffect::SameEpoch => {
                let deadline = Instant::now() + self.options.outage;
                while Instant::now() < deadline {
                    // Ignore failed requests, because a slow reply is not a demotion. The epoch is compared again at the end of
                    // the round.
                    match self.testbed.view(&before.pods).await {
                        Ok(view) if view.epoch != old || view.phase != Some(Phase::Serving) => {
                            bail!("expected no demotion, but {} is {:?}: {}", view.epoch, view.phase, view.status);
                        }
                        _ => tokio::time::sleep(POLL_INTERVAL).await,
                    }
                }
                Ok(())
            }
        }
    }

    /// Waits for an acknowledgement after `since_ns`.
    async fn wait_for_ack(&self, since_ns: u64) -> Result<()> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        while self.write_log.last_ack().is_none_or(|ack| ack.at_ns <= since_ns) {
            ensure_in_time!(Instant::now() < deadline, "a primary serves, but no write was acknowledged for {WRITE_TIMEOUT:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    fn measure(&mut self, fault_ns: u64, fault_at: Instant, before: &PreFaultState, healthy: &ClusterView) {
        self.event.healthy_again_ms = Some(fault_at.elapsed().as_secs_f64() * 1000.0);
        self.event.successor = primary_name(healthy);
        let victim = healthy.members.iter().find(|member| member.id == before.primary);
        self.event.rejoin_method = victim.map(|member| member.rejoin.clone()).unwrap_or_default();
        self.event.phases_ms.extend(phase_durations(healthy, before.view.epoch));
        let acks = self.write_log.acks_since(fault_ns.saturating_sub(u64::try_from(GAP_LOOKBACK.as_nanos()).unwrap_or(0)));
        let now = self.write_log.now_ns();
        let gap = largest_gap(&acks, fault_ns, now);
        self.event.gap_ms = gap.duration_ms(now);
        // Measure the last promotion, because an earlier one may have been abandoned before any write.
        let prior_epoch = healthy.epoch.0.saturating_sub(1).max(before.view.epoch.0);
        if let Some(changed_ns) = self.slice_watch.changed_after(prior_epoch) {
            let connected = self.probe.reached_after(prior_epoch).map(|at_ns| at_ns.saturating_sub(changed_ns) as f64 / 1e6);
            self.event.phases_ms.extend(connected.map(|ms| ("connect".into(), ms)));
            self.event.phases_ms.extend(first_write_ms(&acks, fault_ns, changed_ns).map(|ms| ("arrive".into(), ms)));
        }
        self.other_gaps = other_gaps(&acks, fault_ns, gap.from_ns);
    }
}

/// Describes an effect of the fault that the pods do not show yet. The round waits for it, because a cluster looks healthy until
/// the fault is detected.
fn pending_effect(fault: Fault, before: &PreFaultState, pods: &[Pod]) -> Option<String> {
    let is_recreated = |old: &Pod| pods.iter().any(|pod| pod.name == old.name && pod.uid != old.uid);
    match fault {
        Fault::KillServer | Fault::KillAgent | Fault::ApiDown | Fault::ApiDownKill => None,
        Fault::GrowVolumes | Fault::MoreMembers => None,
        Fault::KillContainer | Fault::UpgradeAgent | Fault::PowerOff => (!has_restarted(&before.primary_pod, pods))
            .then(|| format!("no container of {} was started again", before.primary_pod.name)),
        Fault::DeletePod | Fault::ForceDelete | Fault::LoseVolume | Fault::Drain | Fault::WebhookDown => {
            (!is_recreated(&before.primary_pod)).then(|| format!("{} was not recreated", before.primary_pod.name))
        }
        Fault::Scale => {
            let is_first = |pod: &&Pod| pod.name.ends_with("-0");
            let old = before.pods.iter().find(|pod| !is_first(pod) && !is_recreated(pod));
            old.map(|pod| format!("{} was not recreated", pod.name))
        }
        Fault::PowerCut => {
            let old = before.pods.iter().find(|pod| !has_restarted(pod, pods));
            old.map(|pod| format!("no container of {} was started again", pod.name))
        }
        Fault::RollingUpdate
        | Fault::ChangeSettings
        | Fault::ChangeResources
        | Fault::NewVersion
        | Fault::RestartWindow
        | Fault::StopAndStart => {
            let old = before.pods.iter().find(|pod| !is_recreated(pod));
            old.map(|pod| format!("{} was not recreated", pod.name))
        }
    }
}

fn primary_name(view: &ClusterView) -> String {
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary);
    primary.map(|member| member.name.clone()).unwrap_or_default()
}

/// Time from the EndpointSlice change to the first write that a different server acknowledged through the Service. It can be 0 if
/// the watch learns of the change later than kube-proxy.
fn first_write_ms(acks: &[Ack], fault_ns: u64, changed_ns: u64) -> Option<f64> {
    let old_primary = acks.iter().rfind(|ack| ack.at_ns <= fault_ns)?.member;
    let first = acks.iter().find(|ack| ack.at_ns > fault_ns && ack.member != old_primary)?;
    Some(first.at_ns.saturating_sub(changed_ns) as f64 / 1e6)
}

/// Write gaps of at least 100 ms after the fault, except the one that started at `longest_ns`.
fn other_gaps(acks: &[Ack], fault_ns: u64, longest_ns: u64) -> Vec<(f64, f64)> {
    let ms = |from: u64, to: u64| to.saturating_sub(from) as f64 / 1e6;
    let pairs = acks.windows(2).filter(|pair| pair[1].at_ns > fault_ns && pair[0].at_ns != longest_ns);
    let pairs = pairs.filter(|pair| ms(pair[0].at_ns, pair[1].at_ns) >= 100.0);
    pairs.map(|pair| (ms(fault_ns, pair[0].at_ns), ms(pair[0].at_ns, pair[1].at_ns))).collect()
}

/// Total milliseconds per phase of the promotions after `epoch`.
fn phase_durations(view: &ClusterView, epoch: Epoch) -> BTreeMap<String, f64> {
    let mut sum = BTreeMap::new();
    for (name, ms) in view.history.iter().filter(|entry| entry.epoch > epoch).flat_map(|entry| &entry.phases_ms) {
        *sum.entry(name.clone()).or_insert(0.0) += ms;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, uid: &str, restarts: u64) -> Pod {
        Pod { name: name.into(), uid: uid.into(), restarts, ready: true, ..Pod::default() }
    }

    fn pre_fault() -> PreFaultState {
        let pods = vec![pod("db-0", "a", 0), pod("db-1", "b", 1)];
        PreFaultState { primary_pod: pods[0].clone(), pods, view: ClusterView::default(), primary: MemberId(1) }
    }

    #[test]
    fn fault_is_pending_until_pods_show_its_effect() {
        let untouched = pre_fault().pods;
        for fault in Fault::ALL {
            let is_done = matches!(fault, Fault::KillServer | Fault::KillAgent | Fault::ApiDown | Fault::ApiDownKill);
            assert_eq!(pending_effect(fault, &pre_fault(), &untouched).is_none(), is_done, "{fault}");
        }
        let restarted = [pod("db-0", "a", 1), pod("db-1", "b", 1)];
        assert_eq!(pending_effect(Fault::UpgradeAgent, &pre_fault(), &restarted), None);
        assert!(pending_effect(Fault::DeletePod, &pre_fault(), &restarted).is_some());
        let one_new = [pod("db-0", "c", 0), pod("db-1", "b", 1)];
        assert_eq!(pending_effect(Fault::DeletePod, &pre_fault(), &one_new), None);
        assert!(pending_effect(Fault::RollingUpdate, &pre_fault(), &one_new).is_some_and(|reason| reason.starts_with("db-1")));
    }

    #[test]
    fn first_write_is_timed_from_slice_change_to_new_primary_ack() {
        let ack = |ms: u64, member: u64| Ack { at_ns: ms * 1_000_000, member, writer: 0 };
        let acks = [ack(0, 1), ack(10, 1), ack(12, 1), ack(150, 2), ack(152, 2)];
        assert_eq!(first_write_ms(&acks, 11_000_000, 120_000_000), Some(30.0));
        assert_eq!(first_write_ms(&acks, 11_000_000, 160_000_000), Some(0.0));
        assert_eq!(first_write_ms(&acks[..3], 11_000_000, 120_000_000), None);
    }

    #[test]
    fn secondary_write_gaps_exclude_the_longest_gap() {
        let ack = |ms: u64| Ack { at_ns: ms * 1_000_000, member: 1, writer: 0 };
        let acks = [ack(0), ack(150), ack(152), ack(400), ack(402), ack(2402), ack(2600)];
        assert_eq!(other_gaps(&acks, 151_000_000, 402_000_000), [(1.0, 248.0), (2251.0, 198.0)]);
    }
}
