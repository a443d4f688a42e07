//! One round: a fault, who takes over, until everybody is back.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use regent_core::state::Phase;
use regent_core::view::ClusterView;
use regent_core::{Epoch, MemberId};
use tokio_util::sync::CancellationToken;

use super::Options;
use super::arrivals::Arrivals;
use super::fault::{Expected, Fault};
use super::setting::{Pod, Setting, started_again};
use super::slice::SliceWatch;
use super::strike::Strike;
use crate::checker::largest_gap;
use crate::ensure_in_time;
use crate::record::{Ack, Record};
use crate::report::EventReport;

/// Longest time until a former primary is back: its node's start, a reclone, and the kubelet's pause before a container that
/// was killed several times is started again (up to 5 min).
pub(super) const HEALTH: Duration = Duration::from_secs(600);
/// Longest time until writes are acknowledged again.
const SERVED: Duration = Duration::from_secs(300);
/// Acknowledgements of this long before the fault are looked at for the gap.
const BEFORE: Duration = Duration::from_millis(500);
/// Switchovers that are tried before a roll-out.
const SWITCHOVERS: u32 = 3;
/// Pause between two looks while nothing may happen.
const WATCH: Duration = Duration::from_millis(200);

/// What a round says that was ended by a signal.
const INTERRUPTED: &str = "interrupted by a signal";

/// A round: what is known when it fails stays in it.
pub(super) struct Round<'a> {
    pub(super) setting: &'a Setting,
    pub(super) record: &'a Record,
    pub(super) options: &'a Options,
    pub(super) slice: &'a SliceWatch,
    pub(super) arrivals: &'a Arrivals,
    pub(super) stop: &'a CancellationToken,
    pub(super) fault: Fault,
    pub(super) event: EventReport,
    /// When the fault was carried out, in the record's time.
    pub(super) struck_ns: u64,
    /// Other times without an acknowledgement of at least 100 ms, besides the longest: ms since the fault, and how long.
    pub(super) more_gaps: Vec<(f64, f64)>,
}

/// The cluster before the fault.
struct Before {
    pods: Vec<Pod>,
    view: ClusterView,
    primary: MemberId,
    pod: Pod,
}

// === impl Round ===

