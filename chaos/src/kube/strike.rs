//! Carries a fault out, and takes back what must not stay.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use regent_core::state::Phase;
use regent_core::view::ClusterView;
use serde_json::Value;

use super::memory::AGENT;
use super::node_shell::NodeShell;
use super::processes::{Later, Victim, kill, kill_inside};
use super::setting::{Pod, Setting, started_again};
use super::switch::Switches;
use super::wish::Wish;
use super::{Fault, Options};
use crate::ensure_in_time;

/// Longest time until a controller has gone, or is there.
const CONTROLLER: Duration = Duration::from_secs(310);
/// An API server that is stopped is away by then: it may wait a minute for requests that go on.
const API_GONE: Duration = Duration::from_secs(90);
/// Name of Regent's image that the scripts give it for upgrades.
const NEXT_IMAGE: &str = "regent:next";
/// Longest drain and longest roll-out: pods hand over, stop, and come back one after the other.
const PATIENCE: Duration = Duration::from_secs(910);

/// A fault, from its preparation until what must not stay is taken back.
pub(super) struct Strike<'a> {
    fault: Fault,
    setting: &'a Setting,
    options: &'a Options,
    pods: &'a [Pod],
    /// The primary's.
    pod: &'a Pod,
    /// On the pod's node, if this machine does not see its processes.
    shell: Option<NodeShell>,
    switches: Switches,
    /// A kill that was ordered, and comes while nobody takes orders.
    later: OnceLock<Later>,
    back: Back,
    done: AtomicBool,
}

/// What must be taken back.
enum Back {
    Nothing,
    PowerOn(Vec<String>),
    Uncordon(String),
    /// Emptied ones are offered again only by hand, where the scripts have made them.
    Volumes,
    StartApi,
    /// Replicas that the controller had.
    Controllers(u64),
    /// Pods that the StatefulSet had.
    Members(usize),
    /// What the Database asked for before.
    Wish(Wish),
}

// === impl Strike ===

impl<'a> Strike<'a> {
    /// Against `pod`, the primary's. Nothing is broken yet.
    pub(super) async fn prepare(
        fault: Fault,
        setting: &'a Setting,
        pods: &'a [Pod],
        pod: &'a Pod,
        options: &'a Options,
    ) -> Result<Self> {
        let switches = Switches::of(&setting.kubectl, options);
        let back = match fault {
            Fault::PowerOff => Back::PowerOn(vec![pod.node.clone()]),
            Fault::PowerCut => Back::PowerOn(nodes(pods)),
            Fault::Drain => Back::Uncordon(pod.node.clone()),
            Fault::ApiDown | Fault::ApiDownKill => Back::StartApi,
            Fault::WebhookDown => {
                let kubectl = setting.kubectl.of(&options.system);
                let deployment = kubectl.get(&["deployment", &options.controller]).await.context("find the controller")?;
                Back::Controllers(deployment["spec"]["replicas"].as_u64().context("read its replicas")?)
            }
            Fault::LoseVolume => Back::Volumes,
            Fault::Scale => Back::Members(setting.replicas()),
            _ => Wish::of(fault, setting).await?.map_or(Back::Nothing, Back::Wish),
        };
        if let Back::PowerOn(nodes) = &back {
            elsewhere(setting, nodes).await?;
        }
        let shell = match fault {
            Fault::KillContainer | Fault::KillAgent if setting.kubectl.made_here().is_none() => {
                Some(NodeShell::open(setting, pod, options).await?)
            }
            _ => None,
        };
        let (later, done) = (OnceLock::new(), AtomicBool::new(false));
        Ok(Self { fault, setting, options, pods, pod, shell, switches, later, back, done })
    }

