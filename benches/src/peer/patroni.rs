//! A Patroni cluster: three sandboxes with PostgreSQL and Patroni, and three with etcd.

mod config;

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use regent_chaos::cluster::{Binaries, ScratchDir};
use regent_chaos::workload::{IdentifyBy, Session, Target, Targets};
use regent_core::EngineKind;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::sandbox::{Sandbox, free_ports};
use super::testbed::{Health, PeerTestbed, Product};
use super::{ComparisonResults, http};
use crate::{Options, footprint};
use config::Ports;

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Patroni replies only when the switchover has finished.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for etcd and the first database to start.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running Patroni cluster.
struct Patroni {
    // Dropped in this order: Patroni before etcd, and both before their directory.
    members: Vec<Sandbox>,
    etcd_nodes: Vec<Sandbox>,
    ports: Vec<Ports>,
    targets: Arc<Targets>,
    scratch: ScratchDir,
}

/// Starts the cluster, measures it and shuts it down.
pub(super) async fn measure(options: &Options, results: &mut ComparisonResults) -> Result<()> {
    "Patroni".clone_into(&mut results.name);
    "direct: the writer tries the three servers in turn, the next one upon any error".clone_into(&mut results.route);
    results.settings = config::summary();
    let root = prepare_rootfs().await?;
    let cluster = Patroni::start(&root)?;
    results.version = cluster.version()?;
    cluster.prepare_account().await.with_context(|| cluster.log_tails())?;
    let mut testbed = PeerTestbed::build(cluster, options, &mut results.report).await?;
    println!("{}, {}", results.version, results.settings);
    let duration = Duration::from_secs(options.idle_seconds);
    println!("idle for {} s", options.idle_seconds);
    results.add_footprint(footprint::measure_processes(testbed.product().processes(), duration).await?);
    testbed.measure(&mut results.report).await
}

/// Builds the root file system with Patroni and etcd, and returns its path.
async fn prepare_rootfs() -> Result<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("peer/prepare.sh");
    let run = move || {
        let mut command = Command::new(&script);
        command.arg("patroni").stdin(Stdio::null()).stderr(Stdio::inherit());
        let output = command.output().with_context(|| format!("run {}", script.display()))?;
        ensure!(output.status.success(), "the root file system of Patroni cannot be built ({})", output.status);
        Ok(PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()))
    };
    tokio::task::spawn_blocking(run).await.context("wait for the root file system of Patroni")?
}

impl Patroni {
    /// Starts all processes without waiting. Call it on the main thread: children die with the thread that started them.
    fn start(root: &Path) -> Result<Self> {
        let Binaries::Rootfs(pg_root) = Binaries::for_this_machine(EngineKind::Postgres)? else {
            bail!("servers run in the engine's root file system, which needs root");
        };
        let scratch = ScratchDir::new()?;
        let free = free_ports(12)?;
        let ports: Vec<Ports> = free.chunks(4).map(Ports::from_slice).collect();
        let (mut members, mut etcd_nodes) = (Vec::new(), Vec::new());
        for index in 0..3 {
            let mut node = Sandbox::new(&scratch, &format!("e{}", index + 1), root, None)?;
            node.set_command(&config::etcd_command(&ports, index));
            etcd_nodes.push(node);
            let mut member = Sandbox::new(&scratch, &format!("m{}", index + 1), root, Some(&pg_root))?;
            member.set_command(&config::prepare_patroni_command(member.dir(), &ports, index)?);
            members.push(member);
        }
        etcd_nodes.iter_mut().chain(&mut members).try_for_each(Sandbox::start)?;
        Ok(Self { members, etcd_nodes, targets: Arc::new(targets(&ports)), ports, scratch })
    }

    fn version(&self) -> Result<String> {
        let first_line = |text: String| text.lines().next().unwrap_or_default().trim().to_owned();
        let run = |command: &[&str]| self.etcd_nodes[0].run(&command.iter().map(|&word| word.to_owned()).collect::<Vec<_>>());
        let patroni = first_line(run(&["/usr/bin/patroni", "--version"])?);
        let etcd = first_line(run(&["/usr/bin/etcd", "--version"])?);
        Ok(format!("{patroni}, {}", etcd.replace(" Version:", "")))
    }

