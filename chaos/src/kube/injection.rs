//! Injects a fault, and reverts its lasting effects.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use regent_core::state::Phase;
use regent_core::view::ClusterView;
use serde_json::Value;

use super::memory::AGENT_CONTAINER;
use super::node_shell::NodeShell;
use super::power::PowerControl;
use super::processes::{DelayedKill, Victim, kill, kill_via_exec};
use super::spec_change::SpecChange;
use super::testbed::{Pod, Testbed, has_restarted};
use super::{Fault, Options};
use crate::ensure_in_time;

/// Time for the controller to scale down or up.
const SCALE_TIMEOUT: Duration = Duration::from_secs(310);
/// Time for the API server to stop. It may wait a minute for running requests.
const API_STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// The tag that the scripts give Regent's image for upgrade tests.
const NEXT_IMAGE: &str = "regent:next";
/// Time for a drain or rollout, in which pods switch over, stop and return one at a time.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(910);

/// One fault, from its preparation until it is reverted.
pub(super) struct Injection<'a> {
    fault: Fault,
    testbed: &'a Testbed,
    options: &'a Options,
    pods: &'a [Pod],
    /// The primary's pod.
    pod: &'a Pod,
    /// A shell on the pod's node, if that node is remote.
    shell: Option<NodeShell>,
    power: PowerControl,
    /// A kill of the database server, scheduled in advance because `kubectl exec` does not work while the API server is down.
    delayed_kill: OnceLock<DelayedKill>,
    undo: Undo,
    reverted: AtomicBool,
}

/// The action that reverts a fault.
enum Undo {
    Nothing,
    PowerOn(Vec<String>),
    Uncordon(String),
    /// Make released PersistentVolumes available again, because a local test cluster does not provision new ones.
    RecycleVolumes,
    StartApi,
    /// Scale the controller back to this many replicas.
    ScaleControllers(u64),
    /// Scale the StatefulSet back to this many pods.
    ScaleMembers(usize),
    /// Restore the `Database`'s previous spec.
    RevertSpec(SpecChange),
}

impl<'a> Injection<'a> {
    /// Prepares a fault against the primary's `pod`, without injecting it yet.
    pub(super) async fn prepare(
        fault: Fault,
        testbed: &'a Testbed,
        pods: &'a [Pod],
        pod: &'a Pod,
        options: &'a Options,
    ) -> Result<Self> {
        let power = PowerControl::new(&testbed.kubectl, options);
        let undo = match fault {
            Fault::PowerOff => Undo::PowerOn(vec![pod.node.clone()]),
            Fault::PowerCut => Undo::PowerOn(nodes(pods)),
            Fault::Drain => Undo::Uncordon(pod.node.clone()),
            Fault::ApiDown | Fault::ApiDownKill => Undo::StartApi,
            Fault::WebhookDown => {
                let kubectl = testbed.kubectl.in_namespace(&options.system);
                let deployment = kubectl.get(&["deployment", &options.controller]).await.context("find the controller")?;
                Undo::ScaleControllers(deployment["spec"]["replicas"].as_u64().context("read its replicas")?)
            }
            Fault::LoseVolume => Undo::RecycleVolumes,
            Fault::Scale => Undo::ScaleMembers(testbed.replicas()),
            _ => SpecChange::for_fault(fault, testbed).await?.map_or(Undo::Nothing, Undo::RevertSpec),
        };
        if let Undo::PowerOn(nodes) = &undo {
            refuse_own_node(testbed, nodes).await?;
        }
        let shell = match fault {
            Fault::KillContainer | Fault::KillAgent if testbed.kubectl.local_cluster().is_none() => {
                Some(NodeShell::open(testbed, pod, options).await?)
            }
            _ => None,
        };
        let (delayed_kill, reverted) = (OnceLock::new(), AtomicBool::new(false));
        Ok(Self { fault, testbed, options, pods, pod, shell, power, delayed_kill, undo, reverted })
    }