    /// Carries it out. What takes long is over when it returns: a drain, a roll-out, an upgrade.
    pub(super) async fn carry_out(&self) -> Result<()> {
        let Self { setting, options, pods, pod, .. } = *self;
        let kubectl = &setting.kubectl;
        match self.fault {
            Fault::KillServer if kubectl.made_here().is_none() => kill_inside(setting, &pod.name).await,
            Fault::KillServer => self.kill(Victim::Server(setting.engine)).await,
            Fault::KillContainer => self.kill(Victim::Supervisor).await,
            Fault::KillAgent => self.kill(Victim::Agent).await,
            Fault::UpgradeAgent => upgrade_all(setting, pods, pod, options).await,
            Fault::DeletePod => delete(setting, pod, &[]).await,
            Fault::ForceDelete => delete(setting, pod, &["--force", "--grace-period=0"]).await,
            Fault::LoseVolume => lose_volumes(setting, pod).await,
            Fault::PowerOff => self.switches.power_off(&nodes(std::slice::from_ref(pod))).await,
            Fault::PowerCut => {
                let nodes = nodes(pods);
                self.switches.power_off(&nodes).await?;
                self.switches.power_on(&nodes).await
            }
            Fault::Drain => drain(setting, pod).await,
            Fault::RollingUpdate => {
                let set = format!("statefulset/{}", setting.cluster);
                kubectl.text(&["rollout", "restart", &set]).await?;
                kubectl.long(&["rollout", "status", &set, "--timeout=900s"], PATIENCE).await.map(drop)
            }
            Fault::Scale => {
                scale_members(setting, 1).await?;
                let alone = |view: &ClusterView| {
                    let over = view.members.len() == 1 && view.phase == Some(Phase::Serving);
                    (!over).then(|| format!("{} members, {:?}", view.members.len(), view.phase))
                };
                setting.wait_view(pods, ("a cluster of one member", PATIENCE), alone).await.map(drop)
            }
            Fault::ApiDown => self.stop_api().await,
            Fault::ApiDownKill => self.kill_without_api().await,
            Fault::WebhookDown => {
                scale(setting, options, 0).await?;
                delete(setting, pod, &[]).await
            }
            Fault::ChangeSettings
            | Fault::ChangeResources
            | Fault::NewVersion
            | Fault::Window
            | Fault::Grow
            | Fault::MoreMembers
            | Fault::Sleep => match &self.back {
                Back::Wish(wish) => {
                    wish.carry_out(setting).await?;
                    // Writes are waited for next, and a database that sleeps takes none.
                    if self.fault == Fault::Sleep { wish.take_back(setting).await } else { Ok(()) }
                }
                _ => bail!("there is no Database {}", setting.cluster),
            },
        }
    }

