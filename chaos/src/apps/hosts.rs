//! Runs the connection pool scenario without Kubernetes: three database members and a witness, each in a network namespace.
//!
//! A router stops with its member, and not every driver accepts a list of hosts. Clients therefore use the router of the
//! witness, which stands for the application's host and is never stopped.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use regent_core::view::ClusterView;
use regent_core::{Epoch, MemberId, Settings};

use super::proxies::{self, Proxy};
use super::service::{self, Service};
use super::{Fault, Options, Platform, Route, STEP_TIMEOUT};
use crate::cluster::{Cluster, Component, Isolation, ScratchDir};
use crate::ensure_in_time;
use crate::suite::switch_over;
use crate::workload::Targets;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Hosts {
    routes: Vec<Route>,
    router: SocketAddr,
    haproxy: Proxy,
    service: Service,
    cluster: Cluster,
}

impl Hosts {
    pub(super) async fn start(options: &Options, scratch: &ScratchDir) -> Result<Self> {
        println!("Starting three {} members and a witness", options.engine);
        let builder = Cluster::builder(options.engine).profile(options.profile).witness(true).isolation(Isolation::Namespaces);
        let cluster = builder.keep_files(options.keep).start().await?;
        let witness = cluster.members().iter().find(|member| member.witness).context("find the witness")?;
        let router = SocketAddr::new(witness.host, witness.ports.read_write);
        let service = Service::start(&cluster, witness)?;
        let mut haproxy = proxies::start_haproxy(&cluster, scratch)?;
        cluster.wait_healthy(STEP_TIMEOUT).await?;
        haproxy.process.ensure_running()?;
        Ok(Self { routes: options.routes(), router, haproxy, service, cluster })
    }

    async fn rolling_restart(&self, primary: MemberId) -> Result<()> {
        let replicas = self.cluster.database_members().map(|member| member.id).filter(|id| *id != primary);
        for id in replicas.chain([primary]) {
            self.cluster.terminate_member(id, STEP_TIMEOUT).await?;
            self.cluster.start_member(id)?;
            self.wait_rejoined(id).await?;
        }
        Ok(())
    }

    /// Waits until the restarted member serves reads and the cluster is healthy. Asks the member itself first, because the Raft
    /// leader may still show the member's status from before the restart.
    async fn wait_rejoined(&self, id: MemberId) -> Result<()> {
        let started = Instant::now();
        while !matches!(self.cluster.api_get(id, "/read-only").await, Ok((200, _))) {
            ensure_in_time!(started.elapsed() < STEP_TIMEOUT, "{id} did not rejoin within {STEP_TIMEOUT:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.wait_healthy().await.map(drop)
    }
}

impl Platform for Hosts {
    const SERVICE_DELAY: Duration = service::SYNC_DELAY;

    fn settings(&self) -> &Settings {
        self.cluster.settings()
    }

    fn endpoints(&self) -> Vec<(Route, SocketAddr)> {
        let all = [(Route::Router, self.router), (Route::Haproxy, self.haproxy.address), (Route::Service, self.service.address)];
        all.into_iter().filter(|(route, _)| self.routes.contains(route)).collect()
    }

    async fn targets(&self) -> Result<Targets> {
        Targets::of(&self.cluster)
    }

    async fn wait_healthy(&self) -> Result<ClusterView> {
        self.cluster.wait_healthy(STEP_TIMEOUT).await
    }

    async fn wait_primary_after(&self, epoch: Epoch) -> Result<ClusterView> {
        self.cluster.wait_primary_after(epoch, STEP_TIMEOUT).await
    }

    async fn inject(&self, fault: Fault, before: &ClusterView) -> Result<()> {
        let primary = before.primary.context("find the primary")?;
        match fault {
            Fault::Switchover => switch_over(&self.cluster, None).await,
            Fault::Crash => self.cluster.kill_server(primary).map(drop),
            Fault::Freeze => self.cluster.freeze(primary, Component::Server).map(drop),
            Fault::RollingRestart => self.rolling_restart(primary).await,
            Fault::NodeLoss => {
                // Isolate the node before killing it, so that no client learns of the loss from a TCP reset.
                self.cluster.isolate(primary, true)?;
                self.cluster.stop_member(primary).map(drop)
            }
        }
    }

    async fn restore_node(&self, before: &ClusterView) -> Result<()> {
        self.cluster.heal_partitions()?;
        self.cluster.start_member(before.primary.context("find the former primary")?)
    }
}