    /// Injects the fault. For a drain, rollout or upgrade, waits until the operation has finished.
    pub(super) async fn inject(&self) -> Result<()> {
        let Self { testbed, options, pods, pod, .. } = *self;
        let kubectl = &testbed.kubectl;
        match self.fault {
            Fault::KillServer if kubectl.local_cluster().is_none() => kill_via_exec(testbed, &pod.name).await,
            Fault::KillServer => self.kill(Victim::Server(testbed.engine)).await,
            Fault::KillContainer => self.kill(Victim::Supervisor).await,
            Fault::KillAgent => self.kill(Victim::Agent).await,
            Fault::UpgradeAgent => upgrade_all_agents(testbed, pods, pod, options).await,
            Fault::DeletePod => delete_pod(testbed, pod, &[]).await,
            Fault::ForceDelete => delete_pod(testbed, pod, &["--force", "--grace-period=0"]).await,
            Fault::LoseVolume => delete_with_volumes(testbed, pod).await,
            Fault::PowerOff => self.power.power_off(&nodes(std::slice::from_ref(pod))).await,
            Fault::PowerCut => {
                let nodes = nodes(pods);
                self.power.power_off(&nodes).await?;
                self.power.power_on(&nodes).await
            }
            Fault::Drain => drain(testbed, pod).await,
            Fault::RollingUpdate => {
                let set = format!("statefulset/{}", testbed.cluster);
                kubectl.run(&["rollout", "restart", &set]).await?;
                kubectl.run_long(&["rollout", "status", &set, "--timeout=900s"], ROLLOUT_TIMEOUT).await.map(drop)
            }
            Fault::Scale => {
                scale_members(testbed, 1).await?;
                let problem = |view: &ClusterView| {
                    let is_done = view.members.len() == 1 && view.phase == Some(Phase::Serving);
                    (!is_done).then(|| format!("{} members, {:?}", view.members.len(), view.phase))
                };
                testbed.wait_view(pods, ("a cluster of one member", ROLLOUT_TIMEOUT), problem).await.map(drop)
            }
            Fault::ApiDown => self.stop_api().await,
            Fault::ApiDownKill => self.kill_server_while_api_is_down().await,
            Fault::WebhookDown => {
                scale_controller(testbed, options, 0).await?;
                delete_pod(testbed, pod, &[]).await
            }
            Fault::ChangeSettings
            | Fault::ChangeResources
            | Fault::NewVersion
            | Fault::RestartWindow
            | Fault::GrowVolumes
            | Fault::MoreMembers
            | Fault::StopAndStart => match &self.undo {
                Undo::RevertSpec(change) => {
                    change.apply(testbed).await?;
                    // Restart a stopped database at once, because the round waits for writes next.
                    if self.fault == Fault::StopAndStart { change.revert(testbed).await } else { Ok(()) }
                }
                _ => bail!("there is no Database {}", testbed.cluster),
            },
        }
    }