impl Round<'_> {
    /// Plays it.
    pub(super) async fn play(&mut self) -> Result<()> {
        let stop = self.stop;
        let before = stop.run_until_cancelled(self.before()).await.context(INTERRUPTED)??;
        self.event.member = before.pod.name.clone();
        let strike = Strike::prepare(self.fault, self.setting, &before.pods, &before.pod, self.options).await?;
        let played = stop.run_until_cancelled(self.strike_and_wait(&before, &strike)).await;
        // What was switched off is switched on again, whatever has become of the cluster.
        strike.take_back().await.context("take the fault back")?;
        played.context(INTERRUPTED)?
    }

    /// A whole cluster; for a roll-out one whose primary is the pod that comes last in it.
    async fn before(&self) -> Result<Before> {
        let (mut pods, mut view) = self.setting.healthy(HEALTH, |_| None).await?;
        let last = format!("{}-0", self.setting.cluster);
        for number in 1..=SWITCHOVERS {
            if self.fault != Fault::RollingUpdate || primary_of(&view) == last {
                break;
            }
            let regentctl = ["/regentctl", "--token-file", "/etc/regent/secret/token", "switchover", "--to", &last, "-y"];
            let args = [&["exec", &last, "-c", "regent-agent", "--"], &regentctl[..]].concat();
            let asked = self.setting.kubectl.long(&args, SERVED).await;
            // One that is rolled back, because somebody was late, is no defect.
            if number == SWITCHOVERS {
                asked.context("make the pod primary that a roll-out reaches last")?;
            }
            (pods, view) = self.setting.healthy(HEALTH, |_| None).await?;
        }
        let primary = view.primary.context("find the primary")?;
        let name = primary_of(&view);
        let pod = pods.iter().find(|pod| pod.name == name).with_context(|| format!("find the pod of {primary}"))?.clone();
        Ok(Before { pods, view, primary, pod })
    }

    async fn strike_and_wait(&mut self, before: &Before, strike: &Strike<'_>) -> Result<()> {
        let (struck_ns, struck) = (self.record.now_ns(), Instant::now());
        self.struck_ns = struck_ns;
        strike.carry_out().await?;
        self.served(before).await?;
        if self.fault == Fault::ApiDownKill {
            // Only now can the Service follow.
            strike.take_back().await?;
        }
        // By whoever serves now: what the old primary acknowledged before its end says nothing.
        self.first_ack(self.record.now_ns()).await?;
        strike.take_back().await?;
        let (_, whole) = self.setting.healthy(HEALTH, |pods| not_yet(self.fault, before, pods)).await?;
        self.measure(struck_ns, struck, before, &whole);
        if self.fault.expected() == Expected::Nothing && whole.epoch != before.view.epoch {
            bail!(
                "nobody should have been demoted, but {} follows {}: {:?}",
                whole.epoch,
                before.view.epoch,
                whole.history.last()
            );
        }
        Ok(())
    }

    /// Waits until somebody serves as expected.
    async fn served(&self, before: &Before) -> Result<()> {
        let old = before.view.epoch;
        match self.fault.expected() {
            Expected::Change => {
                // A drain or a roll-out has made pods anew: the old addresses lead nowhere.
                let pods = if self.fault.without_api() { None } else { self.setting.pods().await.ok() };
                let accept = |view: &ClusterView| {
                    let over = view.epoch > old && view.phase == Some(Phase::Serving);
                    (!over).then(|| format!("{} {:?}", view.epoch, view.phase))
                };
                let what = ("a primary after the fault", SERVED);
                self.setting.wait_view(pods.as_deref().unwrap_or(&before.pods), what, accept).await.map(drop)
            }
            // A lease that nobody renewed would be over by then.
            Expected::Either => {
                tokio::time::sleep(self.setting.settings.quorum_timeout()).await;
                Ok(())
            }
            Expected::Nothing => {
                let until = Instant::now() + self.options.outage;
                while Instant::now() < until {
                    // Agents that are slow to answer have demoted nobody; the epoch is compared at the end too.
                    match self.setting.view(&before.pods).await {
                        Ok(view) if view.epoch != old || view.phase != Some(Phase::Serving) => {
                            bail!("nobody should have been demoted, but {} is {:?}: {}", view.epoch, view.phase, view.status);
                        }
                        _ => tokio::time::sleep(WATCH).await,
                    }
                }
                Ok(())
            }
        }
    }

    /// Waits for an acknowledgement that is given after this instant.
    async fn first_ack(&self, since_ns: u64) -> Result<()> {
        let until = Instant::now() + SERVED;
        while self.record.last_ack().is_none_or(|ack| ack.at_ns <= since_ns) {
            ensure_in_time!(Instant::now() < until, "a primary serves, but no write was acknowledged for {SERVED:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    fn measure(&mut self, struck_ns: u64, struck: Instant, before: &Before, whole: &ClusterView) {
        self.event.healthy_again_ms = Some(struck.elapsed().as_secs_f64() * 1000.0);
        self.event.successor = primary_of(whole);
        let victim = whole.members.iter().find(|member| member.id == before.primary);
        self.event.rejoin = victim.map(|member| member.rejoin.clone()).unwrap_or_default();
        self.event.phases_ms.extend(phases(whole, before.view.epoch));
        let acks = self.record.acks_since(struck_ns.saturating_sub(u64::try_from(BEFORE.as_nanos()).unwrap_or(0)));
        let now = self.record.now_ns();
        let gap = largest_gap(&acks, struck_ns, now);
        self.event.gap_ms = gap.ms(now);
        // The last appointment's: an earlier one may have been given up before anybody could write.
        let last = whole.epoch.0.saturating_sub(1).max(before.view.epoch.0);
        if let Some(changed_ns) = self.slice.after(last) {
            let connected = self.arrivals.after(last).map(|at_ns| at_ns.saturating_sub(changed_ns) as f64 / 1e6);
            self.event.phases_ms.extend(connected.map(|ms| ("connect".into(), ms)));
            self.event.phases_ms.extend(arrival(&acks, struck_ns, changed_ns).map(|ms| ("arrive".into(), ms)));
        }
        self.more_gaps = others(&acks, struck_ns, gap.from_ns);
    }
}

/// Why the fault is not over yet, judged by the pods: a cluster looks whole before anybody has noticed the fault.
fn not_yet(fault: Fault, before: &Before, pods: &[Pod]) -> Option<String> {
    let made_anew = |old: &Pod| pods.iter().any(|pod| pod.name == old.name && pod.uid != old.uid);
    match fault {
        Fault::KillServer | Fault::KillAgent | Fault::ApiDown | Fault::ApiDownKill => None,
        Fault::Grow | Fault::MoreMembers => None,
        Fault::KillContainer | Fault::UpgradeAgent | Fault::PowerOff => {
            (!started_again(&before.pod, pods)).then(|| format!("no container of {} was started again", before.pod.name))
        }
        Fault::DeletePod | Fault::ForceDelete | Fault::LoseVolume | Fault::Drain | Fault::WebhookDown => {
            (!made_anew(&before.pod)).then(|| format!("{} was not made anew", before.pod.name))
        }
        Fault::Scale => {
            let first = |pod: &&Pod| pod.name.ends_with("-0");
            let old = before.pods.iter().find(|pod| !first(pod) && !made_anew(pod));
            old.map(|pod| format!("{} was not made anew", pod.name))
        }
        Fault::PowerCut => {
            let old = before.pods.iter().find(|pod| !started_again(pod, pods));
            old.map(|pod| format!("no container of {} was started again", pod.name))
        }
        Fault::RollingUpdate
        | Fault::ChangeSettings
        | Fault::ChangeResources
        | Fault::NewVersion
        | Fault::Window
        | Fault::Sleep => {
            let old = before.pods.iter().find(|pod| !made_anew(pod));
            old.map(|pod| format!("{} was not made anew", pod.name))
        }
    }
}

/// The name of the primary's pod.
fn primary_of(view: &ClusterView) -> String {
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary);
    primary.map(|member| member.name.clone()).unwrap_or_default()
}