    /// Creates the writer's account and database as soon as there is a primary.
    async fn prepare_account(&self) -> Result<()> {
        let superuser = Targets { user: "postgres".to_owned(), database: "postgres".to_owned(), ..(*self.targets).clone() };
        let deadline = Instant::now() + BOOTSTRAP_TIMEOUT;
        let mut last_error = anyhow!("Patroni has not answered");
        while Instant::now() < deadline {
            let create = async {
                let primary = self.leader().await?;
                let target = self.target(primary)?;
                let mut session = Session::open(&superuser, target.database, REPLY_TIMEOUT).await?;
                for step in ["CREATE ROLE app LOGIN IN ROLE pg_monitor", "CREATE DATABASE app OWNER app"] {
                    timeout(BOOTSTRAP_TIMEOUT, session.execute(step.to_owned())).await.context(step)?.context(step)?;
                }
                anyhow::Ok(())
            };
            match create.await {
                Ok(()) => return Ok(()),
                Err(error) => last_error = error,
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(last_error.context("create the writer's account"))
    }

    fn target(&self, member: u64) -> Result<&Target> {
        self.targets.members.iter().find(|target| target.member == member).with_context(|| format!("find m{member}"))
    }

    fn index(&self, member: u64) -> Result<usize> {
        let found = self.targets.members.iter().position(|target| target.member == member);
        found.with_context(|| format!("find m{member}"))
    }

    /// Returns the reply of the first Patroni member that responds.
    async fn get_any(&self, path: &str) -> Result<Value> {
        let mut last_error = anyhow!("no member");
        for ports in &self.ports {
            match http::get(ports.rest, path, REPLY_TIMEOUT).await {
                Ok(value) => return Ok(value),
                Err(error) => last_error = error,
            }
        }
        Err(last_error.context(format!("ask any Patroni for {path}")))
    }

    async fn leader(&self) -> Result<u64> {
        let cluster = self.get_any("/cluster").await?;
        let members = cluster["members"].as_array().context("find members in the answer")?;
        let leader = members.iter().find(|member| member["role"] == "leader").context("no member is the leader")?;
        member_id(&leader["name"]).context("read the leader's name")
    }
}

impl Product for Patroni {
    fn targets(&self) -> &Arc<Targets> {
        &self.targets
    }

    fn base_dir(&self) -> &Path {
        self.scratch.dir()
    }

    /// Asks Patroni for the leader, and checks on the leader's server that both replicas stream as quorum standbys.
    async fn health(&self) -> Result<Health> {
        let primary = self.leader().await?;
        let mut session = Session::open(&self.targets, self.target(primary)?.database, REPLY_TIMEOUT).await?;
        let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'";
        let streaming = session.query_number(sql, REPLY_TIMEOUT).await?;
        ensure!(streaming == 2, "{streaming} of 2 replicas stream from m{primary} and count for commits");
        let server = session.identify(&self.targets, self.target(primary)?.database, REPLY_TIMEOUT).await?;
        ensure!(server.timeline > 0, "m{primary} leads and is in recovery");
        let history = self.get_any("/history").await?;
        let entries = history.as_array().into_iter().flatten();
        // [timeline that ended, LSN, reason, time, new leader]
        let mut promotions: Vec<(u64, u64)> =
            entries.filter_map(|entry| Some((entry[0].as_u64()? + 1, member_id(&entry[4])?))).collect();
        promotions.push((server.timeline, primary));
        Ok(Health { primary, promotions })
    }

    fn kill_server(&mut self, member: u64) -> Result<Instant> {
        self.members[self.index(member)?].kill_named("postgres")
    }

    fn kill_member(&mut self, member: u64) -> Result<Instant> {
        let index = self.index(member)?;
        let at = self.members[index].kill()?;
        self.members[index].reap()?;
        Ok(at)
    }

    fn start_member(&mut self, member: u64) -> Result<()> {
        let index = self.index(member)?;
        self.members[index].start()
    }

    fn switch_over(&self, from: u64, to: u64) -> impl Future<Output = Result<()>> {
        let body = json!({ "leader": format!("m{from}"), "candidate": format!("m{to}") });
        let rest = self.index(from).map(|index| self.ports[index].rest);
        async move { http::post(rest?, "/switchover", &body, SWITCHOVER_TIMEOUT).await.map(drop) }
    }

    fn processes(&self) -> Vec<(String, i32)> {
        let mut found = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            let agents = member.processes().into_iter().filter(|(_, name)| name != "postgres");
            found.extend(agents.enumerate().map(|(number, (pid, _))| (process_name("m", index, "patroni", number), pid)));
        }
        for (index, node) in self.etcd_nodes.iter().enumerate() {
            found.extend(
                node.processes()
                    .into_iter()
                    .enumerate()
                    .map(|(number, (pid, _))| (process_name("m", index, "etcd", number), pid)),
            );
        }
        found
    }

    fn log_tails(&self) -> String {
        self.members.iter().chain(&self.etcd_nodes).map(Sandbox::log_tail).collect::<Vec<_>>().join("\n")
    }
}

fn targets(ports: &[Ports]) -> Targets {
    let member = |(index, ports): (usize, &Ports)| {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.postgres));
        Target { member: index as u64 + 1, router: address, database: address }
    };
    Targets {
        engine: EngineKind::Postgres,
        user: "app".to_owned(),
        password: "app".to_owned(),
        database: "app".to_owned(),
        members: ports.iter().enumerate().map(member).collect(),
        identify_by: IdentifyBy::Port,
    }
}

/// `m1 patroni`, and `m1 patroni (2)` for a second process.
fn process_name(prefix: &str, index: usize, binary: &str, number: usize) -> String {
    let more = if number == 0 { String::new() } else { format!(" ({})", number + 1) };
    format!("{prefix}{} {binary}{more}", index + 1)
}

/// Parses a member name such as `m2` into its ID.
fn member_id(name: &Value) -> Option<u64> {
    name.as_str()?.strip_prefix('m')?.parse().ok()
}
