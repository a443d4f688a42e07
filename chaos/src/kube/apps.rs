//! Runs the connection pool scenario ([`crate::apps`]) on the StatefulSet that `chaos/kube/demo.sh` installs.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args as _, FromArgMatches as _};
use regent_core::state::Phase;
use regent_core::view::ClusterView;
use regent_core::{EngineKind, Epoch, Settings};

use super::Options;
use super::kubectl::Kubectl;
use super::memory::AGENT_CONTAINER;
use super::power::PowerControl;
use super::processes::{Victim, freeze_server, kill};
use super::testbed::{Pod, Testbed};
use crate::apps::{Fault, Platform, Route, STEP_TIMEOUT};
use crate::cluster::find_member;
use crate::workload::Targets;

pub(crate) struct Kubernetes {
    testbed: Testbed,
    power: PowerControl,
}

impl Kubernetes {
    /// Finds the demo StatefulSet. Refuses any Kubernetes cluster that the project's scripts did not create.
    pub(crate) async fn find(engine: EngineKind) -> Result<Self> {
        // The defaults of `regent-chaos kube` are the names that demo.sh uses.
        let defaults = Options::augment_args(clap::Command::new("kube")).try_get_matches_from(["kube"])?;
        let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/kube").into();
        let options = Options { engine, scripts, ..Options::from_arg_matches(&defaults)? };
        let kubectl = Kubectl::new(&options.namespace)?;
        ensure!(
            kubectl.local_cluster().is_some(),
            "KUBECONFIG does not name a local test cluster: run chaos/kube/demo.sh --apps"
        );
        Ok(Self { power: PowerControl::new(&kubectl, &options), testbed: Testbed::find(kubectl, &options).await? })
    }

    async fn primary_pod(&self, view: &ClusterView) -> Result<Pod> {
        let name = &view.primary.and_then(|id| find_member(view, id)).context("find the primary")?.name;
        self.testbed.pods().await?.into_iter().find(|pod| pod.name == *name).with_context(|| format!("find pod {name}"))
    }

    async fn kubectl(&self, arguments: &[&str]) -> Result<()> {
        self.testbed.kubectl.run_long(arguments, STEP_TIMEOUT).await.map(drop)
    }
}

impl Platform for Kubernetes {
    const SERVICE_DELAY: Duration = Duration::ZERO;

    fn settings(&self) -> &Settings {
        &self.testbed.settings
    }

    fn endpoints(&self) -> Vec<(Route, SocketAddr)> {
        vec![(Route::Service, self.testbed.service)]
    }

    async fn targets(&self) -> Result<Targets> {
        let pods = self.testbed.pods().await?;
        Ok(self.testbed.targets(&pods, &self.testbed.view(&pods).await?))
    }

    async fn wait_healthy(&self) -> Result<ClusterView> {
        self.testbed.wait_healthy(STEP_TIMEOUT, |_| None).await.map(|(_, view)| view)
    }

    async fn wait_primary_after(&self, epoch: Epoch) -> Result<ClusterView> {
        let pending_reason = |view: &ClusterView| {
            (view.epoch <= epoch || view.phase != Some(Phase::Serving)).then(|| format!("{} is {:?}", view.epoch, view.phase))
        };
        self.testbed.wait_view(&self.testbed.pods().await?, ("a new primary", STEP_TIMEOUT), pending_reason).await
    }

    async fn inject(&self, fault: Fault, before: &ClusterView) -> Result<()> {
        let pod = self.primary_pod(before).await?;
        match fault {
            Fault::Switchover => {
                let regentctl = ["/regentctl", "--token-file", "/etc/regent/secret/token", "switchover", "--yes"];
                self.kubectl(&[["exec", &pod.name, "-c", AGENT_CONTAINER, "--"], regentctl].concat()).await
            }
            Fault::Crash => kill(Victim::Server(self.testbed.engine), &pod.uid),
            Fault::Freeze => freeze_server(self.testbed.engine, &pod.uid),
            Fault::RollingRestart => {
                let set = format!("statefulset/{}", self.testbed.cluster);
                self.kubectl(&["rollout", "restart", &set]).await?;
                self.kubectl(&["rollout", "status", &set, &format!("--timeout={}s", STEP_TIMEOUT.as_secs())]).await
            }
            Fault::NodeLoss => self.power.power_off(&[pod.node]).await,
        }
    }

    async fn restore_node(&self, before: &ClusterView) -> Result<()> {
        self.power.power_on(&[self.primary_pod(before).await?.node]).await
    }
}