/// From the slice's change to the first write through the Service that was acknowledged by another server than before, ms.
/// The watch may hear of the change after kube-proxy: then it took no time.
fn arrival(acks: &[Ack], struck_ns: u64, changed_ns: u64) -> Option<f64> {
    let before = acks.iter().rfind(|ack| ack.at_ns <= struck_ns)?.member;
    let first = acks.iter().find(|ack| ack.at_ns > struck_ns && ack.member != before)?;
    Some(first.at_ns.saturating_sub(changed_ns) as f64 / 1e6)
}

/// Times without an acknowledgement of at least 100 ms after the fault, but for the one that began at `longest_ns`.
fn others(acks: &[Ack], struck_ns: u64, longest_ns: u64) -> Vec<(f64, f64)> {
    let ms = |from: u64, to: u64| to.saturating_sub(from) as f64 / 1e6;
    let pairs = acks.windows(2).filter(|pair| pair[1].at_ns > struck_ns && pair[0].at_ns != longest_ns);
    let pairs = pairs.filter(|pair| ms(pair[0].at_ns, pair[1].at_ns) >= 100.0);
    pairs.map(|pair| (ms(struck_ns, pair[0].at_ns), ms(pair[0].at_ns, pair[1].at_ns))).collect()
}

/// Milliseconds of each phase of the appointments since `epoch`.
fn phases(view: &ClusterView, epoch: Epoch) -> BTreeMap<String, f64> {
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

    fn before() -> Before {
        let pods = vec![pod("db-0", "a", 0), pod("db-1", "b", 1)];
        Before { pod: pods[0].clone(), pods, view: ClusterView::default(), primary: MemberId(1) }
    }

    #[test]
    fn a_fault_is_not_over_before_its_pods_show_it() {
        let untouched = before().pods;
        for fault in Fault::ALL {
            let over = matches!(fault, Fault::KillServer | Fault::KillAgent | Fault::ApiDown | Fault::ApiDownKill);
            assert_eq!(not_yet(fault, &before(), &untouched).is_none(), over, "{fault}");
        }
        let restarted = [pod("db-0", "a", 1), pod("db-1", "b", 1)];
        assert_eq!(not_yet(Fault::UpgradeAgent, &before(), &restarted), None);
        assert!(not_yet(Fault::DeletePod, &before(), &restarted).is_some());
        let one_new = [pod("db-0", "c", 0), pod("db-1", "b", 1)];
        assert_eq!(not_yet(Fault::DeletePod, &before(), &one_new), None);
        assert!(not_yet(Fault::RollingUpdate, &before(), &one_new).is_some_and(|reason| reason.starts_with("db-1")));
    }

    #[test]
    fn a_write_arrives_when_another_server_acknowledges_one_after_the_slice_changed() {
        let ack = |ms: u64, member: u64| Ack { at_ns: ms * 1_000_000, member, writer: 0 };
        let acks = [ack(0, 1), ack(10, 1), ack(12, 1), ack(150, 2), ack(152, 2)];
        assert_eq!(arrival(&acks, 11_000_000, 120_000_000), Some(30.0));
        assert_eq!(arrival(&acks, 11_000_000, 160_000_000), Some(0.0));
        assert_eq!(arrival(&acks[..3], 11_000_000, 120_000_000), None);
    }

    #[test]
    fn a_second_gap_is_told_besides_the_longest() {
        let ack = |ms: u64| Ack { at_ns: ms * 1_000_000, member: 1, writer: 0 };
        let acks = [ack(0), ack(150), ack(152), ack(400), ack(402), ack(2402), ack(2600)];
        assert_eq!(others(&acks, 151_000_000, 402_000_000), [(1.0, 248.0), (2251.0, 198.0)]);
    }
}