    /// Takes back what must not stay, once; also when the round has failed or was interrupted. Doing it twice does no harm.
    pub(super) async fn take_back(&self) -> Result<()> {
        if self.done.load(Ordering::Relaxed) {
            return Ok(());
        }
        let Self { setting, options, .. } = *self;
        self.switches.settled().await;
        if let Some(shell) = &self.shell {
            shell.close().await?;
        }
        match &self.back {
            Back::Nothing => {}
            Back::PowerOn(nodes) => self.switches.power_on(nodes).await?,
            Back::Uncordon(node) => setting.kubectl.text(&["uncordon", node]).await.map(drop)?,
            Back::Volumes => self.switches.offer_volumes().await?,
            Back::StartApi => {
                self.switches.api_on().await?;
                if let Some(later) = self.later.get() {
                    later.cancel(setting, &self.pod.name).await?;
                }
            }
            Back::Controllers(replicas) => scale(setting, options, *replicas).await?,
            Back::Members(replicas) => scale_members(setting, *replicas).await?,
            Back::Wish(wish) => wish.take_back(setting).await?,
        }
        self.done.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// One that still answers would make every verdict worthless.
    async fn stop_api(&self) -> Result<()> {
        self.switches.api_off().await?;
        if self.setting.pods().await.is_ok() {
            bail!("the API server still answers: its switch has not stopped it, or it is one of several");
        }
        Ok(())
    }

    /// Every agent has missed the API server several times when the server is killed.
    async fn kill_without_api(&self) -> Result<()> {
        let missed = self.setting.settings.quorum_timeout() * 3;
        if self.setting.kubectl.made_here().is_some() {
            self.stop_api().await?;
            tokio::time::sleep(missed).await;
            return self.kill(Victim::Server(self.setting.engine)).await;
        }
        // Ordered while somebody takes orders.
        let (ordered, later) = (Instant::now(), Later::order(self.setting, &self.pod.name, API_GONE + missed).await?);
        self.later.get_or_init(|| later);
        self.stop_api().await?;
        ensure_in_time!(
            ordered.elapsed() < API_GONE,
            "the API server took {:?} to stop, and may take {API_GONE:?}",
            ordered.elapsed()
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

/// Nodes that these pods are on, each once.
fn nodes(pods: &[Pod]) -> Vec<String> {
    pods.iter().map(|pod| pod.node.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Replicas first, the primary's at the end.
async fn upgrade_all(setting: &Setting, pods: &[Pod], pod: &Pod, options: &Options) -> Result<()> {
    let next = options.next_image.as_deref().unwrap_or(NEXT_IMAGE);
    for replica in pods.iter().filter(|one| one.name != pod.name) {
        let old = upgrade(setting, replica, next).await?;
        let new = setting.healthy(PATIENCE, |now| (!started_again(replica, now)).then(|| "the old agent runs".into())).await;
        if let Err(error) = new {
            set_image(setting, replica, &old).await?;
            return Err(error.context(format!("{} has its former image {old} again", replica.name)));
        }
    }
    upgrade(setting, pod, next).await.map(drop)
}

/// Gives the pod's agent the other of two images: the one that the pod was made with, or the next. Returns the one that it had.
async fn upgrade(setting: &Setting, pod: &Pod, next: &str) -> Result<String> {
    let object = setting.kubectl.get(&["pod", &pod.name]).await?;
    let image = |container: &str| {
        let all = object.pointer("/spec/initContainers").and_then(Value::as_array).into_iter().flatten();
        all.into_iter().find(|one| one["name"] == container).and_then(|one| one["image"].as_str())
    };
    let first = image("regent-install").context("find the image that the pod was made with")?;
    let old = image(AGENT).context("find the agent's image")?;
    set_image(setting, pod, if old == first { next } else { first }).await?;
    Ok(old.to_owned())
}

async fn set_image(setting: &Setting, pod: &Pod, image: &str) -> Result<()> {
    let patch = serde_json::json!({"spec": {"initContainers": [{"name": AGENT, "image": image}]}});
    setting.kubectl.text(&["patch", "pod", &pod.name, "-p", &patch.to_string()]).await.map(drop)
}

async fn delete(setting: &Setting, pod: &Pod, how: &[&str]) -> Result<()> {
    setting.kubectl.text(&[&["delete", "pod", &pod.name, "--wait=false"], how].concat()).await.map(drop)
}

/// The claims go once the pod is gone; the StatefulSet makes new ones.
async fn lose_volumes(setting: &Setting, pod: &Pod) -> Result<()> {
    let object = setting.kubectl.get(&["pod", &pod.name]).await?;
    let volumes = object.pointer("/spec/volumes").and_then(Value::as_array).into_iter().flatten();
    let claims: Vec<&str> = volumes.filter_map(|one| one.pointer("/persistentVolumeClaim/claimName")?.as_str()).collect();
    setting.kubectl.text(&[&["delete", "pvc", "--wait=false"], &claims[..]].concat()).await?;
    delete(setting, pod, &[]).await
}

/// Refuses to cut the power that this program needs itself: nobody would give it back.
async fn elsewhere(setting: &Setting, nodes: &[String]) -> Result<()> {
    let here = std::fs::read_to_string("/proc/sys/kernel/hostname").context("read this machine's name")?;
    let here = here.trim();
    let pods = setting.kubectl.get(&["pods", "--all-namespaces", &format!("--field-selector=metadata.name={here}")]).await?;
    let mut on = pods["items"].as_array().into_iter().flatten().filter_map(|pod| pod.pointer("/spec/nodeName")?.as_str());
    let own = on.find(|node| nodes.iter().any(|one| one == node));
    if let Some(node) = own.or_else(|| nodes.iter().map(String::as_str).find(|node| *node == here)) {
        bail!("this program runs on {node}, whose power it would cut: run it on a node without a member");
    }
    Ok(())
}

async fn drain(setting: &Setting, pod: &Pod) -> Result<()> {
    let Setting { kubectl, cluster, .. } = setting;
    let mut args = vec!["drain", &pod.node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=900s"];
    // Other people's pods are none of our business.
    let label = format!("regent.dev/cluster={cluster}");
    let ours = format!("--pod-selector={label}");
    if kubectl.made_here().is_none() {
        let on = format!("--field-selector=spec.nodeName={}", pod.node);
        let pods = kubectl.get(&["pods", "--all-namespaces", "-l", &label, &on]).await?;
        let mut spaces = pods["items"].as_array().into_iter().flatten().filter_map(|one| one["metadata"]["namespace"].as_str());
        if let Some(other) = spaces.find(|space| *space != kubectl.namespace()) {
            bail!("{} has a pod of another cluster {cluster}, in namespace {other}: a drain would evict it too", pod.node);
        }
        args.push(&ours);
    }
    kubectl.long(&args, PATIENCE).await.map(drop)
}

async fn scale_members(setting: &Setting, replicas: usize) -> Result<()> {
    let (set, count) = (format!("statefulset/{}", setting.cluster), format!("--replicas={replicas}"));
    setting.kubectl.text(&["scale", &set, &count]).await.map(drop)
}

/// Waits until no controller answers, or all do.
async fn scale(setting: &Setting, options: &Options, replicas: u64) -> Result<()> {
    let kubectl = setting.kubectl.of(&options.system);
    let (deployment, count) = (format!("deployment/{}", options.controller), format!("--replicas={replicas}"));
    let object = kubectl.get(&[&deployment]).await.context("find the controller")?;
    let labels = object.pointer("/spec/selector/matchLabels").and_then(Value::as_object).context("read its selector")?;
    let selector: Vec<String> = labels.iter().filter_map(|(key, value)| Some(format!("{key}={}", value.as_str()?))).collect();
    kubectl.text(&["scale", &deployment, &count]).await?;
    if replicas == 0 {
        let selector = selector.join(",");
        kubectl.long(&["wait", "pod", "--for=delete", "-l", &selector, "--timeout=300s"], CONTROLLER).await?;
    } else {
        kubectl.long(&["rollout", "status", &deployment, "--timeout=300s"], CONTROLLER).await?;
    }
    Ok(())
}