    /// Reverts the fault, also after a failed or interrupted round. Idempotent.
    pub(super) async fn revert(&self) -> Result<()> {
        if self.reverted.load(Ordering::Relaxed) {
            return Ok(());
        }
        let Self { testbed, options, .. } = *self;
        self.power.wait_idle().await;
        if let Some(shell) = &self.shell {
            shell.close().await?;
        }
        match &self.undo {
            Undo::Nothing => {}
            Undo::PowerOn(nodes) => self.power.power_on(nodes).await?,
            Undo::Uncordon(node) => testbed.kubectl.run(&["uncordon", node]).await.map(drop)?,
            Undo::RecycleVolumes => self.power.recycle_volumes().await?,
            Undo::StartApi => {
                self.power.api_on().await?;
                if let Some(delayed_kill) = self.delayed_kill.get() {
                    delayed_kill.cancel(testbed, &self.pod.name).await?;
                }
            }
            Undo::ScaleControllers(replicas) => scale_controller(testbed, options, *replicas).await?,
            Undo::ScaleMembers(replicas) => scale_members(testbed, *replicas).await?,
            Undo::RevertSpec(change) => change.revert(testbed).await?,
        }
        self.reverted.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Stops the API server. Fails if it still replies, because the round would then test nothing.
    async fn stop_api(&self) -> Result<()> {
        self.power.api_off().await?;
        if self.testbed.pods().await.is_ok() {
            bail!("the API server still answers: its switch has not stopped it, or it is one of several");
        }
        Ok(())
    }

    /// Kills the database server after every agent has failed to reach the API server several times.
    async fn kill_server_while_api_is_down(&self) -> Result<()> {
        let delay = self.testbed.settings.quorum_timeout() * 3;
        if self.testbed.kubectl.local_cluster().is_some() {
            self.stop_api().await?;
            tokio::time::sleep(delay).await;
            return self.kill(Victim::Server(self.testbed.engine)).await;
        }
        // Schedule the kill while `kubectl exec` still works.
        let (scheduled, delayed_kill) =
            (Instant::now(), DelayedKill::schedule(self.testbed, &self.pod.name, API_STOP_TIMEOUT + delay).await?);
        self.delayed_kill.get_or_init(|| delayed_kill);
        self.stop_api().await?;
        ensure_in_time!(
            scheduled.elapsed() < API_STOP_TIMEOUT,
            "the API server took {:?} to stop, and may take {API_STOP_TIMEOUT:?}",
            scheduled.elapsed()
        );
        Ok(())
    }

    async fn kill(&self, victim: Victim) -> Result<()> {
        match &self.shell {
            Some(shell) => shell.kill(victim, &self.pod.uid).await,
            None => kill(victim, &self.pod.uid),
        }
    }
}

/// The distinct nodes of these pods.
fn nodes(pods: &[Pod]) -> Vec<String> {
    pods.iter().map(|pod| pod.node.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Upgrades the replicas' agents first, and the primary's last.
async fn upgrade_all_agents(testbed: &Testbed, pods: &[Pod], primary_pod: &Pod, options: &Options) -> Result<()> {
    let next = options.next_image.as_deref().unwrap_or(NEXT_IMAGE);
    for replica in pods.iter().filter(|one| one.name != primary_pod.name) {
        let old_image = toggle_agent_image(testbed, replica, next).await?;
        let result = testbed
            .wait_healthy(ROLLOUT_TIMEOUT, |now| (!has_restarted(replica, now)).then(|| "the old agent runs".into()))
            .await;
        if let Err(error) = result {
            set_image(testbed, replica, &old_image).await?;
            return Err(error.context(format!("{} has its former image {old_image} again", replica.name)));
        }
    }
    toggle_agent_image(testbed, primary_pod, next).await.map(drop)
}

/// Toggles the agent's image between the pod's original image and `next`. Returns the previous one.
async fn toggle_agent_image(testbed: &Testbed, pod: &Pod, next: &str) -> Result<String> {
    let object = testbed.kubectl.get(&["pod", &pod.name]).await?;
    let image = |container: &str| {
        let all = object.pointer("/spec/initContainers").and_then(Value::as_array).into_iter().flatten();
        all.into_iter().find(|one| one["name"] == container).and_then(|one| one["image"].as_str())
    };
    let original = image("regent-install").context("find the image that the pod was made with")?;
    let old = image(AGENT_CONTAINER).context("find the agent's image")?;
    set_image(testbed, pod, if old == original { next } else { original }).await?;
    Ok(old.to_owned())
}

async fn set_image(testbed: &Testbed, pod: &Pod, image: &str) -> Result<()> {
    let patch = serde_json::json!({"spec": {"initContainers": [{"name": AGENT_CONTAINER, "image": image}]}});
    testbed.kubectl.run(&["patch", "pod", &pod.name, "-p", &patch.to_string()]).await.map(drop)
}

async fn delete_pod(testbed: &Testbed, pod: &Pod, flags: &[&str]) -> Result<()> {
    testbed.kubectl.run(&[&["delete", "pod", &pod.name, "--wait=false"], flags].concat()).await.map(drop)
}

/// Deletes the pod and its PVCs. The PVCs disappear once the pod is gone, and the StatefulSet then creates new ones.
async fn delete_with_volumes(testbed: &Testbed, pod: &Pod) -> Result<()> {
    let object = testbed.kubectl.get(&["pod", &pod.name]).await?;
    let volumes = object.pointer("/spec/volumes").and_then(Value::as_array).into_iter().flatten();
    let claims: Vec<&str> = volumes.filter_map(|one| one.pointer("/persistentVolumeClaim/claimName")?.as_str()).collect();
    testbed.kubectl.run(&[&["delete", "pvc", "--wait=false"], &claims[..]].concat()).await?;
    delete_pod(testbed, pod, &[]).await
}

/// Refuses to power off the node that runs this process, because nothing would power it on again.
async fn refuse_own_node(testbed: &Testbed, nodes: &[String]) -> Result<()> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").context("read this machine's name")?;
    let host = host.trim();
    let pods = testbed.kubectl.get(&["pods", "--all-namespaces", &format!("--field-selector=metadata.name={host}")]).await?;
    let mut own_nodes = pods["items"].as_array().into_iter().flatten().filter_map(|pod| pod.pointer("/spec/nodeName")?.as_str());
    let affected = own_nodes.find(|node| nodes.iter().any(|one| one == node));
    if let Some(node) = affected.or_else(|| nodes.iter().map(String::as_str).find(|node| *node == host)) {
        bail!("this program runs on {node}, whose power it would cut: run it on a node without a member");
    }
    Ok(())
}

async fn drain(testbed: &Testbed, pod: &Pod) -> Result<()> {
    let Testbed { kubectl, cluster, .. } = testbed;
    let mut args = vec!["drain", &pod.node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=900s"];
    // On an external cluster, evict only the pods under test.
    let label = format!("regent.dev/cluster={cluster}");
    let selector = format!("--pod-selector={label}");
    if kubectl.local_cluster().is_none() {
        let on_node = format!("--field-selector=spec.nodeName={}", pod.node);
        let pods = kubectl.get(&["pods", "--all-namespaces", "-l", &label, &on_node]).await?;
        let mut namespaces =
            pods["items"].as_array().into_iter().flatten().filter_map(|one| one["metadata"]["namespace"].as_str());
        if let Some(other) = namespaces.find(|name| *name != kubectl.namespace()) {
            bail!("{} has a pod of another cluster {cluster}, in namespace {other}: a drain would evict it too", pod.node);
        }
        args.push(&selector);
    }
    kubectl.run_long(&args, ROLLOUT_TIMEOUT).await.map(drop)
}

async fn scale_members(testbed: &Testbed, replicas: usize) -> Result<()> {
    let (set, count) = (format!("statefulset/{}", testbed.cluster), format!("--replicas={replicas}"));
    testbed.kubectl.run(&["scale", &set, &count]).await.map(drop)
}

/// Scales the controller's Deployment, and waits until all its pods are gone, or all are ready.
async fn scale_controller(testbed: &Testbed, options: &Options, replicas: u64) -> Result<()> {
    let kubectl = testbed.kubectl.in_namespace(&options.system);
    let (deployment, count) = (format!("deployment/{}", options.controller), format!("--replicas={replicas}"));
    let object = kubectl.get(&[&deployment]).await.context("find the controller")?;
    let labels = object.pointer("/spec/selector/matchLabels").and_then(Value::as_object).context("read its selector")?;
    let selector: Vec<String> = labels.iter().filter_map(|(key, value)| Some(format!("{key}={}", value.as_str()?))).collect();
    kubectl.run(&["scale", &deployment, &count]).await?;
    if replicas == 0 {
        let selector = selector.join(",");
        kubectl.run_long(&["wait", "pod", "--for=delete", "-l", &selector, "--timeout=300s"], SCALE_TIMEOUT).await?;
    } else {
        kubectl.run_long(&["rollout", "status", &deployment, "--timeout=300s"], SCALE_TIMEOUT).await?;
    }
    Ok(())
}
